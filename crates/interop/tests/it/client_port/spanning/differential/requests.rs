//! Draws the requests of the differential test. None has a reply whose order Redis leaves open.

use quorate_interop::one_of;
use quorate_stdx::Rng;

use crate::client_port::spanning::{Words, words};

/// A capital letter stands for a key with any of three hash tags: `L` for a list, `S` a set, `Z` a sorted set, `X` a stream,
/// `H` a hash, `T` a string, `D` a destination, and `K` any of these. `C` is a channel, `N` a digit, and `V` a value.
const COMMANDS: &str = "mget K K K; mset T V T V T N; msetnx D N D N; del D D T; unlink D T; exists K K K; touch K K; \
    lmove L L left right; rpoplpush L L; rpoplpush L K; lmove L L up down; lmpop 2 L L left count N; rpush L N; lpush L V; \
    lpop L; lrem L 1 N; lrange L 0 3; lrange L 0 -1; llen K; ltrim L 0 700; lset L N V; linsert L before N N; \
    smove S S N; smove K S N; sadd S N; srem S N; sintercard 2 S S; scard S; sinterstore D S S; sunionstore D S S; \
    sdiffstore D S S; sismember S N; zmpop 2 Z Z min; zadd Z N N; zincrby Z 1.5 N; zpopmax Z; zunionstore D 2 Z Z; \
    zinter 2 Z Z withscores; zdiff 2 Z Z; zrange Z 0 2 withscores; zrangestore D Z 0 N; zremrangebyrank Z 0 0; \
    xadd X maxlen 400 1-* f V; xread count 1 streams X X 1-N 1-N; xlen X; xreadgroup group g c count 2 streams X X > >; \
    xreadgroup group g c count 1 streams X K > >; xreadgroup group g c count 3 streams X X 0 0; xack X g 1-N 1-NN; \
    xpending X g; xclaim X g d 0 1-N 1-NN justid; xautoclaim X g d 0 0 count 2 justid; xdel X 1-NN; xgroup setid X g 1-NN; \
    xgroup delconsumer X g d; xinfo groups X; rename T T; rename D D; renamenx D T; copy K D replace; copy T D; \
    bitop or T T T; pfmerge p{a} p{b}; pfadd p{b} N; pfcount p{a} p{b}; incr T; append T N; setrange T NNNN V; getdel T; \
    set T V ex 1000; set T V keepttl get; getex T persist; strlen T; expire D 1000 nx; expire T 2000; persist T; \
    pexpireat D 1; expireat D 99999999999; hset H N V; hincrby H N 1; hmget H N NN; hdel H N NN; hlen H; \
    hexpire H 1000 fields 2 N NN; hpexpireat H 1 fields 1 NN; hpersist H fields 1 N; hgetdel H fields 1 NN; \
    sort S limit 0 2 store D; sort S by many:* get many:* get # limit 0 3 store D; sort Z by nosort get many:* limit 0 2; \
    type K; dbsize; publish C V; publish C N; spublish C N; pubsub numpat; ping; echo V";

/// Only clients may send these.
const BLOCKING: &str = "blpop L L 0.01; brpoplpush L L 0.01; bzpopmin D Z 0.01; blmpop 0.01 2 D L right; \
    xreadgroup group g c count 1 block 10 streams X X > >";

/// Runs each argument as a command. Commas separate its words.
const RUN_ALL: &str = "local all = {} for _, line in ipairs(ARGV) do local words = {} \
    for word in line:gmatch('[^,]+') do words[#words + 1] = word end all[#all + 1] = redis.CALL(unpack(words)) end return all";

