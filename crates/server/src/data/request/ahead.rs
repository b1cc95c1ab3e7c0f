//! Looks ahead at requests that have arrived together, and prefetches their keys. So the CPU loads
//! them from memory at the same time; a request that is run by itself waits for each of its own loads.
//!
//! Requests of an unusual form are left to the parser.

use quorate_commands::Args;
use quorate_keyspace::{Db, Place};
use quorate_resp::{Span, find_whole};
use smallvec::SmallVec;

use crate::data::table::{Command, table};

/// Requests to look at together: enough to hide one wait for memory, few enough to stay in the L1 cache.
pub(crate) const GROUP_REQUESTS: usize = 16;
/// Keys after which no further request is looked at, for the same reasons.
const MOST_KEYS: usize = 48;

/// The words of a request, command name first.
pub(crate) type Words<'a> = SmallVec<&'a [u8], 8>;

/// Requests that were found in the input and not run yet.
#[derive(Default)]
pub(crate) struct Ahead {
    requests: Vec<Foreseen>,
    /// The spans of all their words, request by request.
    spans: Vec<Span>,
    /// The places of all their keys.
    places: Vec<Place>,
    /// Index of the next request to run.
    next: usize,
}

struct Foreseen {
    /// Offset in the input.
    at: usize,
    len: usize,
    /// Range of its words in `Ahead::spans`. Those spans are relative to `at`.
    spans_start: u32,
    spans_end: u32,
    keyed: Option<Keyed>,
}

/// The command of a request whose first argument is its only key, and the place of that key.
#[derive(Clone, Copy)]
pub(crate) struct Keyed {
    pub(crate) command: &'static Command,
    /// It is computed for the database that was selected during the look ahead.
    pub(crate) place: Place,
}

/// The next request to run.
#[derive(Clone, Copy)]
pub(crate) struct Next<'a> {
    /// The whole request as it arrived.
    pub(crate) raw: &'a [u8],
    /// Spans of its words in `raw`.
    spans: &'a [Span],
    /// Set if its first argument is its only key, and the number of arguments is right.
    pub(crate) keyed: Option<Keyed>,
}

impl<'a> Next<'a> {
    pub(crate) fn words(&self) -> Words<'a> {
        self.spans.iter().map(|&span| word(span, self.raw)).collect()
    }

    /// Number of words.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    /// Writes the words to the beginning of `words`, which must be long enough.
    #[inline]
    pub(crate) fn write_to(&self, words: &mut [&'a [u8]]) {
        // Some builds don't inline `zip`, which then costs each request 2 % more instructions.
        for (index, &span) in self.spans.iter().enumerate() {
            words[index] = word(span, self.raw);
        }
    }
}

impl Ahead {
    pub(crate) fn clear(&mut self) {
        self.requests.clear();
        self.spans.clear();
        self.places.clear();
        self.next = 0;
    }

    /// Whether no request is left to run.
    #[inline]
    pub(crate) fn is_at_end(&self) -> bool {
        self.next == self.requests.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.requests.len() == GROUP_REQUESTS || self.places.len() >= MOST_KEYS
    }

    /// Finds requests in `input` from `at` on until it is full. Calls `prefetch` with the place of each of their keys.
    pub(crate) fn find(&mut self, db: Db, input: &[u8], mut at: usize, prefetch: impl Fn(Place)) {
        let table = table();
        while !self.is_full() {
            let spans_start = self.spans.len();
            let Some(len) = find_whole(&input[at..], &mut self.spans) else { return };
            let spans = &self.spans[spans_start..];
            let raw = &input[at..];
            let mut note_key = |key: &[u8]| {
                let place = Place::of(db, key);
                prefetch(place);
                self.places.push(place);
                place
            };
            let command = table.find(word(spans[0], raw)).filter(|command| command.spec.arity.accepts(spans.len()));
            let keyed = match command {
                Some(command) if command.has_one_key_first => match spans.get(1) {
                    Some(&key) => {
                        let place = note_key(word(key, raw));
                        Some(Keyed { command, place })
                    }
                    None => None,
                },
                Some(command) if !command.spec.keys.is_empty() => {
                    let words: Words<'_> = spans.iter().map(|&span| word(span, raw)).collect();
                    for key in command.spec.keys_of(Args::new(&words)) {
                        note_key(key);
                    }
                    None
                }
                _ => None,
            };
            // These numbers are small: there are few requests, of few words.
            let spans_start = spans_start as u32;
            let spans_end = self.spans.len() as u32;
            self.requests.push(Foreseen { at, len, spans_start, spans_end, keyed });
            at += len;
        }
    }

