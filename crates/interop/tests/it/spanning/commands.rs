//! Commands, transactions and scripts over shards give the replies of one server.

use quorate_interop::{Server, await_that};
use quorate_stdx::Rng;

use super::{Shards, eval, say};

/// `L`, `S`, `Z`, `X` and `K` stand for a list, a set, a sorted set, a stream and any key; `N` for a number.
const COMMANDS: &str = "mget K K K; mset s{a} N s{b} N s{c} N; msetnx n{a} N n{c} N; del n{a} n{c} s{b}; exists K K K; \
    touch K K; lmove L L left right; rpoplpush L L; rpoplpush L K; lmove L L up down; lmpop 2 L L left count N; rpush L N; \
    lpop L; lrem L 1 N; lrange L 0 3; llen K; smove S S N; smove K S N; sadd S N; srem S N; sintercard 2 S S; scard S; \
    sinterstore n{a} S S; zmpop 2 Z Z min; zadd Z N N; zpopmax Z; zunionstore n{c} 2 Z Z; zrange Z 0 2 withscores; \
    zrangestore n{a} Z 0 N; xadd X maxlen 400 1-* f N; xread count 1 streams X X 1-N 1-N; xlen X; rename s{a} s{c}; \
    xreadgroup group g c count 1 streams X X > >; xreadgroup group g c count 1 streams X K > >; copy L n{c} replace; \
    bitop or s{a} s{b} s{c}; pfmerge p{a} p{b}; pfadd p{b} N; incr s{b}; append s{c} N; expire s{a} 1000; persist s{c}; \
    sort L limit 0 2 store n{a}; lcs s{a} s{b}; type K; hincrby h{c} N 1; hget h{c} N; dbsize; \
    sort L by s* get h*->N get # limit 0 3; sort S by nosort get s* limit 0 2 store n{c}";

