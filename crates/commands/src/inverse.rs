//! Inverses of the commands that queues use, so that a change of a large value can be undone without a copy of it.
//!
//! An inverse is made before its command runs, from the arguments and the value. It must also hold if the command then fails.
//! A command without one is undone by a copy. So is a value in a compact encoding, whose order and encoding then return too.

use quorate_keyspace::{Db, Inverse, KeyView, Record, ValueMut};
use quorate_values::list::{End, Needle};
use quorate_values::listpack::Item;
use quorate_values::{Hash, Limits, List, Set, StrRef, Stream, ValueRef, ZSet};

use crate::sorted_set::range::{Bounds, By};
use crate::{Args, Spec};

/// Gives a view that keeps an undo the inverses of the next command. The caller calls [`KeyView::end_inverses`] after it.
pub fn add_inverses(view: &mut KeyView<'_>, db: Db, spec: &Spec, args: Args<'_>, limits: &Limits) {
    let indices = spec.key_indices(args);
    let is_move = matches!(spec.name, "lmove" | "blmove" | "rpoplpush" | "brpoplpush") && args.at(1) != args.at(2);
    if indices.len() == 1 || is_move {
        for at in indices {
            view.add_inverse(db, args.at(at), |entry| invert(entry, spec.name, args, at, *limits));
        }
    }
}

/// An inverse that works on the value of one type.
macro_rules! on {
    ($type:ident, |$value:ident| $body:expr) => {
        Some(Box::new(move |entry| {
            if let ValueMut::$type($value) = entry.value_mut() {
                $body;
            }
        }))
    };
}

/// `at` is the index of the entry's key among the arguments.
fn invert(entry: &Record, name: &str, args: Args<'_>, at: usize, limits: Limits) -> Option<Inverse> {
    if matches!(name, "expire" | "pexpire" | "expireat" | "pexpireat" | "persist") {
        let expiry = entry.expiry();
        return Some(Box::new(move |entry| entry.set_expiry(expiry)));
    }
    match (entry.value(), entry.encoding()) {
        (ValueRef::Str(StrRef::Bytes(bytes)), "raw") => of_string(bytes, name, args),
        (ValueRef::List(list), "quicklist") => of_list(list, name, args, at, limits),
        (ValueRef::Hash(hash), "hashtable") => of_hash(hash, name, args, limits),
        (ValueRef::Set(set), "hashtable") => of_set(set, name, args, limits),
        (ValueRef::ZSet(zset), "skiplist") => of_zset(zset, name, args, at, limits),
        (ValueRef::Stream(stream), _) => of_stream(stream, name, args),
        _ => None,
    }
}

fn of_string(bytes: &[u8], name: &str, args: Args<'_>) -> Option<Inverse> {
    let len = bytes.len();
    let (first, count) = match name {
        "append" => (len, 0),
        "setrange" => (args.count(2)?, args.at(3).len()),
        "setbit" => (args.count(2)? / 8, 1),
        _ => return None,
    };
    let changed = first.min(len)..first.saturating_add(count).min(len);
    let old = bytes[changed.clone()].to_vec();
    Some(Box::new(move |entry| {
        entry.bytes_mut(|bytes| {
            bytes.truncate(len);
            bytes[changed].copy_from_slice(&old);
        })
    }))
}

/// The count of a pop at `index`; 1 if there is no such argument.
fn count(args: Args<'_>, index: usize) -> Option<usize> {
    if index < args.len() { args.count(index) } else { Some(1) }
}

fn of_list(list: &List, name: &str, args: Args<'_>, at: usize, limits: Limits) -> Option<Inverse> {
    let len = list.len();
    let end = |index| crate::list::end(args, index).ok();
    let pushed = |end: End| -> Option<Inverse> { on!(List, |list| list.remove(end, list.len() - len)) };
    let popped = |end: End, count: usize| match end {
        End::Front => trimmed(list, count, 0, limits),
        End::Back => trimmed(list, 0, count, limits),
    };
    match (name, at) {
        ("lpush" | "lpushx", _) | ("rpoplpush" | "brpoplpush", 2) => pushed(End::Front),
        ("rpush" | "rpushx", _) => pushed(End::Back),
        ("lmove" | "blmove", 2) => pushed(end(4)?),
        ("lmove" | "blmove", _) => popped(end(3)?, 1),
        ("lpop", _) => popped(End::Front, count(args, 2)?),
        ("rpop", _) => popped(End::Back, count(args, 2)?),
        ("blpop", _) => popped(End::Front, 1),
        ("brpop" | "rpoplpush" | "brpoplpush", _) => popped(End::Back, 1),
        ("lmpop" | "blmpop", _) => popped(end(at + 1)?, count(args, at + 3)?),
        ("ltrim", _) => {
            let kept = crate::span::of_elements(args.int(2).ok()?, args.int(3).ok()?, len);
            trimmed(list, kept.start, len - kept.end, limits)
        }
        ("lrem", _) => removed(list, args.negatable(2).ok()?, args.at(3), limits),
        _ => None,
    }
}

