//! XADD and XTRIM: add entries at the end of a stream, and remove entries from its front.

use quorate_values::stream::{Keep, Stream, StreamId, Trim};
use quorate_values::{Limits, Value};
use smallvec::SmallVec;

use super::idempotent::Mark;
use super::ids::{self, Wanted};
use super::references::{References, Removal};
use super::{STREAM, with_stream};
use crate::Arity::AtLeast;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Origin, Outcome, Spec};

/// XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer | IDMP producer idempotent-id]
/// [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value ...]
pub(crate) static XADD: Spec = Spec::of(STREAM, "xadd", AtLeast(5), xadd)
    .on_keys(Flags::FAST_GROWING, &[(Keys::At(1), Access::UPDATE)])
    .with_tips(&["nondeterministic_output"])
    .complexity("O(1), and O(N) for N entries that are trimmed")
    .also(Flags::ELEMENTWISE)
    .summary("Adds an entry to a stream. Creates the stream if it does not exist.")
    .arguments(
        "key=key#0 nomkstream=token`NOMKSTREAM`@6.2.0? condition?( keepref=token`KEEPREF` | \
             delref=token`DELREF` | acked=token`ACKED` ) idmp@8.6.0?( producer`IDMPAUTO` | idmp`IDMP`{ producer \
             idempotent-id } ) trim?{ strategy( maxlen=token`MAXLEN` | minid=token`MINID`@6.2.0 ) operator?( \
             equal=token`=` | approximately=token`~` ) threshold count=integer`LIMIT`@6.2.0? } id-selector( \
             auto-id=token`*` | id ) data*{ field value }",
    );

/// XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]
pub(crate) static XTRIM: Spec = Spec::of(STREAM, "xtrim", AtLeast(4), xtrim)
    .on_keys(Flags::WRITE, &[(Keys::At(1), Access::DELETE)])
    .with_tips(&["nondeterministic_output"])
    .complexity("O(N) for N entries that are removed")
    .also(Flags::ELEMENTWISE)
    .summary("Removes the oldest entries of a stream.")
    .arguments(
        "key=key#0 trim{ strategy( maxlen=token`MAXLEN` | minid=token`MINID`@6.2.0 ) operator?( \
             equal=token`=` | approximately=token`~` ) threshold count=integer`LIMIT`@6.2.0? condition?( \
             keepref=token`KEEPREF` | delref=token`DELREF` | acked=token`ACKED` ) }",
    );

/// The place of IDMP or IDMPAUTO among the arguments.
#[derive(Debug, Clone, Copy)]
struct MarkAt {
    /// Index of its first word.
    at: usize,
    /// Number of its words.
    words: usize,
}

/// The options of XADD and XTRIM.
#[derive(Debug, Clone, Copy, Default)]
struct Options {
    /// The entries to keep; `None` trims nothing.
    keep: Option<Keep>,
    /// Index of the threshold among the arguments.
    threshold_at: usize,
    /// Whether to remove only whole nodes (`~`).
    by_nodes: bool,
    limit: Option<u64>,
    references: References,
    /// Index of the option for `references`, if it is given.
    references_at: Option<usize>,
    /// Whether XADD leaves a missing stream missing (NOMKSTREAM).
    never_made: bool,
    mark_at: Option<MarkAt>,
    /// Index of the first argument after the options.
    end: usize,
}