fn draw(rng: &mut Rng) -> String {
    let templates: Vec<&str> = COMMANDS.split("; ").collect();
    let template = templates[rng.below(templates.len() as u64) as usize];
    let mut pick = |words: &str| words.as_bytes()[rng.below(words.len() as u64) as usize] as char;
    let word = |word: &str| match word {
        "K" => format!("{}{{{}}}", pick("LSZXsn"), pick("abc")),
        "L" | "S" | "Z" | "X" => format!("{word}{{{}}}", pick("abc")),
        _ => word.replace('N', &pick("123456").to_string()),
    };
    template.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

/// Keys with the tags `{a}` and `{b}` are too large to be copied.
fn filling() -> String {
    let mut lines = Vec::new();
    for (tag, count) in [("a", 600), ("b", 600), ("c", 3)] {
        let each = |form: &str| (1..=count).map(|n| form.replace('N', &n.to_string())).collect::<String>();
        lines.push(format!(
            "rpush L{{{tag}}}{}; sadd S{{{tag}}}{}; zadd Z{{{tag}}}{}",
            each(" N"),
            each(" N"),
            each(" N N")
        ));
        lines.push(format!("{}xgroup create X{{{tag}}} g 0", each(&format!("xadd X{{{tag}}} 1-N f v; "))));
    }
    lines.join("; ")
}

#[test]
fn random_commands_transactions_and_scripts_agree_with_one_server() {
    const SCRIPT: &str = "local all = {} for _, line in ipairs(ARGV) do local words = {} \
        for word in line:gmatch('[^,]+') do words[#words + 1] = word end all[#all + 1] = redis.pcall(unpack(words)) end return all";
    let (shards, single) = (Shards::form(3, ""), Server::start(&[]));
    let (mut ours, mut theirs, mut rng) = (shards.client(0), single.connect(), Rng::new(41));
    assert_eq!(say(&mut ours, &filling()), say(&mut theirs, &filling()));
    for round in 0..450 {
        if round == 300 {
            assert_eq!(say(&mut ours, "hello 3; ping"), say(&mut theirs, "hello 3; ping"));
        }
        let lines = Vec::from_iter((0..[1, 4, 4][round % 3]).map(|_| draw(&mut rng)));
        let [got, expected] = [&mut ours, &mut theirs].map(|client| match round % 3 {
            0 => say(client, &lines[0]),
            1 => say(client, &format!("multi; {}; exec", lines.join("; "))),
            _ => eval(
                client,
                SCRIPT,
                &format!("0 {}", Vec::from_iter(lines.iter().map(|line| line.replace(' ', ","))).join(" ")),
            ),
        });
        assert_eq!(got, expected, "round {round}: {lines:?}");
    }
    for read in ["lrange L? 0 -1", "sort S?", "zrange Z? 0 -1 withscores", "xrange X? - +", "xpending X? g", "get s?"] {
        for line in ["{a}", "{b}", "{c}"].map(|tag| read.replace('?', tag)) {
            assert_eq!(say(&mut ours, &line), say(&mut theirs, &line), "{line}");
        }
    }
    assert!(shards.sum("txn_tried_commands") > 100 && shards.sum("txn_committed") > 300);
}

#[test]
fn a_pop_that_lacks_arguments_gets_the_error_of_one_server_and_scripts_see_no_cluster() {
    let (shards, single) = (Shards::form(3, ""), Server::start(&[]));
    for line in ["blmpop 0 2 k{a} k{b}", "zmpop 2 k{a} k{b}", "multi; cluster info; mget k{a} k{b}; exec"] {
        assert_eq!(say(&mut shards.client(0), line), say(&mut single.connect(), line), "{line}");
    }
    assert!(
        eval(&mut shards.client(0), "return redis.pcall('cluster', 'myid')", "0").contains("cluster support disabled")
    );
}

#[test]
fn a_deep_queue_stays_with_its_owner() {
    const STEP: &str = "local id = redis.call('rpoplpush', KEYS[1], KEYS[2]) redis.call('hset', 'job:' .. id, 'state', 'active') \
        redis.call('xadd', KEYS[3], 'maxlen', '~', 5000, '*', 'id', id) return id";
    let shards = Shards::form(3, "");
    let mut client = shards.client(1);
    let fill = "for n = 1, 5000 do redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2)) end";
    for rest in ["1 wait{a} lpush 7", "1 active{b} lpush 7", "1 events{c} xadd * id 7"] {
        assert_eq!(eval(&mut client, fill, rest), "nil");
    }
    let before = shards.sum("txn_copied_bytes");
    for _ in 0..10 {
        assert_eq!(eval(&mut client, STEP, "3 wait{a} active{b} events{c}"), "7");
    }
    let copied = shards.sum("txn_copied_bytes") - before;
    assert!(copied < 10 * 3000, "{copied} bytes");
    assert_eq!(say(&mut client, "multi; llen wait{a}; llen active{b}; hget job:7 state; exec"), "[4990 5010 active]");
}

#[test]
fn a_request_that_one_shard_refuses_changes_none_and_publishes_nothing() {
    let shards = Shards::form(3, "--cluster-databases 2 --notify-keyspace-events K$");
    let (mut client, mut listener) = (shards.client(0), shards.nodes[0].connect());
    say(&mut listener, "psubscribe *");
    let unsupported = say(&mut client, "multi; set k{a} 1; set k{b} 1; publish news 1; slowlog reset; exec");
    assert!(unsupported.starts_with("ERR SLOWLOG|RESET can't be part of a request on several shards"), "{unsupported}");
    assert_eq!(say(&mut shards.nodes[2].connect(), "config set maxmemory 1"), "OK");
    assert!(say(&mut client, "multi; set k{b} 1; set k{a} 1; publish news 2; exec").starts_with("OOM"));
    assert_eq!(say(&mut client, "mget k{a} k{b}"), "[nil nil]");
    assert_eq!(say(&mut shards.nodes[2].connect(), "config set maxmemory 0"), "OK");
    assert_eq!(say(&mut client, "multi; select 1; set k{b} 1; set k{a} 2; publish news 3; exec"), "[OK OK OK 1]");
    assert_eq!(super::render(&listener.receive().unwrap()), "[pmessage * __keyspace@1__:k{b} set]");
    assert_eq!(super::render(&listener.receive().unwrap()), "[pmessage * news 3]");
    assert_eq!(say(&mut client, "mget k{a} k{b}"), "[2 1]");
    assert_eq!(say(&mut client, "select 0; mget k{a} k{b}"), "[nil nil]");
    // A script keeps its random numbers from run to run, and its user's rules.
    let random =
        "local key = 'r' .. math.random(1000000) redis.call('mset', key, 5, KEYS[1], 6) return redis.call('get', key)";
    assert_eq!(eval(&mut client, random, "2 k{a} k{b}"), "5");
    shards.nodes.iter().for_each(|node| _ = say(&mut node.connect(), "acl setuser few on nopass ~k* +@all"));
    let denied = (say(&mut client, "auth few any"), eval(&mut client, random, "2 k{a} k{b}"));
    assert!(denied.0 == "OK" && denied.1.to_lowercase().contains("no permissions"), "{denied:?}");
    assert_eq!(say(&mut shards.nodes[0].connect(), "txn 1 x"), "ERR Only the nodes of a cluster send TXN");
    await_that("no slot is locked", || shards.sum("txn_locked_slots") == 0);
}
