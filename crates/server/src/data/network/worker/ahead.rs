//! Looks ahead at requests that have arrived together, and prefetches the keys that they seem to name. So the CPU loads
//! them from memory at the same time; a request that is run by itself waits for each of its own loads.
//!
//! Which word is a key is a guess ([`key_at`]): it is the first argument in nearly all commands. A wrong guess costs
//! only time. Requests of an unusual form are left to the parser.

use quorate_keyspace::{Db, Place};
use quorate_resp::{Span, find_whole};
use smallvec::SmallVec;

/// Requests to look at together: enough to hide one wait for memory, few enough to stay in the L1 cache.
pub(super) const TOGETHER: usize = 16;

/// The words of a request, command name first.
pub(super) type Words<'a> = SmallVec<[&'a [u8]; 8]>;

/// Requests that were found in the input and not run yet.
#[derive(Default)]
pub(super) struct Ahead {
    requests: Vec<Foreseen>,
    /// The spans of all their words, request by request.
    spans: Vec<Span>,
    /// Index of the next request to run.
    next: usize,
}

struct Foreseen {
    /// Offset in the input.
    at: usize,
    len: usize,
    /// Range of its words in `Ahead::spans`. Those spans are relative to `at`.
    first: u32,
    behind: u32,
    /// The guessed place of its first key, and the index of that word.
    place: Option<Place>,
    key_at: usize,
}

/// The next request to run.
#[derive(Clone, Copy)]
pub(super) struct Next<'a> {
    /// The whole request as it arrived.
    pub(super) raw: &'a [u8],
    /// Spans of its words in `raw`.
    spans: &'a [Span],
    /// The place of its first argument, if that is a key. It is computed for the database that was selected during the
    /// look ahead.
    pub(super) place: Option<Place>,
}

impl<'a> Next<'a> {
    pub(super) fn words(&self) -> Words<'a> {
        self.spans.iter().map(|&span| word(span, self.raw)).collect()
    }

    /// Number of words.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Writes the words to the beginning of `words`, which must be long enough.
    #[inline]
    pub(super) fn write_to(&self, words: &mut [&'a [u8]]) {
        for (to, &span) in words.iter_mut().zip(self.spans) {
            *to = word(span, self.raw);
        }
    }
}

impl Ahead {
    pub(super) fn clear(&mut self) {
        self.requests.clear();
        self.spans.clear();
        self.next = 0;
    }

    /// Whether no request is left to run.
    #[inline]
    pub(super) fn is_at_end(&self) -> bool {
        self.next == self.requests.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.requests.len() == TOGETHER
    }

    /// Finds requests in `input` from `at` on until it is full. Calls `each` with the guessed place of each request's
    /// key.
    pub(super) fn find(&mut self, db: Db, input: &[u8], mut at: usize, each: impl Fn(Place)) {
        while !self.is_full() {
            let first = self.spans.len();
            let Some(len) = find_whole(&input[at..], &mut self.spans) else { return };
            let key_at = key_at(&self.spans[first..], &input[at..]);
            let place = self.spans.get(first + key_at).map(|&key| Place::of(db, word(key, &input[at..])));
            if let Some(place) = place {
                each(place);
            }
            // These numbers are small: there are few requests, of few words.
            let (first, behind) = (first as u32, self.spans.len() as u32);
            self.requests.push(Foreseen { at, len, first, behind, place, key_at });
            at += len;
        }
    }

    /// Guessed places of the keys of all requests left to run. It is empty for a single request, which does not gain
    /// from a prefetch so shortly before it runs.
    pub(super) fn places(&self) -> impl Iterator<Item = Place> + '_ {
        let left = &self.requests[self.next..];
        let left = if left.len() > 1 { left } else { &[] };
        left.iter().filter_map(|request| request.place)
    }

    /// Takes the next request if it begins at `at`.
    #[inline]
    pub(super) fn take<'a>(&'a mut self, input: &'a [u8], at: usize) -> Option<Next<'a>> {
        let request = self.requests.get(self.next).filter(|request| request.at == at)?;
        self.next += 1;
        let spans = &self.spans[request.first as usize..request.behind as usize];
        let place = request.place.filter(|_| request.key_at == 1);
        Some(Next { raw: &input[at..at + request.len], spans, place })
    }

    /// Skips to the request with index `behind`. Those before it have run, or their client was closed or blocked.
    pub(super) fn skip_to(&mut self, behind: usize) {
        self.next = behind;
    }

    /// Number of requests found, including those that were taken.
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }
}