/// The inverse of a command that removes these numbers of elements from the two ends.
fn trimmed(list: &List, front: usize, back: usize, limits: Limits) -> Option<Inverse> {
    let len = list.len();
    let front: Vec<Vec<u8>> = list.iter().take(front).map(|element| element.to_vec()).collect();
    let back: Vec<Vec<u8>> = list.iter_rev().take(back).map(|element| element.to_vec()).collect();
    on!(List, |list| if list.len() < len {
        for element in front.iter().rev() {
            list.push_front(element, &limits);
        }
        for element in back.iter().rev() {
            list.push_back(element, &limits);
        }
    })
}

/// The inverse of LREM.
fn removed(list: &List, count: i64, element: &[u8], limits: Limits) -> Option<Inverse> {
    let len = list.len();
    let needle = Needle::new(element);
    let most = if count == 0 { usize::MAX } else { usize::try_from(count.unsigned_abs()).ok()? };
    let found = |(index, item)| needle.is(item).then_some(index);
    let mut indices: Vec<usize> = match count {
        0.. => list.iter().enumerate().filter_map(found).take(most).collect(),
        _ => (0..len).rev().zip(list.iter_rev()).filter_map(found).take(most).collect(),
    };
    indices.sort_unstable();
    let element = element.to_vec();
    on!(List, |list| if list.len() < len {
        for index in &indices {
            list.insert(*index, &element, &limits);
        }
    })
}

fn of_hash(hash: &Hash, name: &str, args: Args<'_>, limits: Limits) -> Option<Inverse> {
    let step = match name {
        "hset" | "hmset" | "hsetnx" | "hincrby" | "hincrbyfloat" => 2,
        "hdel" => 1,
        _ => return None,
    };
    let old = |field: &&[u8]| (field.to_vec(), hash.get(field).map(|value| value.to_vec()));
    let fields: Vec<_> = args.from(2).iter().step_by(step).map(old).collect();
    on!(Hash, |hash| for (field, value) in fields {
        match value {
            Some(value) => hash.insert(&field, &value, &limits),
            None => hash.remove(&field),
        };
    })
}

fn of_set(set: &Set, name: &str, args: Args<'_>, limits: Limits) -> Option<Inverse> {
    if !matches!(name, "sadd" | "srem") {
        return None;
    }
    let members: Vec<_> = args.from(2).iter().map(|member| (member.to_vec(), set.contains(member))).collect();
    on!(Set, |set| for (member, was_there) in members {
        match was_there {
            true => set.insert(&member, &limits),
            false => set.remove(&member),
        };
    })
}

fn of_zset(zset: &ZSet, name: &str, args: Args<'_>, at: usize, limits: Limits) -> Option<Inverse> {
    let len = zset.len();
    let old = |(member, score): (Item<'_>, f64)| (member.to_vec(), Some(score));
    let within = |by| Some(zset.range(Bounds::parse(by, args, 2).ok()?.ranks(zset)).map(old).collect());
    let lowest = |count: usize| zset.range(0..count.min(len)).map(old).collect();
    let highest = |count: usize| zset.range(len.saturating_sub(count)..len).map(old).collect();
    let members: Vec<(Vec<u8>, Option<f64>)> = match name {
        // Options and scores count as members too. That spares their parsing, and restores what has not changed.
        "zadd" | "zincrby" | "zrem" => args.from(2).iter().map(|word| (word.to_vec(), zset.score(word))).collect(),
        "zpopmin" => lowest(count(args, 2)?),
        "zpopmax" => highest(count(args, 2)?),
        "bzpopmin" => lowest(1),
        "bzpopmax" => highest(1),
        "zmpop" | "bzmpop" if args.is(at + 1, "MIN") => lowest(count(args, at + 3)?),
        "zmpop" | "bzmpop" => highest(count(args, at + 3)?),
        "zremrangebyrank" => within(By::Rank)?,
        "zremrangebyscore" => within(By::Score)?,
        "zremrangebylex" => within(By::Lex)?,
        _ => return None,
    };
    on!(ZSet, |zset| for (member, score) in members {
        zset.remove(&member);
        if let Some(score) = score {
            zset.insert(&member, score, &limits);
        }
    })
}

fn of_stream(stream: &Stream, name: &str, args: Args<'_>) -> Option<Inverse> {
    match name {
        "xadd" | "xtrim" => {
            let ends = stream.save_ends(crate::stream::add::plain_trimming(args, name == "xadd")?);
            on!(Stream, |stream| stream.restore_ends(ends))
        }
        "xreadgroup" | "xack" | "xclaim" | "xautoclaim" => {
            let groups = stream.save_groups();
            on!(Stream, |stream| stream.restore_groups(groups))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
