//! SORT and SORT_RO: sort the elements of a list, set or sorted set. GET returns values of other keys in their place.
//!
//! The elements are parts of the keys that BY and GET patterns lead to, so a request can't declare these keys. A
//! request with such patterns runs while every other thread is quiet (`Spec::reaches`). Any other request runs as
//! usual.
//!
//! Elements of equal weight are sorted by their text, so that STORE has the same result on every server.

use std::cmp::Ordering;
use std::ops::Range;

use quorate_keyspace::Slot;
use quorate_values::list::End;
use quorate_values::listpack::Item;
use quorate_values::{List, Value, ValueRef, parse_double_bound};
use smallvec::SmallVec;

use super::GENERIC;
use crate::Arity::AtLeast;
use crate::spec::Indices;
use crate::{Access, Args, Class, CommandError, Exec, Flags, Keys, Origin, Outcome, Spec};

const SORTED: Spec = Spec {
    reaches: Some(reaches),
    categories: &["list", "set", "sortedset"],
    complexity: "O(N+M*log(M)) for N elements and M returned",
    ..GENERIC
};

/// SORT key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA] [STORE destination]
pub(crate) static SORT: Spec = Spec::of(SORTED, "sort", AtLeast(2), |cx, args| sort(cx, args, true))
    .on_keys(
        Flags::GROWING.and(Flags::RETURNS_VALUES).and(Flags::DANGEROUS),
        &[
            (Keys::At(1), Access::READ),
            (Keys::Parsed(|_, _| {}), Access::READ),
            (Keys::Parsed(destination), Access::OVERWRITE),
        ],
    )
    .summary("Sorts the elements of a list, set or sorted set, and returns or stores them.")
    .arguments(
        "key=key#0 by-pattern\"pattern\"=pattern#1`BY`? limit`LIMIT`?{ offset=integer count=integer } \
             get-pattern\"pattern\"=pattern#1`GET`?*+ order?( asc=token`ASC` | desc=token`DESC` ) \
             sorting=token`ALPHA`? destination=key#2`STORE`?",
    );

/// SORT_RO key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA]
pub(crate) static SORT_RO: Spec = Spec::of(SORTED, "sort_ro", AtLeast(2), |cx, args| sort(cx, args, false))
    .on_keys(
        Flags::READONLY.and(Flags::DANGEROUS),
        &[(Keys::At(1), Access::READ), (Keys::Parsed(|_, _| {}), Access::READ)],
    )
    .since("7.0.0")
    .summary("Sorts the elements of a list, set or sorted set, and returns them.")
    .arguments(
        "key=key#0 by-pattern\"pattern\"=pattern#1`BY`? limit`LIMIT`?{ offset=integer count=integer } \
             get-pattern\"pattern\"=pattern#1`GET`?*+ order?( asc=token`ASC` | desc=token`DESC` ) \
             sorting=token`ALPHA`?",
    );

/// The slot of all keys that match `pattern`, if they share one: the pattern has no wildcard, or a hash tag before it.
pub fn slot_of_pattern(pattern: &[u8]) -> Option<Slot> {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    let literal = &pattern[..end];
    let has_tag = || {
        let inside = &literal[literal.iter().position(|&byte| byte == b'{')? + 1..];
        inside.iter().position(|&byte| byte == b'}').filter(|&len| len > 0)
    };
    (end == pattern.len() || has_tag().is_some()).then(|| Slot::of(literal))
}

/// The pattern of BY or GET.
#[derive(Clone, Copy, Default)]
enum Pattern<'a> {
    /// `#`: the element itself.
    #[default]
    Element,
    /// The string at a key, or the value of a hash field there. The key is `before`, the element and `behind`.
    Key { before: &'a [u8], behind: &'a [u8], field: Option<&'a [u8]> },
    /// A pattern without `*`, which leads to no value.
    Nothing,
}

impl<'a> Pattern<'a> {
    fn parse(text: &'a [u8]) -> Pattern<'a> {
        if text == b"#" {
            return Pattern::Element;
        }
        let Some(star) = text.iter().position(|&byte| byte == b'*') else { return Pattern::Nothing };
        let before = &text[..star];
        let rest = &text[star + 1..];
        // An arrow at the end of the pattern is a part of the key.
        let arrow = rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len());
        match arrow {
            Some(at) => Pattern::Key { before, behind: &rest[..at], field: Some(&rest[at + 2..]) },
            None => Pattern::Key { before, behind: rest, field: None },
        }
    }