/// Scripts with their arguments, in the letters of [`COMMANDS`].
const SCRIPTS: &[(&str, &str)] = &[
    (
        "if redis.call('exists', KEYS[1]) == 1 then return redis.call('del', KEYS[1]) end return redis.call('set', KEYS[2], 1)",
        "2 D T",
    ),
    ("local id = redis.call('rpoplpush', KEYS[1], KEYS[2]) return id and redis.call('incr', 'job:' .. #id)", "2 L L"),
    (
        "return {redis.call('ttl', KEYS[1]) > 0, redis.call('ttl', ARGV[1]) > 1500, redis.call('httl', KEYS[2], 'fields', 1, 1)[1] > 0}",
        "2 T H K",
    ),
    ("return redis.call('memory', 'usage', ARGV[1]) ~= false and redis.call('randomkey') ~= false", "0 K"),
    ("redis.call('rpush', KEYS[1], 1) redis.call('set', KEYS[2], 2) return redis.call('nothing')", "2 L T"),
    // The next four scripts ignore replies, so their calls go in batches. In three of them, LPUSH fails within a batch.
    ("redis.call('set', KEYS[2], 1) redis.call('lpush', KEYS[2], 1) redis.call('rpush', KEYS[1], 'never')", "2 L T"),
    (
        "redis.call('set', KEYS[2], 1) redis.pcall('lpush', KEYS[2], 1) redis.call('append', KEYS[2], 2) \
         redis.call('select', 1) redis.call('set', KEYS[1], 3) return redis.call('get', KEYS[1])",
        "2 T T",
    ),
    (
        "redis.call('set', KEYS[2], 1) pcall(function() redis.call('lpush', KEYS[2], 1) while true do end end) \
         redis.call('rpush', KEYS[1], 1) redis.call('append', KEYS[2], 2) return redis.call('get', KEYS[2])",
        "2 L T",
    ),
    (
        "redis.call('set', KEYS[1], 1) redis.call('mset', KEYS[2], 2, ARGV[1], 3) redis.call('append', KEYS[2], 4) \
         redis.call('select', 1) redis.call('set', KEYS[2], 5) redis.call('select', 0) redis.call('del', ARGV[1], KEYS[1]) \
         return redis.call('mget', KEYS[1], KEYS[2], ARGV[1])",
        "2 T T T",
    ),
    ("redis.call('select', 1) redis.call('mset', KEYS[1], 1, KEYS[2], 2) return redis.call('del', ARGV[1])", "2 T T T"),
    (
        "#!lua flags=allow-oom,allow-cross-slot-keys\nreturn {redis.call('append', KEYS[1], 1), redis.call('append', KEYS[2], 1)}",
        "2 T T",
    ),
    ("#!lua flags=no-writes\nreturn {redis.call('type', KEYS[1]), redis.pcall('del', KEYS[2])}", "2 K T"),
    ("#!lua\nreturn {redis.call('del', KEYS[1]), redis.call('llen', KEYS[2])}", "2 D L"),
    (
        "local cursor, seen, count = '0', {}, 0 repeat local page = redis.call('sscan', ARGV[1], cursor, 'count', 100) \
         for _, member in ipairs(page[2]) do if not seen[member] then seen[member], count = true, count + 1 end end \
         cursor = page[1] until cursor == '0' return {count, redis.call('exists', KEYS[1])}",
        "1 K S",
    ),
];

/// Scripts on thousands of keys, which they don't declare.
const LONG_SCRIPTS: &[&str] = &[
    "for n = 1, 2000 do redis.call('set', 'many:' .. n, n * ARGV[1] + n) end",
    "local sum = 0 for n = ARGV[1], 2000, 7 do sum = sum + (redis.call('get', 'many:' .. n) or 0) end return sum",
    "local cursor, count = '0', 0 repeat local page = redis.call('scan', cursor, 'match', 'many:*' .. ARGV[1], 'count', 500) \
     if #page[2] > 0 then count = count + redis.call('unlink', unpack(page[2])) end cursor = page[1] until cursor == '0' return count",
    "local keys = redis.call('keys', 'many:' .. ARGV[1] .. '*') table.sort(keys) return #keys > 0 and redis.call('mget', unpack(keys))",
];

