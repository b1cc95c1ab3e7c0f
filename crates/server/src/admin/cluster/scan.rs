//! CLUSTERSCAN: iterates over the keys of a whole cluster. Its cursor leads the client from node to node.
//!
//! A cursor is `<process>-{<tag>}-<position>`. It is routed like a key, so the tag decides which node gets it. The
//! position is a place in the hash order of the tag's slot. This order differs between processes. So in another process
//! than the one that made the cursor, the scan of the slot begins again.

use std::sync::OnceLock;

use quorate_commands::{Args, CommandError, Outcome, slot_of_pattern};
use quorate_keyspace::{Expiry, SLOTS, Slot, SlotSet, place_in_walk};
use quorate_values::{Case, glob_matches, parse_u64};

use super::{error, node, slot};
use crate::admin::reply::Compound;
use crate::data::request::call::Cx;

const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];

struct Options<'a> {
    /// Approximate number of keys to look at.
    count: usize,
    pattern: Option<&'a [u8]>,
    kind: Option<&'a [u8]>,
    /// The only slot to scan.
    slot: Option<Slot>,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Options<'a>, CommandError> {
        let mut options = Options { count: 10, pattern: None, kind: None, slot: None };
        for at in (2..args.len()).step_by(2) {
            let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
            if args.is(at, "COUNT") {
                let count = usize::try_from(args.int(at + 1)?).ok();
                options.count = count.filter(|count| *count > 0).ok_or(CommandError::Syntax)?;
            } else if args.is(at, "MATCH") {
                options.pattern = Some(value);
            } else if args.is(at, "TYPE") {
                if !TYPES.iter().any(|name| args.is(at + 1, name)) {
                    return Err(CommandError::Bytes([b"ERR unknown type name '", value, b"'"].concat()));
                }
                options.kind = Some(value);
            } else if args.is(at, "SLOT") {
                if options.slot.is_some() {
                    return Err(error("SLOT option can only be specified once"));
                }
                options.slot = Slot::new(usize::from(slot(args, at + 1)?));
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }

    /// The place where the scan begins; `None` if no key can match.
    fn first(&self) -> Option<Cursor> {
        let slot = match (self.slot, self.pattern.and_then(slot_of_pattern)) {
            (Some(slot), Some(other)) if slot != other => return None,
            (Some(slot), _) | (None, Some(slot)) => slot,
            (None, None) => Slot::new(0)?,
        };
        Some(Cursor { slot, position: 0 })
    }
}

/// The place where a scan continues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    slot: Slot,
    position: u64,
}

impl Cursor {
    fn parse(text: &[u8]) -> Option<Cursor> {
        let mut parts = text.split(|&byte| byte == b'-');
        let process = parts.next()?;
        let _tag = parts.next()?;
        let position = parse_u64(parts.next()?)?;
        let is_ours = process == this_process().as_bytes();
        parts.next().is_none().then(|| Cursor { slot: Slot::of(text), position: if is_ours { position } else { 0 } })
    }

    fn text(self) -> String {
        let tag = tag_of(self.slot);
        match self.position {
            0 => format!("0-{{{tag}}}-0"),
            position => format!("{}-{{{tag}}}-{position}", this_process()),
        }
    }
}

/// Identifies the hash order of this process.
fn this_process() -> String {
    format!("{:x}", place_in_walk(b""))
}

/// The shortest text of letters and digits with this slot, and the first of these in ASCII order. Valkey uses the same.
fn tag_of(slot: Slot) -> &'static str {
    const LETTERS: &[u8; 62] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    // Shorter texts end in zeros.
    static TAGS: OnceLock<Vec<[u8; 3]>> = OnceLock::new();
    let tags = TAGS.get_or_init(|| {
        let mut tags = vec![[0; 3]; SLOTS];
        // Three letters are enough for every slot.
        for len in 1..=3 {
            for number in 0..LETTERS.len().pow(len as u32) {
                let mut tag = [0; 3];
                let mut rest = number;
                for letter in tag[..len].iter_mut().rev() {
                    *letter = LETTERS[rest % LETTERS.len()];
                    rest /= LETTERS.len();
                }
                let known = &mut tags[Slot::of(&tag[..len]).index()];
                if *known == [0; 3] {
                    *known = tag;
                }
            }
        }
        tags
    });
    let tag = tags[slot.index()].split(|&letter| letter == 0).next().unwrap_or_default();
    str::from_utf8(tag).expect("letters and digits are ASCII")
}