    /// Appends the value for `element` to `out`, and returns whether there is one. `key` is a buffer for the key.
    fn look_up(self, cx: &mut Exec<'_, '_>, element: &[u8], key: &mut Vec<u8>, out: &mut Vec<u8>) -> bool {
        let (before, behind, field) = match self {
            Pattern::Element => {
                out.extend_from_slice(element);
                return true;
            }
            Pattern::Nothing => return false,
            Pattern::Key { before, behind, field } => (before, behind, field),
        };
        key.clear();
        for part in [before, element, behind] {
            key.extend_from_slice(part);
        }
        let mut text = itoa::Buffer::new();
        match (cx.keys.read(cx.db, key).map(|entry| entry.value()), field) {
            (Some(ValueRef::Str(value)), None) => out.extend_from_slice(value.text(&mut text)),
            (Some(ValueRef::Hash(hash)), Some(field)) => {
                let Some(value) = hash.get(field) else {
                    cx.keys.settle_fields(cx.db, key, std::iter::once(field));
                    return false;
                };
                out.extend_from_slice(value.text(&mut text));
            }
            _ => return false,
        }
        true
    }
}

/// The options of SORT.
#[derive(Default)]
struct Query<'a> {
    /// Leads to the weights. With [`Pattern::Nothing`], the elements stay in the order of the collection.
    by: Pattern<'a>,
    alpha: bool,
    descending: bool,
    offset: i64,
    count: i64,
    gets: SmallVec<Pattern<'a>, 4>,
    /// Index of STORE's key among the arguments.
    store_at: Option<usize>,
}

impl<'a> Query<'a> {
    fn parse(args: Args<'a>, may_store: bool) -> Outcome<Query<'a>> {
        let mut query = Query { count: -1, ..Query::default() };
        let mut at = 2;
        while at < args.len() {
            let left = args.len() - at - 1;
            if args.is(at, "ASC") {
                query.descending = false;
            } else if args.is(at, "DESC") {
                query.descending = true;
            } else if args.is(at, "ALPHA") {
                query.alpha = true;
            } else if args.is(at, "LIMIT") && left >= 2 {
                query.offset = args.int(at + 1)?;
                query.count = args.int(at + 2)?;
                at += 2;
            } else if args.is(at, "STORE") && left >= 1 && may_store {
                query.store_at = Some(at + 1);
                at += 1;
            } else if args.is(at, "BY") && left >= 1 {
                query.by = match Pattern::parse(args.at(at + 1)) {
                    Pattern::Element => Pattern::Nothing,
                    pattern => pattern,
                };
                at += 1;
            } else if args.is(at, "GET") && left >= 1 {
                query.gets.push(Pattern::parse(args.at(at + 1)));
                at += 1;
            } else {
                return Err(CommandError::Syntax);
            }
            at += 1;
        }
        Ok(query)
    }

    /// Refuses patterns that may lead out of `slot`. Keys of other cluster nodes would silently count as missing.
    fn check_slots(&self, slot: Slot) -> Outcome {
        let leaves = |pattern: &Pattern<'_>| match pattern {
            Pattern::Key { before, .. } => slot_of_pattern(&[before, &b"*"[..]].concat()) != Some(slot),
            Pattern::Element | Pattern::Nothing => false,
        };
        let option = match &self.by {
            by if leaves(by) => "BY",
            _ if self.gets.iter().any(leaves) => "GET",
            _ => return Ok(()),
        };
        let reason = "when keys formed by the pattern may be in different slots.";
        Err(CommandError::Text(format!("ERR {option} option of SORT denied in Cluster mode {reason}").into()))
    }

    /// The range that LIMIT selects from `len` sorted elements.
    fn window(&self, len: usize) -> Range<usize> {
        let start = usize::try_from(self.offset.max(0)).unwrap_or(usize::MAX).min(len);
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(len - start);
        start..start + count
    }
}

/// Finds STORE's key with the same parser as the command itself.
fn destination(args: Args<'_>, indices: &mut Indices) {
    indices.extend(Query::parse(args, true).ok().and_then(|query| query.store_at));
}

/// Whether the request reads keys that it can't declare.
fn reaches(args: Args<'_>) -> bool {
    let is_key = |pattern: &Pattern<'_>| matches!(pattern, Pattern::Key { .. });
    Query::parse(args, true).is_ok_and(|query| is_key(&query.by) || query.gets.iter().any(is_key))
}

