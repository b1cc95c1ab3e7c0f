//! Runs commands on several keys as steps on one key each, so that large keys can stay with their owners.

use quorate_commands::{Args, Spec};
use quorate_resp::{Protocol, Reply, parse_reply, push_int, push_multibulk};
use quorate_stdx::UnixMs;

/// Runs a command on one key, and returns its reply.
pub(super) type Step<'s> = &'s mut dyn FnMut(&[&[u8]]) -> Vec<u8>;

/// Returns the command's reply. `None` if the command must run over copies of all its keys: it has no steps, or it fails and only
/// the command itself knows how.
pub(super) fn run(spec: &Spec, args: Args<'_>, protocol: Protocol, step: Step<'_>) -> Option<Vec<u8>> {
    let (name, words, indices) = (args.at(0), args.words(), spec.key_indices(args));
    let (first, end) = (*indices.first()?, indices.last()? + 1);
    let keys = indices.iter().map(|index| args.at(*index));
    let mut reply = Vec::new();
    match spec.name {
        "del" | "unlink" | "exists" | "touch" => {
            push_int(&mut reply, keys.map(|key| integer(&step(&[name, key]))).sum::<Option<i64>>()?);
        }
        "mget" => {
            push_multibulk(&mut reply, indices.len());
            keys.for_each(|key| reply.extend_from_slice(only_item(&step(&[name, key]))));
        }
        "mset" if words.len() % 2 == 1 => words[1..].chunks(2).for_each(|pair| reply = step(&[name, pair[0], pair[1]])),
        "blpop" | "brpop" | "bzpopmin" | "bzpopmax" | "lmpop" | "blmpop" | "zmpop" | "bzmpop" => {
            let mut head = words[..first].to_vec();
            if spec.name.ends_with("mpop") {
                head[first - 1] = b"1";
            }
            for key in keys {
                reply = step(&[&head, &[key][..], &words[end..]].concat());
                if reply.starts_with(b"-ERR") {
                    return None;
                }
                if !is_null(&reply) {
                    break;
                }
            }
        }
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => return move_element(spec, args, step),
        "smove" => return move_member(args, step),
        "xread" | "xreadgroup" if words.len() == end + indices.len() => {
            return read_streams(spec, args, first, protocol, step);
        }
        _ => return None,
    }
    Some(reply)
}

pub(super) fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
}

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

fn integer(reply: &[u8]) -> Option<i64> {
    if let Ok(Some((Reply::Int(number), _))) = parse_reply(reply) { Some(number) } else { None }
}

/// The content of an array or a map with one item.
fn only_item(reply: &[u8]) -> &[u8] {
    reply.get(b"*1\r\n".len()..).unwrap_or_default()
}

fn move_element(spec: &Spec, args: Args<'_>, step: Step<'_>) -> Option<Vec<u8>> {
    let is_left = |at| Some(args.is(at, "LEFT")).filter(|is_left| *is_left || args.is(at, "RIGHT"));
    let (from_left, to_left) = if spec.name.ends_with("lmove") { (is_left(3)?, is_left(4)?) } else { (false, true) };
    if spec.name.starts_with('b') {
        args.deadline(args.len() - 1, UnixMs(0)).ok()?;
    }
    let reply = step(&[b"LINDEX", args.at(1), if from_left { b"0" } else { b"-1" }]);
    let Ok(Some((Reply::Bulk(element), _))) = parse_reply(&reply) else { return Some(reply) };
    let pushed = step(&[if to_left { b"LPUSH" } else { b"RPUSH" }, args.at(2), &element]);
    if is_error(&pushed) {
        return Some(pushed);
    }
    step(&[if from_left { b"LPOP" } else { b"RPOP" }, args.at(1)]);
    Some(reply)
}

fn move_member(args: Args<'_>, step: Step<'_>) -> Option<Vec<u8>> {
    let source = step(&[b"SCARD", args.at(1)]);
    if integer(&source).is_none_or(|count| count == 0) {
        return Some(source);
    }
    let destination = step(&[b"SCARD", args.at(2)]);
    if is_error(&destination) {
        return Some(destination);
    }
    let removed = step(&[b"SREM", args.at(1), args.at(3)]);
    if integer(&removed)? == 1 {
        step(&[b"SADD", args.at(2), args.at(3)]);
    }
    Some(removed)
}

/// `first` is the index of the first key.
fn read_streams(spec: &Spec, args: Args<'_>, first: usize, protocol: Protocol, step: Step<'_>) -> Option<Vec<u8>> {
    let (head, rest) = args.words().split_at(first);
    let (keys, ids) = rest.split_at(rest.len() / 2);
    let replies: Vec<Vec<u8>> = keys.iter().zip(ids).map(|(key, id)| step(&[head, &[key, id]].concat())).collect();
    if let Some(at) = replies.iter().position(|reply| is_error(reply)) {
        // An XREADGROUP that fails must not have changed the other streams.
        let is_harmless = spec.name == "xread" || replies.iter().all(|reply| is_error(reply));
        return is_harmless.then(|| replies[at].clone());
    }
    let found: Vec<&[u8]> = replies.iter().filter(|reply| !is_null(reply)).map(|reply| only_item(reply)).collect();
    if found.is_empty() {
        return replies.into_iter().next();
    }
    let kind = if protocol == Protocol::Resp3 { '%' } else { '*' };
    Some([format!("{kind}{}\r\n", found.len()).as_bytes(), &found.concat()].concat())
}
