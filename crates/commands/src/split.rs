//! Runs a command on keys of several shards as steps on one key each, so that all values stay with their owners.
//!
//! The steps come in at most two rounds. The caller keeps other requests away from the keys until the last one has run.

use quorate_resp::{Protocol, Reply, parse_reply, push_int, push_multibulk};
use quorate_stdx::UnixMs;
use quorate_values::list::End;

use crate::stream::read::Request as StreamRead;
use crate::{Args, Block, CommandError, Flags, Keys, Outcome, Spec, Timeout};

/// How a command runs if its keys are on several shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Split {
    /// It combines the values, so it needs copies of them in one place.
    None,
    /// Once for each key. The replies add up.
    Sum,
    /// Once for each key. The replies are arrays, which are joined.
    Items,
    /// Once for each pair of a key and a value.
    Pairs,
    /// On the first key that exists.
    FirstFound,
    /// As a pop from one list and a push to another.
    Element,
    /// As the removal from one set and the insertion into another.
    Member,
    /// Once for each stream with its position.
    Streams,
    /// At the shard that has the slot of its channel.
    Message { is_sharded: bool },
    /// It is about all keys of a database.
    Shards(Shards),
}

/// The kinds of commands on whole databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shards {
    Count,
    Names,
    Random,
    /// The names from a cursor on.
    Cursor,
    /// Each empties the selected database.
    Flush,
    FlushAll,
    Swap,
}

impl Split {
    /// Whether [`next`] has steps for such a command.
    pub fn has_steps(self) -> bool {
        !matches!(self, Split::None | Split::Message { .. } | Split::Shards(_))
    }
}

/// A command on one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The index of that key among the arguments of the whole command.
    pub key: usize,
    pub words: Vec<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// These steps run next, in this order. With `is_last`, no step depends on their replies.
    Steps { steps: Vec<Step>, is_last: bool },
    /// The command's reply.
    Reply(Vec<u8>),
}

/// The next thing to do for a command. `rounds` has the replies to the steps so far.
///
/// # Panics
/// Unless the command's split [has steps](Split::has_steps), and the request has a key.
pub fn next(spec: &Spec, args: Args<'_>, protocol: Protocol, rounds: &[Vec<Vec<u8>>]) -> Progress {
    let name = args.at(0);
    let progress = match (spec.split, rounds) {
        (Split::Sum | Split::Items, []) => {
            Ok(last(spec.key_indices(args).into_iter().map(|at| on(args, at, name, &[]))))
        }
        (Split::Pairs, []) if args.len().is_multiple_of(2) => Err(CommandError::Arity(spec.name.to_owned())),
        (Split::Pairs, []) => Ok(last((1..args.len()).step_by(2).map(|at| on(args, at, name, &[args.at(at + 1)])))),
        (Split::Sum | Split::Items | Split::Pairs, [replies, ..]) => Ok(Progress::Reply(merge(spec.split, replies))),
        (Split::FirstFound, _) => Ok(pop_first(spec, args, rounds)),
        (Split::Element, _) => move_element(spec, args, rounds),
        (Split::Member, _) => Ok(move_member(args, rounds)),
        (Split::Streams, _) => read_streams(spec, args, protocol, rounds),
        (Split::None | Split::Message { .. } | Split::Shards(_), _) => unreachable!("the caller has checked the split"),
    };
    // The command itself has the reply to wrong arguments, after the gates of an owner.
    progress.unwrap_or_else(|_| match rounds {
        [] => last([on_one_key(spec, args, 0)]),
        [replies, ..] => Progress::Reply(replies[0].clone()),
    })
}

/// The wait of a command that has found nothing at `now`; `None` if it doesn't block.
pub fn block(spec: &Spec, args: Args<'_>, now: UnixMs) -> Option<Block> {
    if !spec.flags.has(Flags::BLOCKING) {
        return None;
    }
    if spec.split == Split::Streams {
        let request = StreamRead::parse(args, spec.flags.has(Flags::WRITE), now).ok()?;
        return Some(request.wait(request.block?));
    }
    let at = if matches!(spec.keys, [(Keys::Counted { .. }, _)]) { 1 } else { args.len() - 1 };
    let awaited = if spec.split == Split::Element { 1 } else { usize::MAX };
    let keys = Vec::from_iter(spec.keys_of(args).take(awaited));
    Some(Block::new(&keys, Timeout::seconds(args, at, now).ok()?))
}

pub fn is_null(reply: &[u8]) -> bool {
    matches!(reply, b"$-1\r\n" | b"*-1\r\n" | b"_\r\n")
}

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

fn integer(reply: &[u8]) -> i64 {
    if let Ok(Some((Reply::Int(number), _))) = parse_reply(reply) { number } else { 0 }
}

