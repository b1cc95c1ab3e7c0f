//! Divides requests among the owners of their keys, and joins the owners' replies.

use quorate_resp::{Framer, Reply, encode_request, parse_reply, push_bulk, push_int, push_multibulk};

use crate::client::driver::{Command, KeyMerge, SessionDriver};
use crate::client::links::Links;
use crate::wire::message::LinkVersion;

#[derive(Default)]
pub(crate) struct Division {
    pub(crate) portions: Vec<Portion>,
    /// One for each request.
    pub(crate) joins: Vec<Join>,
}

/// The requests for one owner.
pub(crate) struct Portion {
    /// The number that the owner had among the primaries.
    primary: usize,
    pub(crate) link: usize,
    /// That of its first key.
    pub(crate) slot: u16,
    /// In RESP.
    pub(crate) requests: Vec<u8>,
}

/// The parts of a request's reply, by their indices in [`Division::portions`].
pub(crate) enum Join {
    Whole { portion: usize },
    Keys { merge: KeyMerge, portions: Vec<usize>, portion_of_key: Vec<usize> },
}

/// The replies of one owner that are not joined yet.
pub(crate) type Replies<'r> = std::vec::IntoIter<&'r [u8]>;

impl Links {
    /// The link to the owner of a slot, if that is usable and knows this version.
    pub(crate) fn link_to_slot(&self, slot: u16, version: LinkVersion) -> Option<usize> {
        let link = self.find(self.topology.owner(slot)?)?;
        (self.is_usable(link) && self.outgoing[link].version >= version).then_some(link)
    }
}

impl Division {
    /// Adds a request on one slot, or one that treats each key by itself. `None`, with nothing added, for any other, and if an owner
    /// can't take part.
    pub(crate) fn add<S: SessionDriver>(&mut self, links: &Links, command: S::Command, words: &[&[u8]]) -> Option<()> {
        let Some(merge) = command.key_merge() else {
            let requests = self.add_whole(links, command.only_slot(words)?)?;
            encode_request(requests, words);
            return Some(());
        };
        let portion_count = self.portions.len();
        let Some(join) = self.add_by_key::<S>(links, merge, words) else {
            self.portions.truncate(portion_count);
            return None;
        };
        self.joins.push(join);
        Some(())
    }

    /// Adds a request on one slot, which the caller must append to the result.
    pub(crate) fn add_whole(&mut self, links: &Links, slot: u16) -> Option<&mut Vec<u8>> {
        let portion = self.portion_of(links, slot)?;
        self.joins.push(Join::Whole { portion });
        Some(&mut self.portions[portion].requests)
    }

    /// Each owner gets the same command with its own keys.
    fn add_by_key<S: SessionDriver>(&mut self, links: &Links, merge: KeyMerge, words: &[&[u8]]) -> Option<Join> {
        let (name, arguments) = words.split_first()?;
        let width = if merge == KeyMerge::Pairs { 2 } else { 1 };
        if !arguments.len().is_multiple_of(width) {
            return None;
        }
        let mut portion_of_key = Vec::with_capacity(arguments.len());
        for key in arguments.iter().step_by(width) {
            portion_of_key.push(self.portion_of(links, S::slot_of(key))?);
        }
        let mut portions = portion_of_key.clone();
        portions.sort_unstable();
        for same in portions.chunk_by(|left, right| left == right) {
            let requests = &mut self.portions[same[0]].requests;
            push_multibulk(requests, 1 + width * same.len());
            push_bulk(requests, name);
        }
        for (own_words, portion) in arguments.chunks(width).zip(&portion_of_key) {
            for word in own_words {
                push_bulk(&mut self.portions[*portion].requests, word);
            }
        }
        portions.dedup();
        Some(Join::Keys { merge, portions, portion_of_key })
    }

    /// The index of the portion for a slot; `None` if its owner can't take part.
    fn portion_of(&mut self, links: &Links, slot: u16) -> Option<usize> {
        let primary = links.topology.number_of_owner(slot)?;
        if let Some(index) = self.portions.iter().position(|portion| portion.primary == primary) {
            return Some(index);
        }
        let link = links.link_to_slot(slot, LinkVersion::SHARES)?;
        links.forwarder.position(link)?;
        self.portions.push(Portion { primary, link, slot, requests: Vec::new() });
        Some(self.portions.len() - 1)
    }

    /// Appends the replies in the order of the requests. `None` if one is missing, or an owner has refused its part of a command.
    pub(crate) fn join(&self, mut replies: Vec<Replies<'_>>, out: &mut Vec<u8>) -> Option<()> {
        for join in &self.joins {
            match join {
                Join::Whole { portion } => out.extend_from_slice(replies[*portion].next()?),
                Join::Keys { merge: KeyMerge::Sum, portions, .. } => {
                    let mut sum = 0;
                    for portion in portions {
                        let Ok(Some((Reply::Int(count), _))) = parse_reply(replies[*portion].next()?) else {
                            return None;
                        };
                        sum += count;
                    }
                    push_int(out, sum);
                }
                Join::Keys { merge: KeyMerge::Items, portions, portion_of_key } => {
                    let mut items = vec![Replies::default(); replies.len()];
                    for portion in portions {
                        items[*portion] = items_of(replies[*portion].next()?)?;
                    }
                    push_multibulk(out, portion_of_key.len());
                    for portion in portion_of_key {
                        out.extend_from_slice(items[*portion].next()?);
                    }
                }
                Join::Keys { merge: KeyMerge::Pairs, portions, .. } => {
                    for portion in portions {
                        replies[*portion].next()?.strip_prefix(b"+")?;
                    }
                    out.extend_from_slice(b"+OK\r\n");
                }
            }
        }
        Some(())
    }
}

/// The whole replies in `bytes`.
pub(crate) fn split_replies(bytes: &[u8]) -> Replies<'_> {
    let mut replies = Vec::new();
    let mut start = 0;
    Framer::of_replies().feed(bytes, |frame| {
        replies.push(&bytes[start..frame.end]);
        start = frame.end;
    });
    replies.into_iter()
}

/// `None` unless the reply is an array.
pub(crate) fn items_of(reply: &[u8]) -> Option<Replies<'_>> {
    let head_len = reply.strip_prefix(b"*")?.iter().position(|byte| *byte == b'\n')? + 2;
    Some(split_replies(&reply[head_len..]))
}