fn fill(rng: &mut Rng, template: &str) -> Words {
    let mut word = |word: &str| match word {
        "K" => format!("{}{{{}}}", one_of(rng, &["L", "S", "Z", "X", "H", "T", "D"]), one_of(rng, &["a", "b", "c"])),
        "L" | "S" | "Z" | "X" | "H" | "T" | "D" | "C" => format!("{word}{{{}}}", one_of(rng, &["a", "b", "c"])),
        "V" => rng.below(10).to_string().repeat(one_of(rng, &[1, 1, 1, 1, 30, 30, 100, 100, 3000, 40_000])),
        _ => word
            .chars()
            .map(|letter| if letter == 'N' { (b'1' + rng.below(9) as u8) as char } else { letter })
            .collect(),
    };
    template.split_whitespace().map(&mut word).collect()
}

fn any_of(rng: &mut Rng, templates: &str) -> Words {
    let template = one_of(rng, &Vec::from_iter(templates.split("; ")));
    fill(rng, template)
}

pub(super) fn eval(script: &str, rest: Words) -> Words {
    [vec!["eval".to_owned(), script.to_owned()], rest].concat()
}

/// A script or a function that runs some commands, and may declare a key.
fn program(rng: &mut Rng) -> Words {
    let keys = one_of(rng, &["0", "0", "1 K", "2 K K"]);
    let mut rest = fill(rng, keys);
    rest.extend((0..=rng.below(4)).map(|_| any_of(rng, COMMANDS).join(",")));
    match rng.below(4) {
        0 => [words("fcall run_all"), rest].concat(),
        1 => eval(&RUN_ALL.replace("CALL", "call"), rest),
        _ => eval(&RUN_ALL.replace("CALL", "pcall"), rest),
    }
}

fn single(rng: &mut Rng) -> Words {
    match rng.below(400) {
        0 => eval(one_of(rng, LONG_SCRIPTS), fill(rng, "0 N")),
        1 => {
            let name = one_of(rng, &["mget", "exists", "del", "touch"]);
            let first = rng.below(2000);
            [name.to_owned()].into_iter().chain((first..first + 1000).map(|n| format!("many:{n}"))).collect()
        }
        2..10 => any_of(rng, BLOCKING),
        10..50 => {
            let (script, rest) = one_of(rng, SCRIPTS);
            eval(script, fill(rng, rest))
        }
        50..150 => program(rng),
        _ => any_of(rng, COMMANDS),
    }
}

/// Loads a version of the function that [`draw`] calls. Its reply tells the version.
pub(super) fn library(version: u64) -> Words {
    let body = RUN_ALL.replace("CALL", "pcall").replace("local all = {}", &format!("local all = {{{version}}}"));
    let code = format!("#!lua name=all\nredis.register_function('run_all', function(KEYS, ARGV) {body} end)");
    [words("function load replace"), vec![code]].concat()
}

/// Requests that a client sends together.
pub(super) fn draw(rng: &mut Rng) -> Vec<Words> {
    let some = |rng: &mut Rng| Vec::from_iter((0..=rng.below(4)).map(|_| single(rng)));
    match rng.below(100) {
        0 => vec![library(rng.below(1000))],
        1..4 => Vec::from_iter((0..20).map(|_| any_of(rng, COMMANDS))),
        4..12 => [vec![fill(rng, "watch K K"), single(rng), words("multi")], some(rng), vec![words("exec")]].concat(),
        12..40 => [vec![words("multi")], some(rng), vec![words("exec")]].concat(),
        _ => vec![single(rng)],
    }
}

/// Replaces all data. Keys with the tags `{a}` and `{b}` are so large that their changes are undone by inverses.
pub(super) fn filling() -> Vec<Words> {
    let mut all = vec![words("flushall"), library(0), eval(LONG_SCRIPTS[0], words("0 1"))];
    for (tag, count) in [("{a}", 600), ("{b}", 600), ("{c}", 3)] {
        let each = |form: &str| (1..=count).map(|n| form.replace('N', &n.to_string())).collect::<String>();
        let forms = [("rpush L", " N"), ("sadd S", " N"), ("zadd Z", " N N"), ("hset H", " N N")];
        all.extend(forms.map(|(head, form)| words(format!("{head}{tag}{}", each(form)))));
        all.extend((1..=count).map(|n| words(format!("xadd X{tag} 1-{n} f v"))));
        all.push(words(format!("xgroup create X{tag} g 0")));
    }
    all
}