/// The content of an array or a map with one item.
fn only_item(reply: &[u8]) -> &[u8] {
    reply.get(b"*1\r\n".len()..).unwrap_or_default()
}

fn step(key: usize, words: &[&[u8]]) -> Step {
    Step { key, words: words.iter().map(|word| word.to_vec()).collect() }
}

/// The command `name` on the key at this index.
fn on(args: Args<'_>, key: usize, name: &[u8], rest: &[&[u8]]) -> Step {
    step(key, &[&[name, args.at(key)], rest].concat())
}

/// The command with one of its keys in the place of all. So the other arguments keep their meaning, and wrong ones their error.
fn on_one_key(spec: &Spec, args: Args<'_>, chosen: usize) -> Step {
    let indices = spec.key_indices(args);
    let mut step = step(indices[chosen], args.words());
    for index in &indices {
        step.words[*index] = args.at(step.key).to_vec();
    }
    step
}

fn first(steps: impl IntoIterator<Item = Step>) -> Progress {
    Progress::Steps { steps: steps.into_iter().collect(), is_last: false }
}

fn last(steps: impl IntoIterator<Item = Step>) -> Progress {
    Progress::Steps { steps: steps.into_iter().collect(), is_last: true }
}

fn merge(split: Split, replies: &[Vec<u8>]) -> Vec<u8> {
    let mut merged = Vec::new();
    match (split, replies.iter().find(|reply| is_error(reply))) {
        (_, Some(error)) => merged.clone_from(error),
        (Split::Sum, _) => push_int(&mut merged, replies.iter().map(|reply| integer(reply)).sum()),
        (Split::Items, _) => {
            push_multibulk(&mut merged, replies.len());
            for reply in replies {
                merged.extend_from_slice(only_item(reply));
            }
        }
        _ => merged.clone_from(&replies[0]),
    }
    merged
}

fn pop_first(spec: &Spec, args: Args<'_>, rounds: &[Vec<Vec<u8>>]) -> Progress {
    let indices = spec.key_indices(args);
    let on_key = |chosen| on_one_key(spec, args, chosen);
    match rounds {
        [] => first([on_key(0)].into_iter().chain(indices[1..].iter().map(|at| on(args, *at, b"EXISTS", &[])))),
        [replies] => match replies.iter().skip(1).position(|reply| integer(reply) > 0) {
            Some(found) if is_null(&replies[0]) => last([on_key(found + 1)]),
            _ => Progress::Reply(replies[0].clone()),
        },
        [_, replies, ..] => Progress::Reply(replies[0].clone()),
    }
}

fn move_element(spec: &Spec, args: Args<'_>, rounds: &[Vec<Vec<u8>>]) -> Outcome<Progress> {
    let has_timeout = spec.flags.has(Flags::BLOCKING);
    let (from, to) = match args.len() - usize::from(has_timeout) {
        3 => (End::Back, End::Front),
        _ => (crate::list::end(args, 3)?, crate::list::end(args, 4)?),
    };
    if has_timeout {
        Timeout::seconds(args, args.len() - 1, UnixMs(0))?;
    }
    let (index, pop): (&[u8], &[u8]) = if from == End::Front { (b"0", b"LPOP") } else { (b"-1", b"RPOP") };
    let push: &[u8] = if to == End::Front { b"LPUSH" } else { b"RPUSH" };
    Ok(match rounds {
        [] => first([on(args, 1, b"LINDEX", &[index]), on(args, 2, b"LLEN", &[])]),
        [looks] => match parse_reply(&looks[0]) {
            Ok(Some((Reply::Bulk(_), _))) if is_error(&looks[1]) => Progress::Reply(looks[1].clone()),
            Ok(Some((Reply::Bulk(element), _))) => last([on(args, 2, push, &[&element]), on(args, 1, pop, &[])]),
            _ => Progress::Reply(looks[0].clone()),
        },
        [looks, ..] => Progress::Reply(looks[0].clone()),
    })
}

fn move_member(args: Args<'_>, rounds: &[Vec<Vec<u8>>]) -> Progress {
    let member = &[args.at(3)];
    match rounds {
        [] => first([on(args, 1, b"SCARD", &[]), on(args, 2, b"SCARD", &[]), on(args, 1, b"SISMEMBER", member)]),
        [looks] if integer(&looks[0]) == 0 => Progress::Reply(looks[0].clone()),
        [looks] if is_error(&looks[1]) => Progress::Reply(looks[1].clone()),
        [looks] if integer(&looks[2]) == 1 => last([on(args, 1, b"SREM", member), on(args, 2, b"SADD", member)]),
        [looks, ..] => Progress::Reply(looks[2].clone()),
    }
}

