//! Takes back runs of random write commands, and compares the keys with their earlier state.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use quorate_formats::dump;
use quorate_formats::rdb::WriteOptions;
use quorate_keyspace::{Db, KeyView, WatchFlag};
use quorate_stdx::{Rng, seeds};
use quorate_values::ValueRef;

use crate::testing::Bench;
use crate::{Flags, Origin, Run, TABLE};

const KEYS: [&str; 11] = ["raw", "list", "list2", "hash", "set", "set2", "zset", "zset2", "stream", "text", "absent"];

/// Requests with an inverse. `N` stands for a number, and `A|B` for one of these words.
const INVERTED: &str = "lpush list N N; rpush list N; lpushx list N; rpushx list N; lpop list; lpop list N; rpop list N; \
    blpop list 1; brpop list N; lmpop 1 list left|right count N; blmpop 1 1 list left|right; ltrim list N N; lrem list N N; \
    lmove list list2 left|right left|right; blmove list2 list left|right left|right 1; rpoplpush list list2; \
    brpoplpush list list2 1; hset hash N N N N; hmset hash N N; hsetnx hash N N; hincrby hash N N; hincrbyfloat hash N 0.5; \
    hdel hash N N; sadd set N N; srem set N N; zadd zset N N N N; zadd zset gt|nx|incr N N; zincrby zset N N; zrem zset N N; \
    zpopmin zset N; zpopmax zset N; bzpopmin zset 1; bzpopmax zset 1; zmpop 1 zset min|max count N; bzmpop 1 1 zset min|max; \
    zremrangebyrank zset N N; zremrangebyscore zset N N; zremrangebylex zset2 [1|(2 [3|(5; xadd stream * f N; \
    xadd stream maxlen =|~ N * f N; xadd stream minid =|~ N * f N; xtrim stream maxlen|minid =|~ N; \
    xreadgroup group g N count N streams stream >|0; xack stream g N; xclaim stream g N 0 N; xautoclaim stream g N 0 N; \
    expire list|hash|text 100; pexpire set|stream 100; expireat zset 99999; pexpireat list 99999999; persist set|list; \
    append raw N; setrange raw N N; setbit raw N 0|1";

/// Requests that are undone by a copy.
const COPIED: &str = "lset list N N; linsert list before N N; lmove list list left right; blpop absent list 1; \
    spop set N; smove set set2 N; del list|hash|stream; unlink zset; expire list -1; rename list|set zset|absent; \
    copy list hash replace; set list|text|absent N; hexpire hash N fields 1 N; xdel stream N; xsetid stream 9999999; \
    xadd stream delref maxlen N * f N; xadd stream idmp p N * f N; xgroup destroy stream g; sinterstore set set set2; \
    zunionstore zset 2 zset zset2; sort list store list2; incr text; append text N; hgetdel hash fields 1 N; move list 1";

fn filled() -> Bench {
    let mut bench = Bench::new();
    let limits = &mut bench.settings.limits;
    limits.list_max_listpack_size = 4;
    limits.stream_node_max_entries = 4;
    bench.origin = Origin::Script;
    // A long element turns a compact encoding into the other one.
    let long = "x".repeat(100);
    for first in ["hset hash L 1", "sadd set L", "sadd set2 L", "zadd zset 0 L", "zadd zset2 0 L", "set text 1"] {
        bench.run(&first.replace('L', &long));
    }
    for n in 1..25 {
        let adds = "rpush list M; rpush list2 N; hset hash N N; sadd set N; sadd set2 M; zadd zset M N; zadd zset2 0 N";
        for add in adds.split("; ").chain(["xadd stream N f v"]) {
            bench.run(&add.replace('N', &n.to_string()).replace('M', &(n % 7).to_string()));
        }
    }
    for line in [
        "xgroup create stream g 0",
        "xreadgroup group g 1 count 9 streams stream >",
        "expire set 50",
        "setrange raw 9 x",
    ] {
        bench.run(line);
    }
    bench
}

