//! Runs the commands on whole databases within a request on several shards. They lock each slot that they look at.

use quorate_cluster::{Map, NodeId};
use quorate_commands::split::Shards;
use quorate_commands::{Args, CommandError};
use quorate_gateway::slot_of_cursor;
use quorate_keyspace::Slot;
use quorate_resp::{Reply, encode_request, parse_reply};
use quorate_values::{parse_i64, parse_u64_leniently};

use super::exchange::{Exchange, Over};
use crate::control::txn::query::{Action, Answer, MALFORMED, Step, Write, error_reply};
use crate::control::txn::sequence::Setting;
use crate::data::request::call::{Cx, write_error};
use crate::data::request::route::swapped_databases;
use crate::data::table::Command;

/// SCAN locks this number of slots first. It goes on with twice as many while they have too few keys.
const FIRST_SLOTS: usize = 256;
/// The COUNT of a SCAN that has none.
const SCAN_COUNT: usize = 10;

fn owner(map: &Map, slot: Slot) -> Option<NodeId> {
    map.owner(slot.index() as u16).map(|owner| owner.id)
}

/// All slots, by their owner.
pub(super) fn by_shard(map: &Map) -> Vec<Vec<Slot>> {
    let mut shards: Vec<(Option<NodeId>, Vec<Slot>)> = Vec::new();
    for (slot, owner) in Slot::all().map(|slot| (slot, owner(map, slot))) {
        match shards.iter_mut().rev().find(|(known, _)| *known == owner) {
            Some((_, slots)) => slots.push(slot),
            None => shards.push((owner, vec![slot])),
        }
    }
    shards.into_iter().map(|(_, slots)| slots).collect()
}

fn reply_of(answer: &Answer) -> Result<Reply, Over> {
    match answer {
        Answer::Reply { bytes, .. } if let Ok(Some((reply, _))) = parse_reply(bytes) => Ok(reply),
        _ => Err(error_reply(MALFORMED).into()),
    }
}

fn write_names(cx: &mut Cx<'_, '_>, names: &[Reply]) {
    let mut reply = cx.reply();
    reply.array(names.len());
    for name in names {
        reply.bulk(if let Reply::Bulk(name) = name { name } else { b"" });
    }
}

impl Exchange {
    pub(super) fn run_on_databases(
        &mut self,
        cx: &mut Cx<'_, '_>,
        setting: &Setting<'_>,
        (command, kind): (&Command, Shards),
        args: Args<'_>,
    ) -> Result<(), Over> {
        let words = Vec::from_iter(args.words().iter().map(|word| word.to_vec()));
        let count = |reply: &Reply| if let Reply::Int(count) = reply { *count as u64 } else { 0 };
        match kind {
            Shards::Cursor => return self.scan(cx, setting, words),
            Shards::Flush | Shards::FlushAll | Shards::Swap => return self.change(cx, setting, (command, kind), args),
            Shards::Count => {
                let counts = self.at_each_shard(setting, words, true)?;
                cx.reply().int(counts.iter().map(count).sum::<u64>() as i64);
            }
            Shards::Names => {
                let lists = self.at_each_shard(setting, words, true)?.into_iter();
                let names = lists.flat_map(|list| if let Reply::Array(names) = list { names } else { vec![] });
                write_names(cx, &Vec::from_iter(names));
            }
            Shards::Random => {
                let counts = self.at_each_shard(setting, vec![b"DBSIZE".to_vec()], false)?;
                let names = self.at_each_shard(setting, words, true)?;
                let mut chosen = None;
                let mut total = 0;
                for (name, count) in
                    names.into_iter().zip(counts.iter().map(count)).filter(|(name, _)| *name != Reply::Null)
                {
                    total += count;
                    chosen = if rand::random_range(0..total.max(1)) < count { Some(name) } else { chosen };
                }
                if let Some(Reply::Bulk(name)) = chosen { cx.reply().bulk(&name) } else { cx.reply().null() }
            }
        }
        Ok(())
    }