fn read_streams(spec: &Spec, args: Args<'_>, protocol: Protocol, rounds: &[Vec<Vec<u8>>]) -> Outcome<Progress> {
    let request = StreamRead::parse(args, spec.flags.has(Flags::WRITE), UnixMs(0))?;
    let head = &args.words()[..args.len() - 2 * request.keys.len()];
    let on_key = |at: usize| step(head.len() + at, &[head, &[request.keys[at], request.ids[at]]].concat());
    let replies = match (request.group, rounds) {
        (None, []) => return Ok(last((0..request.keys.len()).map(on_key))),
        // An XREADGROUP that fails for one stream must not have changed another one.
        (Some((group, _)), []) => {
            let look = |at| on(args, head.len() + at, b"XPENDING", &[group, b"-", b"+", b"0"]);
            return Ok(first((0..request.keys.len()).map(look)));
        }
        (Some(_), [looks]) => {
            let fails = |at: &usize| is_error(&looks[*at]) || !StreamRead::is_group_position(request.ids[*at]);
            let chosen = (0..looks.len()).find(fails).map_or(0..looks.len(), |failing| failing..failing + 1);
            return Ok(last(chosen.map(on_key)));
        }
        (_, [.., replies]) => replies,
    };
    let found: Vec<&[u8]> = replies.iter().filter(|reply| !is_null(reply)).map(|reply| only_item(reply)).collect();
    let kind = if protocol == Protocol::Resp3 { '%' } else { '*' };
    Ok(Progress::Reply(match replies.iter().find(|reply| is_error(reply)) {
        Some(error) => error.clone(),
        None if found.is_empty() => replies[0].clone(),
        None => [format!("{kind}{}\r\n", found.len()).as_bytes(), &found.concat()].concat(),
    }))
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;
    use crate::testing::{Bench, lookup};

    /// `K` stands for any key, `N` for a number, `E` for an end of a list, and `I` for a position in a stream.
    const COMMANDS: &str = "mget K K K; mset K N K N; mset K N K; del K K; exists K K K; touch K K; unlink K K; blpop K K K N; \
        brpop K K x; lmpop 2 K K E count N; blmpop 0 2 K K; zmpop 3 K K K min; bzpopmax K K 1; lmove K K E E; blmove K K E E -N; \
        rpoplpush K K; brpoplpush K K N; smove K K N; xread count N streams K K I I; xread streams K K K I I; \
        xreadgroup group g c count 1 streams K K I I; rpush K N N; sadd K N N; zadd K N N; xadd K * f N; \
        xgroup create K g 0 mkstream; del K; del K";

    fn draw(rng: &mut Rng) -> Vec<Vec<u8>> {
        let mut pick = |words: &[&str]| words[rng.below(words.len() as u64) as usize].to_owned();
        let template = pick(&Vec::from_iter(COMMANDS.split("; ")));
        let word = |word: &str| match word {
            "K" => pick(&["a", "b", "c", "d", "e"]),
            "E" => pick(&["left", "right", "left", "right", "up"]),
            "I" => pick(&[">", ">", ">", "0", "$", "+", "x"]),
            _ => word.replace('N', &pick(&["0", "1", "2"])),
        };
        template.split_whitespace().map(word).map(String::into_bytes).collect()
    }

    #[test]
    fn the_steps_of_a_command_have_its_reply_and_its_result() {
        let run =
            |bench: &mut Bench, words: &[Vec<u8>]| bench.wire_reply(&Vec::from_iter(words.iter().map(Vec::as_slice)));
        for seed in quorate_stdx::seeds(50) {
            let mut rng = Rng::new(seed);
            let protocol = [Protocol::Resp2, Protocol::Resp3][seed as usize % 2];
            let mut whole = Bench::in_transaction(protocol);
            let mut split = Bench::in_transaction(protocol);
            for _ in 0..100 {
                let command = draw(&mut rng);
                let words = Vec::from_iter(command.iter().map(Vec::as_slice));
                let args = Args::new(&words);
                let mut rounds = Vec::new();
                let spec = lookup(args);
                let keys = Vec::from_iter(spec.keys_of(args));
                let reply = loop {
                    if !spec.split.has_steps() || keys.iter().all(|key| *key == keys[0]) {
                        break run(&mut split, &command);
                    }
                    match next(spec, args, protocol, &rounds) {
                        Progress::Reply(reply) => break reply,
                        Progress::Steps { steps, .. } => {
                            rounds.push(steps.iter().map(|step| run(&mut split, &step.words)).collect())
                        }
                    }
                    assert!(rounds.len() <= 2);
                };
                let line = words.join(&b' ');
                let expected = run(&mut whole, &command);
                assert_eq!(
                    reply.escape_ascii().to_string(),
                    expected.escape_ascii().to_string(),
                    "{}",
                    line.escape_ascii()
                );
                for key in keys {
                    assert_eq!(split.reply(&[b"DUMP", key]), whole.reply(&[b"DUMP", key]), "{}", line.escape_ascii());
                }
            }
        }
    }
}
