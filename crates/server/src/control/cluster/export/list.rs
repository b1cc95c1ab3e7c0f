//! Copies a large list while clients use it as a queue.
//!
//! The target always holds a prefix of our list. Elements that clients add at the back come with a later piece. Changes
//! to the prefix are sent at once.

use quorate_commands::Args;
use quorate_values::List;
use quorate_values::list::End;

use super::copy::{Forward, Pace, Words};

#[derive(Debug)]
pub(super) struct ListCopy {
    /// Number of elements that the target has.
    pub(super) copied: usize,
    /// Our length at the point that the log is read to.
    len: usize,
}

impl ListCopy {
    pub(super) fn begin(list: &List) -> ListCopy {
        ListCopy { copied: 0, len: list.len() }
    }

    /// `None` if the list has no element behind the copied ones.
    pub(super) fn resume(list: &List, copied: usize) -> Option<ListCopy> {
        (copied < list.len()).then_some(ListCopy { copied, len: list.len() })
    }

    pub(super) fn step(&mut self, key: &[u8], list: &List, out: &mut Vec<u8>) -> Pace {
        if list.len() != self.len {
            return Pace::Spoiled;
        }
        let mut words = Words::of(b"RPUSH", key, out);
        for element in list.iter_from(self.copied) {
            words.push(&[element]);
            self.copied += 1;
            if words.is_enough() {
                break;
            }
        }
        words.end();
        if self.copied == self.len { Pace::Done } else { Pace::More }
    }

    /// Follows a request on this list alone; `None` if it spoils the copy.
    pub(super) fn follow(&mut self, name: &str, args: Args<'_>) -> Option<Forward> {
        let key = args.at(1);
        let count = || if args.len() > 2 { usize::try_from(args.int(2).ok()?).ok() } else { Some(1) };
        let len = self.len as i64;
        let index =
            |at: usize| args.int(at).ok().map(|index| if index < 0 { index.saturating_add(len) } else { index });
        Some(match name {
            "rpush" | "rpushx" => self.push(End::Back, args.len() - 2, Forward::No),
            // The target lacks the key while its prefix is empty.
            "lpush" | "lpushx" => {
                let words: Vec<&[u8]> = [&b"LPUSH"[..]].into_iter().chain(args.from(1).iter().copied()).collect();
                self.push(End::Front, args.len() - 2, Forward::request(&words))
            }
            "lpop" => self.pop(key, End::Front, count()?),
            "rpop" => self.pop(key, End::Back, count()?),
            "ltrim" => {
                let first = index(2)?.clamp(0, len);
                let end = index(3)?.saturating_add(1).clamp(0, len);
                self.keep(key, first as usize, end.max(first) as usize)
            }
            "lset" => match usize::try_from(index(2)?).ok()? {
                index if index < self.copied => {
                    Forward::request(&[b"LSET", key, index.to_string().as_bytes(), args.at(3)])
                }
                _ => Forward::No,
            },
            _ => return None,
        })
    }

    /// Elements were added. `forward` adds them to the target's prefix, if they are at the front.
    pub(super) fn push(&mut self, end: End, count: usize, forward: Forward) -> Forward {
        self.len += count;
        self.copied += if end == End::Front { count } else { 0 };
        forward
    }

    pub(super) fn pop(&mut self, key: &[u8], end: End, count: usize) -> Forward {
        let count = count.min(self.len);
        match end {
            End::Front => self.keep(key, count, self.len),
            End::Back => self.keep(key, 0, self.len - count),
        }
    }

    /// Only the elements from `first` to before `end` are left.
    fn keep(&mut self, key: &[u8], first: usize, end: usize) -> Forward {
        let left = self.copied.min(end).saturating_sub(first);
        self.len = end - first;
        if std::mem::replace(&mut self.copied, left) == left {
            return Forward::No;
        }
        if left == 0 {
            return Forward::request(&[b"UNLINK", key]);
        }
        let [first, last] = [first, first + left - 1].map(|index| index.to_string());
        Forward::request(&[b"LTRIM", key, first.as_bytes(), last.as_bytes()])
    }
}

/// The end that an element leaves and the one that it goes to, if the request moves one between two lists.
pub(super) fn moved_between(name: &str, args: Args<'_>) -> Option<(End, End)> {
    let end = |at: usize| if args.is(at, "left") { End::Front } else { End::Back };
    let ends = match name {
        "rpoplpush" => (End::Back, End::Front),
        "lmove" => (end(3), end(4)),
        _ => return None,
    };
    (args.at(1) != args.at(2)).then_some(ends)
}

/// The source's half of such a move.
pub(super) fn pop_request(key: &[u8], end: End) -> Forward {
    Forward::request(&[if end == End::Front { b"LPOP" } else { b"RPOP" }, key])
}