impl Options {
    fn parse(args: Args<'_>, adds: bool) -> Outcome<Options> {
        let mut options = Options::default();
        let mut at = 2;
        while at < args.len() {
            let left = args.len() - at - 1;
            if adds && args.is(at, "*") {
                break;
            } else if left > 0 && (args.is(at, "MAXLEN") || args.is(at, "MINID")) {
                at = options.threshold(args, at)?;
            } else if left > 0 && args.is(at, "LIMIT") {
                const LIMIT: CommandError = CommandError::text("ERR The LIMIT argument must be >= 0.");
                options.limit = Some(u64::try_from(args.int(at + 1)?).map_err(|_| LIMIT)?);
                at += 2;
            } else if adds && args.is(at, "NOMKSTREAM") {
                options.never_made = true;
                at += 1;
            } else if let Some(references) = References::parse(args, at).filter(|_| options.references_at.is_none()) {
                options.references = references;
                options.references_at = Some(at);
                at += 1;
            } else if adds {
                let Some((mark, words)) = Mark::parse(args, at) else { break };
                if options.mark_at.replace(MarkAt { at, words }).is_some() {
                    return Err(CommandError::text("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
                }
                mark.check()?;
                at += words;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        options.end = at;
        Ok(options)
    }

    /// Parses MAXLEN or MINID at `at`, and returns the index after the threshold.
    fn threshold(&mut self, args: Args<'_>, at: usize) -> Outcome<usize> {
        if self.keep.is_some() {
            return Err(CommandError::text(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let mut threshold_at = at + 1;
        if threshold_at + 1 < args.len() && (args.is(threshold_at, "~") || args.is(threshold_at, "=")) {
            self.by_nodes = args.is(threshold_at, "~");
            threshold_at += 1;
        }
        let keep = if args.is(at, "MAXLEN") {
            const LEN: CommandError = CommandError::text("ERR The MAXLEN argument must be >= 0.");
            Keep::Newest(u64::try_from(args.int(threshold_at)?).map_err(|_| LEN)?)
        } else {
            Keep::From(ids::strict(args.at(threshold_at))?)
        };
        self.keep = Some(keep);
        self.threshold_at = threshold_at;
        Ok(threshold_at + 1)
    }

    /// Checks that the options are compatible.
    fn check(&self, origin: Origin) -> Outcome {
        // A request from the replication stream or the append-only file was checked before.
        if origin == Origin::Replication || self.limit.is_none() {
            return Ok(());
        }
        if self.keep.is_none() {
            const TEXT: &str = "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy";
            return Err(CommandError::text(TEXT));
        }
        if !self.by_nodes {
            const TEXT: &str = "ERR syntax error, LIMIT cannot be used without the special ~ option";
            return Err(CommandError::text(TEXT));
        }
        Ok(())
    }

    fn trim(&self, stream: &mut Stream, limits: &Limits, origin: Origin) -> Trimmed {
        let Some(keep) = self.keep else { return Trimmed::default() };
        let trim = match (self.by_nodes, self.limit) {
            (false, _) => Trim::Exactly,
            _ if origin == Origin::Replication => Trim::ByNodes(0),
            (true, Some(limit)) => Trim::ByNodes(limit),
            // Without LIMIT the number is bounded, so that one XADD doesn't delay other clients for long.
            (true, None) => match limits.stream_node_max_entries as u64 {
                0 => Trim::ByNodes(10_000),
                entries => Trim::ByNodes(entries.saturating_mul(100).min(1_000_000)),
            },
        };
        if self.references == References::Keep {
            let count = stream.trim(keep, trim);
            return Trimmed { count, left: self.by_nodes.then(|| exactly(keep, stream)), removal: None };
        }
        // A node with a single entry that must stay could never go, so these are trimmed one by one.
        let most = match trim {
            Trim::Exactly | Trim::ByNodes(0) => u64::MAX,
            Trim::ByNodes(most) => most,
        };
        let removal = Removal::trim(stream, keep, most, self.references);
        Trimmed { count: removal.len() as u64, left: None, removal: Some(removal) }
    }

    /// Whether replicas need the request in another form. They may trim other nodes, or not know an option.
    fn needs_rewriting(&self) -> bool {
        self.by_nodes || self.references_at.is_some()
    }

    /// Propagates the request with exact values. The chosen id replaces the argument at its index, and an exact
    /// threshold replaces one by whole nodes.
    fn propagate(&self, cx: &mut Exec<'_, '_>, args: Args<'_>, id: Option<(usize, &[u8])>, trimmed: &Trimmed) {
        if !cx.effects.are_heard() {
            return cx.effects.keep_local();
        }
        let threshold;
        let mut words: SmallVec<&[u8], 16> = SmallVec::from(args.words());
        if let Some((at, id)) = id {
            words[at] = id;
        }
        if let Some(removal) = &trimmed.removal {
            if let Some((at, _)) = id {
                let mark = self.mark_at.map_or(0..0, |MarkAt { at, words }| at..at + words);
                words.drain(2..at);
                words.insert_from_slice_copy(2, &args.words()[mark]);
                cx.propagate(&words);
            }
            return removal.propagate(cx, args.at(1));
        }
        if let Some(left) = trimmed.left {
            threshold = match left {
                Keep::From(id) => id.to_string(),
                Keep::Newest(len) => len.to_string(),
            };
            words[self.threshold_at - 1] = b"=";
            words[self.threshold_at] = threshold.as_bytes();
        }
        if let Some(at) = self.references_at {
            words.remove(at);
        }
        cx.propagate(&words);
    }
}

/// The trimming of an XADD or XTRIM. The outer `None` is for a request that is invalid, or changes groups or producers.
pub(crate) fn plain_trimming(args: Args<'_>, adds: bool) -> Option<Option<Keep>> {
    let options = Options::parse(args, adds).ok()?;
    (options.references == References::Keep && options.mark_at.is_none()).then_some(options.keep)
}

/// The number of trimmed entries, and what replicas can't derive from the request.
#[derive(Debug, Default)]
struct Trimmed {
    count: u64,
    /// The entries that trimming by whole nodes has kept.
    left: Option<Keep>,
    /// The entries that were trimmed depending on the groups.
    removal: Option<Removal>,
}

/// The threshold of the same kind as `keep` that keeps exactly the entries of `stream`.
fn exactly(keep: Keep, stream: &Stream) -> Keep {
    match keep {
        Keep::Newest(_) => Keep::Newest(stream.len()),
        Keep::From(_) => Keep::From(if stream.is_empty() { StreamId::MAX } else { stream.first_id() }),
    }
}

/// Chooses the id of a new entry, in a stream with the last id `last`.
fn choose(wanted: Wanted, last: StreamId, now: i64) -> Outcome<StreamId> {
    const EXHAUSTED: CommandError =
        CommandError::text("ERR The stream has exhausted the last possible ID, unable to add more items");
    const SMALL: CommandError =
        CommandError::text("ERR The ID specified in XADD is equal or smaller than the target stream top item");
    if last == StreamId::MAX {
        return Err(EXHAUSTED);
    }
    let id = match wanted {
        Wanted::This(id) => Some(id),
        Wanted::Within(ms) if ms == last.ms => last.seq.checked_add(1).map(|seq| StreamId { ms, seq }),
        Wanted::Within(ms) => Some(StreamId { ms, seq: 0 }),
        Wanted::Any if now as u64 > last.ms => Some(StreamId { ms: now as u64, seq: 0 }),
        Wanted::Any => last.next(),
    };
    id.filter(|id| *id > last).ok_or(SMALL)
}

fn xadd(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let options = Options::parse(args, true)?;
    let id_at = options.end;
    let wanted = if id_at < args.len() { ids::wanted(args.at(id_at))? } else { Wanted::Any };
    if options.mark_at.is_some() && wanted != Wanted::Any && cx.origin != Origin::Replication {
        return Err(CommandError::text("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"));
    }
    options.check(cx.origin)?;
    let pairs = args.from(id_at + 1);
    if pairs.len() < 2 || !pairs.len().is_multiple_of(2) {
        return Err(CommandError::Arity("xadd".to_owned()));
    }
    if wanted == Wanted::This(StreamId::MIN) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let origin = cx.origin;
    let now = cx.now.0;
    let marked = options.mark_at.and_then(|place| Mark::parse(args, place.at)).map(|(mark, _)| mark.resolve(pairs));
    // Our primary has decided with its own clock whether the entry is new. Redis also sends its duplicates, without an ID.
    if marked.is_some() && origin == Origin::Replication && wanted == Wanted::Any {
        cx.reply.null();
        return Ok(());
    }
    if let Some(marked) = marked.as_ref().filter(|_| origin != Origin::Replication)
        && let Some(first) = with_stream(cx, key, |stream, _| marked.find_duplicate(stream, now))?.flatten()
    {
        cx.reply.bulk(&first.text());
        return Ok(());
    }
    let change = |stream: &mut Stream, limits: &Limits| -> Outcome<(StreamId, Trimmed)> {
        const LARGE: CommandError = CommandError::text("ERR Elements are too large to be stored");
        let id = choose(wanted, stream.last_id, now)?;
        stream.append(id, pairs, limits).map_err(|_| LARGE)?;
        if let Some(marked) = &marked {
            marked.record(stream, id, limits.stream_idmp, now);
        }
        Ok((id, options.trim(stream, limits, origin)))
    };
    let (id, trimmed) = match with_stream(cx, key, change)? {
        Some(done) => done?,
        None if options.never_made => {
            cx.reply.null();
            return Ok(());
        }
        None => {
            let mut stream = Stream::new();
            let done = change(&mut stream, &cx.settings.limits)?;
            cx.keys.insert_value(cx.db, key, Value::Stream(Box::new(stream)));
            done
        }
    };
    cx.keys.signal(cx.db, key);
    cx.announce(key, 1, Class::STREAM, "xadd");
    if trimmed.count > 0 {
        cx.notify(Class::STREAM, "xtrim", key);
    }
    let id = id.text();
    let is_decided = matches!(wanted, Wanted::This(_));
    if !is_decided || options.needs_rewriting() {
        options.propagate(cx, args, Some((id_at, &id)), &trimmed);
    }
    cx.reply.bulk(&id);
    Ok(())
}

fn xtrim(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let key = args.at(1);
    let options = Options::parse(args, false)?;
    options.check(cx.origin)?;
    if options.keep.is_none() {
        return Err(CommandError::text("ERR syntax error, XTRIM must be called with either MAXLEN or MINID"));
    }
    let origin = cx.origin;
    let trimmed = with_stream(cx, key, |stream, limits| options.trim(stream, limits, origin))?.unwrap_or_default();
    if trimmed.count > 0 {
        cx.announce(key, trimmed.count as usize, Class::STREAM, "xtrim");
        if options.needs_rewriting() {
            options.propagate(cx, args, None, &trimmed);
        }
    }
    cx.reply.int(trimmed.count as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::Bench;

    #[test]
    fn entries_are_added_with_ids_that_rise() {
        let mut bench = Bench::new();
        bench.check("XADD s * a 1 b 2", "1000000-0").propagates("XADD s 1000000-0 a 1 b 2").notifies("xadd s");
        bench.check("XADD s * a 1", "1000000-1").propagates("XADD s 1000000-1 a 1");
        bench.check("XADD s 2000000-* c d", "2000000-0").propagates("XADD s 2000000-0 c d");
        bench.check("XADD s 2000000-* c d", "2000000-1").check("XADD s 3000000-7 e f", "3000000-7");
        bench.propagates("XADD s 3000000-7 e f").check("XADD s * g h", "3000000-8");
        bench.script(
            "XADD s 3000000-8 a b => ERR The ID specified in XADD is equal or smaller than the target stream top item
             XADD s 5-* a b => ERR The ID specified in XADD is equal or smaller than the target stream top item
             XADD s 0-0 a b => ERR The ID specified in XADD must be greater than 0-0
             XADD s x a b => ERR Invalid stream ID specified as stream command argument
             XADD s 1-1-1 a b => ERR Invalid stream ID specified as stream command argument
             XADD s * a b c => ERR wrong number of arguments for 'xadd' command
             XADD s MAXLEN 1 LIMIT => ERR Invalid stream ID specified as stream command argument
             XADD none NOMKSTREAM * a b => nil
             EXISTS none => 0
             XADD s 18446744073709551615-18446744073709551615 a b => 18446744073709551615-18446744073709551615
             XADD s * a b => ERR The stream has exhausted the last possible ID, unable to add more items
             XADD z 0-* a b => 0-1
             XLEN s => 7
             SET str v => OK
             XADD str * a b => WRONGTYPE Operation against a key holding the wrong kind of value",
        );
    }

    #[test]
    fn streams_are_trimmed_exactly_or_by_nodes_and_replicas_told_exactly() {
        let mut bench = Bench::new();
        bench.settings.limits.stream_node_max_entries = 10;
        for number in 1..=35 {
            bench.run(&format!("XADD s {number} f v"));
        }
        bench.check("XADD s MAXLEN ~ 22 LIMIT 30 36 f v", "36-0").notifies("xadd s; xtrim s");
        bench.propagates("XADD s MAXLEN = 26 LIMIT 30 36-0 f v");
        bench.check("XTRIM s MINID ~ 25", "10").propagates("XTRIM s MINID = 21-0").notifies("xtrim s");
        bench.check("XTRIM s MINID ~ 25", "0").propagates("").notifies("");
        bench.check("XTRIM s MAXLEN = 10", "6").propagates("XTRIM s MAXLEN = 10");
        bench.check("XADD s MAXLEN 3 * f v", "1000000-0").propagates("XADD s MAXLEN 3 1000000-0 f v");
        bench.check("XRANGE s - +", "[[35-0 [f v]] [36-0 [f v]] [1000000-0 [f v]]]");
        bench.check("XTRIM s MAXLEN ~ 0", "3").propagates("XTRIM s MAXLEN = 0").check("EXISTS s", "1");
        bench.script(
            "XTRIM s MAXLEN 0 => 0
             XTRIM none MAXLEN 0 => 0
             XTRIM s MAXLEN -1 => ERR The MAXLEN argument must be >= 0.
             XTRIM s MAXLEN x => ERR value is not an integer or out of range
             XTRIM s MAXLEN 1 MINID 1 => ERR syntax error, MAXLEN and MINID options at the same time are not compatible
             XTRIM s MAXLEN 1 LIMIT 1 => ERR syntax error, LIMIT cannot be used without the special ~ option
             XTRIM s MAXLEN ~ 1 LIMIT -1 => ERR The LIMIT argument must be >= 0.
             XTRIM s LIMIT 1 => ERR syntax error, LIMIT cannot be used without specifying a trimming strategy
             XTRIM s MAXLEN 1 NOMKSTREAM => ERR syntax error
             XTRIM s MINID x => ERR Invalid stream ID specified as stream command argument
             XADD s LIMIT 1 x a b => ERR Invalid stream ID specified as stream command argument
             XADD s LIMIT 1 1-2 a b => ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
        );
    }

    #[test]
    fn trimming_may_depend_on_the_groups() {
        let mut bench = Bench::new();
        for number in 1..=5 {
            bench.run(&format!("XADD s {number}-0 f v"));
        }
        bench.check("XGROUP CREATE s g 0", "OK").run("XREADGROUP GROUP g c COUNT 4 STREAMS s >");
        bench.check("XACK s g 2-0 4-0", "2");
        // Entry 5-0 is still to be delivered.
        bench.check("XTRIM s MAXLEN ~ 0 LIMIT 1 ACKED", "1").notifies("xtrim s");
        bench.propagates("XDEL s 2-0; XSETID s 5-0 MAXDELETEDID 0-0");
        bench.check("XADD s ACKED MAXLEN 0 * f v", "1000000-0").notifies("xadd s; xtrim s");
        bench.propagates("XADD s 1000000-0 f v; XDEL s 4-0; XSETID s 1000000-0 MAXDELETEDID 0-0").check("XLEN s", "4");
        assert!(bench.run("XINFO GROUPS s").ends_with("entries-read 4 lag 2]]"));
        bench.check("XTRIM s ACKED MAXLEN 0", "0").propagates("");
        bench.check("XTRIM s DELREF MINID 3", "1");
        bench.propagates("XACK s g 1-0; XDEL s 1-0; XSETID s 1000000-0 MAXDELETEDID 0-0");
        bench.check("XADD s NOMKSTREAM DELREF 1000000-1 f v", "1000000-1");
        bench.propagates("XADD s NOMKSTREAM 1000000-1 f v");
        bench.check("XTRIM s MAXLEN 3 KEEPREF", "1").propagates("XTRIM s MAXLEN 3");
        bench.check("XPENDING s g", "[1 3-0 3-0 [[c 1]]]");
        bench.script(
            "XTRIM s ACKED MAXLEN 0 DELREF => ERR syntax error
             XADD s ACKED ACKED 1000000-2 f v => ERR Invalid stream ID specified as stream command argument",
        );
    }
}