pub(super) fn cluster_scan(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    node(cx.server())?;
    let options = Options::parse(args)?;
    let (next, keys) = if args.at(1) == b"0" {
        (options.first(), Vec::new())
    } else {
        let cursor = Cursor::parse(args.at(1)).ok_or_else(|| error("Invalid cursor"))?;
        if options.slot.is_some_and(|slot| slot != cursor.slot) {
            return Err(error("Cursor slot mismatch with SLOT argument"));
        }
        match options.first() {
            // The pattern belongs to another slot. Slots are scanned in ascending order.
            Some(first) if options.pattern.and_then(slot_of_pattern).is_some_and(|only| only != cursor.slot) => {
                (Some(first).filter(|first| first.slot > cursor.slot), Vec::new())
            }
            Some(_) => scan(cx, &options, cursor)?,
            None => (None, Vec::new()),
        }
    };
    let mut reply = cx.reply();
    reply.array(2);
    reply.bulk(next.map_or_else(|| "0".to_owned(), Cursor::text).as_bytes());
    reply.strings(&keys);
    Ok(())
}

/// The keys of a reply, and where the next one begins; `None` at the end.
type Page = (Option<Cursor>, Vec<Box<[u8]>>);

/// Scans from `cursor` on, up to the last slot in a row that this node has.
fn scan(cx: &mut Cx<'_, '_>, options: &Options<'_>, cursor: Cursor) -> Result<Page, CommandError> {
    let routing = cx.local.published.cluster.clone().ok_or(super::DISABLED)?;
    let is_single = options.slot.is_some() || options.pattern.and_then(slot_of_pattern).is_some();
    let is_here = |slot: &usize| routing.map.is_held_here(*slot as u16);
    let behind = cursor.slot.index() + 1;
    let end = if is_single { behind } else { behind + (behind..SLOTS).take_while(is_here).count() };
    let db = cx.session.db;
    let now = cx.scope.now;
    let expiry = cx.scope.expiry;
    let mut keys = Vec::new();
    let mut left = options.count;
    let mut next = Some(cursor);
    while let Some(Cursor { slot, position }) = next.filter(|_| left > 0) {
        let busy = || cx.data.scripts.is_busy();
        let Some(view) = cx.access.view_unless(SlotSet::One(slot), cx.scope, busy) else {
            return Err(cx.data.scripts.busy_error());
        };
        let position = view.scan_slot(db, slot, position, left, |entry| {
            left = left.saturating_sub(1);
            let is_expired = expiry != Expiry::Ignore && entry.expiry().is_some_and(|at| at <= now);
            let kind = entry.value().type_name().as_bytes();
            if !is_expired
                && options.kind.is_none_or(|wanted| kind.eq_ignore_ascii_case(wanted))
                && options.pattern.is_none_or(|pattern| glob_matches(pattern, entry.key(), Case::Sensitive))
            {
                keys.push(Box::from(entry.key()));
            }
        });
        drop(view);
        next = if position > 0 {
            Some(Cursor { slot, position })
        } else {
            let occupied = cx.data.space.next_occupied(db, slot.index() + 1).filter(|slot| slot.index() < end);
            occupied.map(|slot| Cursor { slot, position: 0 })
        };
    }
    if next.is_none() && !is_single {
        // The next slot belongs to another node. There is none behind the last slot.
        next = Slot::new(end).map(|slot| Cursor { slot, position: 0 });
    }
    Ok((next, keys))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_routed_to_its_slot_and_counts_only_in_the_process_that_made_it() {
        for slot in [0, 100, 8192, SLOTS - 1] {
            let cursor = Cursor { slot: Slot::new(slot).unwrap(), position: 77 };
            let text = cursor.text();
            assert_eq!(Slot::of(text.as_bytes()).index(), slot);
            assert_eq!(Cursor::parse(text.as_bytes()), Some(cursor));
            let (_, rest) = text.split_once('-').unwrap();
            assert_eq!(Cursor::parse(format!("x-{rest}").as_bytes()), Some(Cursor { position: 0, ..cursor }));
        }
        for text in ["", "1", "x-{a}", "x-{a}-", "x-{a}-b", "x-{a}-1-2"] {
            assert_eq!(Cursor::parse(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn tags_are_those_of_valkey() {
        for (slot, tag) in [(0, "06S"), (1, "Qi"), (100, "0or"), (15495, "a"), (SLOTS - 1, "6ZJ")] {
            assert_eq!(tag_of(Slot::new(slot).unwrap()), tag);
        }
    }

    #[test]
    fn a_pattern_has_a_slot_if_all_its_keys_share_one() {
        let slot = |pattern: &str| slot_of_pattern(pattern.as_bytes());
        for (pattern, key) in [("abc", "abc"), ("{a}*", "a"), ("x{a}[b]", "a"), ("{a", "{a"), ("{}x", "{}x")] {
            assert_eq!(slot(pattern), Some(Slot::of(key.as_bytes())), "{pattern}");
        }
        for pattern in ["*{a}", "{a*}", "{}*", "\\{a}", "{a?}x", "[x]{a}", "a*"] {
            assert_eq!(slot(pattern), None, "{pattern}");
        }
    }
}