/// Index of the word that seems to be the request's first key.
#[inline]
fn key_at(spans: &[Span], request: &[u8]) -> usize {
    let Some(name) = spans.first().map(|&name| word(name, request)) else { return 1 };
    // The length and the first letter tell nearly all other names apart from these.
    match (name.len(), name.first().map(u8::to_ascii_lowercase)) {
        (4 | 7, Some(b'e')) | (5, Some(b'f')) if is_one_of(name, &[b"eval", b"evalsha", b"fcall"]) => 3,
        (5 | 10, Some(b'x')) if is_one_of(name, &[b"xread", b"xreadgroup"]) => {
            let is_streams = |&span: &Span| word(span, request).eq_ignore_ascii_case(b"streams");
            spans.iter().position(is_streams).map_or(1, |streams| streams + 1)
        }
        _ => 1,
    }
}

fn is_one_of(name: &[u8], names: &[&[u8]]) -> bool {
    names.iter().any(|one| name.eq_ignore_ascii_case(one))
}

#[inline]
fn word((start, len): Span, request: &[u8]) -> &[u8] {
    &request[start as usize..start as usize + len as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_sixteen_requests_are_found_and_taken_in_order() {
        let requests: Vec<Vec<u8>> = (0..20)
            .map(|number| format!("*3\r\n$3\r\nSET\r\n$3\r\nk{number:02}\r\n$4\r\n*1\r\n\r\n").into_bytes())
            .collect();
        let input = requests.concat();
        let mut ahead = Ahead::default();
        let (mut at, mut taken) = (0, 0);
        for expected in [16, 4, 0] {
            ahead.clear();
            ahead.find(Db(3), &input, at, |_| ());
            assert_eq!((ahead.len(), ahead.places().count()), (expected, expected));
            assert!(ahead.take(&input, at + 1).is_none(), "no request stands there");
            while let Some(next) = ahead.take(&input, at) {
                let key = format!("k{taken:02}").into_bytes();
                let mut words = [&b""[..]; 4];
                next.write_to(&mut words);
                assert_eq!((words[3], next.len()), (&b""[..], 3));
                assert_eq!(words[..3], next.words()[..]);
                assert_eq!(words[..3], [&b"SET"[..], &key, b"*1\r\n"]);
                assert_eq!((next.raw, next.place), (&requests[taken][..], Some(Place::of(Db(3), &key))));
                (at, taken) = (at + next.raw.len(), taken + 1);
            }
            assert!(ahead.is_at_end());
        }
        assert_eq!((at, taken), (input.len(), 20));
    }

    #[test]
    fn keys_are_found_behind_other_words() {
        let request = |words: &[&str]| {
            let words = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
            let words: Vec<String> = words.collect();
            format!("*{}\r\n{}", words.len(), words.concat()).into_bytes()
        };
        let key = Place::of(Db(0), b"key");
        for (words, is_first) in [
            (&["GET", "key"][..], true),
            (&["XLEN", "key"], true),
            (&["Exists", "key"], true),
            (&["EVAL", "return 1", "1", "key"], false),
            (&["fcall", "f", "1", "key"], false),
            (&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "key", ">"], false),
            (&["xread", "streams", "key", "0"], false),
        ] {
            let input = [request(words), request(words)].concat();
            let mut ahead = Ahead::default();
            ahead.find(Db(0), &input, 0, |place| assert_eq!(place, key, "{words:?}"));
            assert_eq!(ahead.places().count(), 2, "{words:?}");
            assert_eq!(ahead.take(&input, 0).unwrap().place, is_first.then_some(key), "{words:?}");
        }
    }

    #[test]
    fn what_is_cut_or_no_request_ends_the_look() {
        let request = b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n";
        let whole = [&request[..], request].concat();
        for cut in 0..whole.len() {
            let mut ahead = Ahead::default();
            ahead.find(Db(0), &whole[..cut], 0, |_| ());
            assert_eq!(ahead.len(), cut / request.len());
        }
        let mut ahead = Ahead::default();
        ahead.find(Db(0), b"*1\r\n$4\r\nPING\r\n*1\r\n$4\r\nPING\r\n", 0, |_| ());
        assert_eq!((ahead.len(), ahead.places().count()), (2, 0), "they have no keys");
    }
}