/// The keys to which the patterns of a SORT lead for these elements.
pub fn keys_of_patterns<'e>(args: Args<'_>, elements: impl Iterator<Item = &'e [u8]>) -> Vec<Vec<u8>> {
    let Ok(query) = Query::parse(args, true) else { return Vec::new() };
    let patterns = || std::iter::once(&query.by).chain(&query.gets);
    let key_of = |element: &[u8], pattern: &Pattern<'_>| match *pattern {
        Pattern::Key { before, behind, .. } => Some([before, element, behind].concat()),
        Pattern::Element | Pattern::Nothing => None,
    };
    elements.flat_map(|element| patterns().filter_map(move |pattern| key_of(element, pattern))).collect()
}

/// The elements. `texts` holds the texts of elements and weights, one after the other.
#[derive(Default)]
struct Rows {
    texts: Vec<u8>,
    rows: Vec<Row>,
}

struct Row {
    text: Range<usize>,
    /// The weight if weights are numbers, otherwise 0.
    score: f64,
    /// The weight that a BY pattern leads to, with ALPHA. `None` if the pattern leads to no value.
    weight: Option<Range<usize>>,
}

impl Rows {
    fn add(&mut self, item: Item<'_>) {
        let start = self.texts.len();
        item.write_to(&mut self.texts);
        self.rows.push(Row { text: start..self.texts.len(), score: 0.0, weight: None });
    }

    fn text(&self, row: &Row) -> &[u8] {
        &self.texts[row.text.clone()]
    }

    /// Sets the weight of each row. Fails if a numeric weight is not a number.
    fn weigh(&mut self, cx: &mut Exec<'_, '_>, query: &Query<'_>) -> Outcome {
        const NO_NUMBER: CommandError = CommandError::text("ERR One or more scores can't be converted into double");
        let mut key = Vec::new();
        let mut found = Vec::new();
        for index in 0..self.rows.len() {
            let text = self.rows[index].text.clone();
            let weight = match query.by {
                Pattern::Nothing | Pattern::Element if query.alpha => continue,
                Pattern::Nothing | Pattern::Element => &self.texts[text],
                pattern @ Pattern::Key { .. } => {
                    found.clear();
                    if !pattern.look_up(cx, &self.texts[text], &mut key, &mut found) {
                        continue;
                    }
                    &found
                }
            };
            if query.alpha {
                let start = self.texts.len();
                self.texts.extend_from_slice(&found);
                self.rows[index].weight = Some(start..self.texts.len());
            } else {
                self.rows[index].score = parse_score(weight).ok_or(NO_NUMBER)?;
            }
        }
        Ok(())
    }

    /// Sorts the rows up to the end of `window`, and removes the others.
    fn order(&mut self, query: &Query<'_>, window: &Range<usize>) {
        let texts = &self.texts;
        let weight = |row: &Row| row.weight.clone().map(|weight| &texts[weight]);
        let by_text = |left: &Row, right: &Row| texts[left.text.clone()].cmp(&texts[right.text.clone()]);
        let rows = &mut self.rows;
        let first = window.end;
        match (query.alpha, query.by) {
            (false, _) => keep_first(rows, first, query, |left, right| {
                if left.score == right.score { by_text(left, right) } else { left.score.total_cmp(&right.score) }
            }),
            (true, Pattern::Key { .. }) => keep_first(rows, first, query, |left, right| {
                weight(left).cmp(&weight(right)).then_with(|| by_text(left, right))
            }),
            (true, _) => keep_first(rows, first, query, by_text),
        }
    }
}

/// Keeps the first `count` rows in the query's direction, sorted. Each comparison gets a sort of its own, which inlines it.
fn keep_first(rows: &mut Vec<Row>, count: usize, query: &Query<'_>, ascending: impl Fn(&Row, &Row) -> Ordering) {
    if query.descending && count < rows.len() {
        let others = rows.len() - count;
        rows.select_nth_unstable_by(others - 1, &ascending);
        rows.drain(..others);
    } else if count < rows.len() {
        rows.select_nth_unstable_by(count, &ascending);
        rows.truncate(count);
    }
    rows.sort_unstable_by(ascending);
    if query.descending {
        rows.reverse();
    }
}

/// Parses a weight. A zero byte ends the text, as in Redis.
fn parse_score(text: &[u8]) -> Option<f64> {
    parse_double_bound(text.split(|&byte| byte == 0).next().unwrap_or_default())
}