    /// The places of the keys of all requests found. It is empty for a single key, which does not gain from a prefetch
    /// so shortly before its lookup.
    pub(crate) fn places(&self) -> &[Place] {
        if self.places.len() > 1 { &self.places } else { &[] }
    }

    /// Takes the next request if it begins at `at`.
    #[inline]
    pub(crate) fn take<'a>(&'a mut self, input: &'a [u8], at: usize) -> Option<Next<'a>> {
        let request = self.requests.get(self.next).filter(|request| request.at == at)?;
        self.next += 1;
        let spans = &self.spans[request.spans_start as usize..request.spans_end as usize];
        Some(Next { raw: &input[at..at + request.len], spans, keyed: request.keyed })
    }

    /// Skips to the request with this index. Those before it have run, or their client was closed or blocked.
    pub(crate) fn skip_to(&mut self, index: usize) {
        self.next = index;
    }

    /// Number of requests found, including those that were taken.
    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }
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
        let mut at = 0;
        let mut taken = 0;
        for expected in [16, 4, 0] {
            ahead.clear();
            ahead.find(Db(3), &input, at, |_| ());
            assert_eq!((ahead.len(), ahead.places().len()), (expected, expected));
            assert!(ahead.take(&input, at + 1).is_none(), "no request stands there");
            while let Some(next) = ahead.take(&input, at) {
                let key = format!("k{taken:02}").into_bytes();
                let mut words = [&b""[..]; 4];
                next.write_to(&mut words);
                assert_eq!((words[3], next.len()), (&b""[..], 3));
                assert_eq!(words[..3], next.words()[..]);
                assert_eq!(words[..3], [&b"SET"[..], &key, b"*1\r\n"]);
                let keyed = next.keyed.map(|Keyed { command, place }| (command.spec.name, place));
                assert_eq!((next.raw, keyed), (&requests[taken][..], Some(("set", Place::of(Db(3), &key)))));
                at += next.raw.len();
                taken += 1;
            }
            assert!(ahead.is_at_end());
        }
        assert_eq!((at, taken), (input.len(), 20));
    }

    #[test]
    fn all_keys_are_found_and_no_other_words() {
        let request = |words: &[&str]| {
            let words = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len()));
            let words: Vec<String> = words.collect();
            format!("*{}\r\n{}", words.len(), words.concat()).into_bytes()
        };
        for (words, keys, is_keyed) in [
            (&["Get", "a"][..], &["a"][..], true),
            (&["GET", "a", "b"], &[], false),
            (&["PUBLISH", "a", "b"], &[], false),
            (&["NOTHING", "a"], &[], false),
            (&["TOUCH", "a", "b"], &["a", "b"], false),
            (&["MSET", "a", "1", "b", "2"], &["a", "b"], false),
            (&["EVAL", "return 1", "1", "a", "b"], &["a"], false),
            (&["EVAL", "return 1", "9", "a"], &[], false),
            (&["XREADGROUP", "GROUP", "g", "c", "STREAMS", "a", ">"], &["a"], false),
        ] {
            let input = request(words).repeat(2);
            let mut ahead = Ahead::default();
            ahead.find(Db(0), &input, 0, |_| ());
            let places = Vec::from_iter(keys.iter().map(|key| Place::of(Db(0), key.as_bytes())));
            assert_eq!(ahead.places(), places.repeat(2), "{words:?}");
            assert_eq!(ahead.take(&input, 0).unwrap().keyed.is_some(), is_keyed, "{words:?}");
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
        assert_eq!((ahead.len(), ahead.places().len()), (2, 0), "they have no keys");
    }
}