fn fill_in(template: &str, rng: &mut Rng) -> String {
    let word = |word: &str| match word {
        "N" => (rng.below(34) as i64 - 4).to_string(),
        _ => word.split('|').nth(rng.below(word.split('|').count() as u64) as usize).unwrap().to_owned(),
    };
    template.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

/// Any write command, with arguments that are often wrong.
fn any_write(rng: &mut Rng) -> String {
    let writes = TABLE.iter().filter(|spec| spec.flags.has(Flags::WRITE) && matches!(spec.run, Run::Data(_)));
    let spec = writes.clone().nth(rng.below(writes.count() as u64) as usize).unwrap();
    let count = (0..).map(|_| 2 + rng.below(12) as usize).find(|count| spec.arity.accepts(*count)).unwrap();
    let rest = (2..count).map(|_| if rng.below(3) == 0 { " list|set|zset|left|fields|1" } else { " N" });
    fill_in(&format!("{} {}{}", spec.name, KEYS.join("|"), rest.collect::<String>()), rng)
}

/// All keys with their values, in a form that doesn't depend on the layout in memory.
fn state(view: &mut KeyView<'_>) -> BTreeSet<String> {
    let mut state = BTreeSet::new();
    for db in (0..16).map(Db) {
        view.scan_raw(db, 0, usize::MAX, |entry| {
            let value = match entry.value() {
                ValueRef::List(list) => format!("{:?}", Vec::from_iter(list.iter().map(|item| item.to_vec()))),
                ValueRef::Set(set) => format!("{:?}", BTreeSet::from_iter(set.iter().map(|item| item.to_vec()))),
                ValueRef::ZSet(zset) => format!("{:?}", Vec::from_iter(zset.iter().map(|(m, s)| (m.to_vec(), s)))),
                ValueRef::Hash(hash) => {
                    let fields = hash.iter_all().map(|(f, v)| (f.to_vec(), v.to_vec(), hash.expiry(&f.to_vec())));
                    format!("{:?}", BTreeSet::from_iter(fields))
                }
                value => {
                    let mut payload = Vec::new();
                    dump::encode(&mut payload, value, &WriteOptions::default());
                    format!("{payload:?}")
                }
            };
            state.insert(format!("{db:?} {} {:?} {value}", entry.key().escape_ascii(), entry.expiry()));
        });
        state.insert(format!("{db:?} {} {}", view.space().len(db), view.space().volatile(db)));
    }
    state
}

#[test]
fn any_run_of_write_commands_is_taken_back_and_raises_no_watch_flag() {
    let templates: Vec<&str> = INVERTED.split("; ").chain(COPIED.split("; ")).collect();
    let mut bench = filled();
    let flag = WatchFlag::default();
    let mut changes = 0;
    bench.with_view(|view, _| {
        for key in &KEYS {
            view.watch(Db(0), key.as_bytes(), &flag);
        }
    });
    let before = bench.with_view(|view, _| state(view));
    let seeds = seeds(1000);
    for seed in seeds.clone() {
        let mut rng = Rng::new(seed);
        let mut line = |_| match rng.below(4) {
            0 => any_write(&mut rng),
            _ => fill_in(templates[rng.below(templates.len() as u64) as usize], &mut rng),
        };
        let lines: Vec<String> = (0..12).map(&mut line).collect();
        bench.with_view(|view, run| {
            view.keep_undo();
            changes += usize::from(lines.iter().map(|line| run(view, line)).sum::<usize>() > 0);
            view.take_back();
            assert_eq!(state(view), before, "seed {seed}: {lines:?}");
        });
        assert!(!flag.load(Ordering::Relaxed), "seed {seed}: {lines:?}");
    }
    assert!(changes * 2 > seeds.count(), "only {changes} runs have changed anything");
    bench.with_view(|view, run| {
        view.keep_undo();
        run(view, "lpop list");
        view.keep_changes();
    });
    assert!(flag.load(Ordering::Relaxed), "a change that stays raises the flag");
}

#[test]
fn the_commands_of_queues_need_no_copy() {
    let mut bench = filled();
    for template in INVERTED.split("; ") {
        let line = fill_in(&template.replace("ltrim list N N", "ltrim list N 9").replace('N', "2"), &mut Rng::new(1));
        bench.with_view(|view, run| {
            view.keep_undo();
            run(view, &line);
            assert_eq!(view.undo_weight(Db(0), std::iter::empty()), 0, "{line}");
            view.take_back();
        });
    }
}