fn sort(cx: &mut Exec<'_, '_>, args: Args<'_>, may_store: bool) -> Outcome {
    let mut query = Query::parse(args, may_store)?;
    if cx.settings.is_cluster_node && cx.origin != Origin::Replication {
        query.check_slots(Slot::of(args.at(1)))?;
    }
    let (rows, window) = gather(cx, args.at(1), &mut query)?;
    let picked = &rows.rows[window];
    match query.store_at {
        Some(at) => store(cx, args.at(at), &rows, picked, &query.gets),
        None => answer(cx, &rows, picked, &query.gets),
    }
    Ok(())
}

/// The sorted elements, and the range of them that LIMIT selects.
fn gather(cx: &mut Exec<'_, '_>, key: &[u8], query: &mut Query<'_>) -> Outcome<(Rows, Range<usize>)> {
    let mut rows = Rows::default();
    let stays = matches!(query.by, Pattern::Nothing);
    match cx.keys.read(cx.db, key).map(|entry| entry.value()) {
        None => {}
        Some(ValueRef::List(list)) if stays => {
            let window = query.window(list.len());
            let skip = window.start;
            let count = window.len();
            if query.descending {
                for item in list.iter_rev().skip(skip).take(count) {
                    rows.add(item);
                }
            } else {
                for item in list.iter_from(skip).take(count) {
                    rows.add(item);
                }
            }
            return Ok((rows, 0..count));
        }
        Some(ValueRef::ZSet(zset)) if stays => {
            let window = query.window(zset.len());
            let count = window.len();
            let members = if query.descending {
                zset.range_rev(zset.len() - window.end..zset.len() - window.start)
            } else {
                zset.range(window)
            };
            for (item, _) in members {
                rows.add(item);
            }
            return Ok((rows, 0..count));
        }
        Some(ValueRef::List(list)) => {
            for item in list.iter() {
                rows.add(item);
            }
        }
        Some(ValueRef::ZSet(zset)) => {
            for (item, _) in zset.iter() {
                rows.add(item);
            }
        }
        Some(ValueRef::Set(set)) => {
            for item in set.iter() {
                rows.add(item);
            }
            if stays && (query.store_at.is_some() || cx.origin == Origin::Script) {
                // The order of a set differs between servers. The result of STORE or of a script must not.
                query.by = Pattern::Element;
                query.alpha = true;
            }
        }
        Some(_) => return Err(CommandError::WrongType),
    }
    let window = query.window(rows.rows.len());
    if !matches!(query.by, Pattern::Nothing) {
        rows.weigh(cx, query)?;
        rows.order(query, &window);
    }
    Ok((rows, window))
}