    fn at_each_shard(&mut self, setting: &Setting<'_>, words: Vec<Vec<u8>>, counts: bool) -> Result<Vec<Reply>, Over> {
        let counts_as = if counts { words[0].clone() } else { Vec::new() };
        let mut step = Step { counts_as, ..Step::of(setting.action(words, 0)) };
        let query = |slots| (step.on(slots), step.counts_as.clear()).0;
        let answers = self.ask(by_shard(setting.map).into_iter().map(query).collect())?;
        answers.iter().map(reply_of).collect()
    }

    fn scan(&mut self, cx: &mut Cx<'_, '_>, setting: &Setting<'_>, mut words: Vec<Vec<u8>>) -> Result<(), Over> {
        let mut options =
            words[2..].as_chunks::<2>().0.iter().filter(|option| option[0].eq_ignore_ascii_case(b"COUNT"));
        let count =
            options.next_back().and_then(|option| parse_i64(&option[1])).map_or(SCAN_COUNT, |count| count as usize);
        let mut names = Vec::new();
        let mut width = FIRST_SLOTS;
        let mut counts_as = words[0].clone();
        loop {
            let first = usize::from(slot_of_cursor(parse_u64_leniently(&words[1]).unwrap_or(0)));
            let shard = Slot::new(first).and_then(|slot| owner(setting.map, slot));
            let slots =
                (first..first + width).map_while(Slot::new).take_while(|slot| owner(setting.map, *slot) == shard);
            let step = Step { counts_as: std::mem::take(&mut counts_as), ..Step::of(setting.action(words.clone(), 0)) };
            let query = step.on(slots);
            let end = (first + query.slots.len()).to_string().into_bytes();
            match &reply_of(&self.ask(vec![query])?[0])? {
                Reply::Array(page) if let [Reply::Bulk(next), Reply::Array(more)] = &page[..] => {
                    names.extend_from_slice(more);
                    words[1].clone_from(next);
                }
                Reply::Error(error) => {
                    cx.reply().error(error);
                    return Ok(());
                }
                _ => return Err(error_reply(MALFORMED).into()),
            }
            if words[1] != end || names.len() >= count {
                break;
            }
            width = (width * 2).min(quorate_keyspace::SLOTS);
        }
        cx.reply().array(2);
        cx.reply().bulk(&words[1]);
        write_names(cx, &names);
        Ok(())
    }

    /// FLUSHDB, FLUSHALL or SWAPDB.
    fn change(
        &mut self,
        cx: &mut Cx<'_, '_>,
        setting: &Setting<'_>,
        (command, kind): (&Command, Shards),
        args: Args<'_>,
    ) -> Result<(), Over> {
        let is_valid = args.len() == 1 || (args.len() == 2 && (args.is(1, "SYNC") || args.is(1, "ASYNC")));
        let checked = match kind {
            Shards::Swap => swapped_databases(args, cx.data.space.databases()).map(|pair| self.swapped.extend(pair)),
            _ if !is_valid => Err(CommandError::Syntax),
            _ => {
                self.swapped.retain(|db| kind == Shards::Flush && *db != setting.db);
                Ok(())
            }
        };
        if let Err(error) = checked {
            write_error(cx.out, cx.out.len(), &error, &cx.local.stats);
            return Ok(());
        }
        let mut request = Vec::new();
        encode_request(&mut request, args.words());
        let action = Action::Write { write: Write::Databases { db: setting.db.0, request } };
        let mut step = Step { action, gate: setting.gate(command.spec.flags), counts_as: args.at(0).to_vec() };
        let query = |slots| (step.on(slots), step.counts_as.clear()).0;
        self.demand(setting, by_shard(setting.map).into_iter().map(query).collect())?;
        self.notes.has_written = true;
        cx.reply().ok();
        Ok(())
    }
}