fn answer(cx: &mut Exec<'_, '_>, rows: &Rows, picked: &[Row], gets: &[Pattern<'_>]) {
    cx.reply.array(picked.len() * gets.len().max(1));
    let mut key = Vec::new();
    let mut found = Vec::new();
    for row in picked {
        let text = rows.text(row);
        if gets.is_empty() {
            cx.reply.bulk(text);
        }
        for get in gets {
            found.clear();
            let is_found = get.look_up(cx, text, &mut key, &mut found);
            cx.reply.bulk_or_null(is_found.then_some(&found));
        }
    }
}

fn store(cx: &mut Exec<'_, '_>, destination: &[u8], rows: &Rows, picked: &[Row], gets: &[Pattern<'_>]) {
    let limits = cx.settings.limits;
    let mut list = List::new();
    let mut key = Vec::new();
    let mut found = Vec::new();
    for row in picked {
        let text = rows.text(row);
        if gets.is_empty() {
            list.push(End::Back, text, &limits);
        }
        for get in gets {
            found.clear();
            // An element without a value is stored as an empty text.
            get.look_up(cx, text, &mut key, &mut found);
            list.push(End::Back, &found, &limits);
        }
    }
    let len = list.len();
    if len > 0 {
        cx.store(destination, Value::List(Box::new(list)), len, Class::LIST, "sortstore");
    } else if cx.keys.remove(cx.db, destination).is_some() {
        cx.changed(1);
        cx.notify(Class::GENERIC, "del", destination);
    }
    cx.reply.count(len);
}

#[cfg(test)]
mod tests {
    use super::reaches;
    use crate::Args;
    use crate::testing::Bench;

    #[test]
    fn elements_are_ordered_by_number_or_by_text() {
        Bench::new().script(
            "RPUSH l 10 9 -1 2.5 => 4
             SORT l => [-1 2.5 9 10]
             SORT l DESC => [10 9 2.5 -1]
             SORT l ALPHA => [-1 10 2.5 9]
             SORT l ALPHA DESC LIMIT 1 2 => [2.5 10]
             SORT l LIMIT 1 2 => [2.5 9]
             SORT l LIMIT -5 2 => [-1 2.5]
             SORT l LIMIT 2 -1 => [9 10]
             SORT l LIMIT 9 9 => []
             SORT l LIMIT 1 0 => []
             SORT_RO l DESC LIMIT 0 1 => [10]
             SORT none => []
             SADD s 3 1 2 => 3
             SORT s => [1 2 3]
             RPUSH words b a => 2
             SORT words => ERR One or more scores can't be converted into double
             SORT words ALPHA => [a b]
             SORT l BY nosort => [10 9 -1 2.5]
             SORT l BY nosort DESC => [2.5 -1 9 10]
             SORT l BY nosort LIMIT 1 2 => [9 -1]
             SORT l BY nosort DESC LIMIT 1 2 => [-1 9]
             RPUSH odd \"\" 1e400 1 -inf => 4
             SORT odd DESC LIMIT 0 3 => [1e400 1 ]
             SORT odd LIMIT 0 1 => [-inf]
             RPUSH blank \" 5\" => 1
             SORT blank => ERR One or more scores can't be converted into double
             RPUSH hexadecimal 0x10 => 1
             SORT hexadecimal => ERR One or more scores can't be converted into double
             SET text v => OK
             SORT text => WRONGTYPE Operation against a key holding the wrong kind of value
             SORT l LIMIT 1 => ERR syntax error
             SORT l LIMIT 1 x => ERR value is not an integer or out of range
             SORT l BY => ERR syntax error
             SORT l UP => ERR syntax error
             SORT_RO l STORE d => ERR syntax error",
        );
    }

    #[test]
    fn a_zero_byte_ends_a_number() {
        let mut bench = Bench::new();
        bench.reply(&[b"RPUSH", b"l", b"2\0x", b"1", b"\0"]);
        bench.check("SORT l LIMIT 1 1", "[1]");
    }

    #[test]
    fn patterns_lead_to_strings_and_to_fields() {
        Bench::new().script(
            "RPUSH l a b c => 3
             MSET w_a 3 w_b 1 w_c 2 => OK
             HSET h_a w 1 n A => 2
             HSET h_b w 2 n B => 2
             SORT l BY w_* => [b c a]
             SORT l BY w_* DESC => [a c b]
             SORT l BY h_*->w ALPHA => [c a b]
             SORT l BY h_*->w GET # GET h_*->n => [c nil a A b B]
             SORT l BY nosort GET w_* GET fixed GET none_* => [3 nil nil 1 nil nil 2 nil nil]
             SET w_b x => OK
             SORT l BY w_* => ERR One or more scores can't be converted into double
             SORT l BY w_* ALPHA => [c a b]
             SET k_a-> arrow => OK
             SORT l BY nosort GET k_*-> LIMIT 0 1 => [arrow]
             SORT l BY nosort GET h_* LIMIT 0 1 => [nil]
             SORT l BY nosort GET w_*->f LIMIT 0 1 => [nil]",
        );
    }

    #[test]
    fn the_result_is_stored_as_a_list() {
        let mut bench = Bench::new();
        bench.check("RPUSH l 3 1 2", "3").check("SET d v EX 100", "OK");
        bench.check("SORT l STORE d", "3").propagates("SORT l STORE d").notifies("sortstore d");
        bench.check("LRANGE d 0 -1", "[1 2 3]").check("TTL d", "-1");
        bench.check("SORT none STORE d", "0").propagates("SORT none STORE d").notifies("del d").check("EXISTS d", "0");
        bench.check("SORT none STORE d", "0").propagates("").notifies("");
        bench.check("SET w_1 x", "OK").check("SORT l BY nosort GET w_* STORE d", "3");
        bench.check("LRANGE d 0 -1", "[ x ]").check("SADD s b c a", "3").check("SORT s BY nosort STORE d", "3");
        bench.check("LRANGE d 0 -1", "[a b c]").check("SORT l STORE store DESC", "3").check("LLEN store", "3");
        bench.check("SORT l STORE other STORE l", "3").check("LRANGE l 0 -1", "[1 2 3]").check("EXISTS other", "0");
    }

    #[test]
    fn only_what_looks_at_other_keys_runs_alone() {
        let ask = |line: &str| reaches(Args::new(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
        assert!(ask("SORT k BY w_*"));
        assert!(ask("SORT k GET # GET h_*->f"));
        for line in ["SORT k", "SORT k BY nosort", "SORT k GET # STORE d", "SORT k GET fixed", "SORT k BY w_* UP"] {
            assert!(!ask(line), "{line}");
        }
    }
}
