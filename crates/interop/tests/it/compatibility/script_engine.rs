//! Runs the same scripts on a real Redis and on the engine, and compares their replies. The engine's host passes
//! commands on to the same Redis.
//!
//! The scripts are in `script_engine/`. Each runs for a RESP2 caller and for a RESP3 caller, and both replies must have
//! the same bytes. `known.rs` there lists the intended differences with their reasons.

mod known;

use quorate_client::Client;
use quorate_interop::{Make, Server, Talk};
use quorate_resp::Protocol;
use quorate_scripting::{Call, Engine, Host, LogLevel, Options, Replicate, Stop};

const FILES: &[(&str, &str)] = &[
    ("replies", include_str!("script_engine/replies.txt")),
    ("redis", include_str!("script_engine/redis.txt")),
    ("language", include_str!("script_engine/language.txt")),
    ("cjson", include_str!("script_engine/cjson.txt")),
    ("cmsgpack", include_str!("script_engine/cmsgpack.txt")),
    ("struct", include_str!("script_engine/struct.txt")),
    ("bit", include_str!("script_engine/bit.txt")),
];

const HEX: &str =
    r#"local function hex(s) return (s:gsub(".", function(c) return string.format("%02x",c:byte()) end)) end"#;

const PREPARE: &str = "FLUSHALL; SET x abc";
const KEYS: &[&[u8]] = &[b"key1", b"key2"];
const ARGV: &[&[u8]] = &[b"arg1", b"5"];

/// Sends a command and returns the bytes of its reply.
fn run(client: &mut Client, argv: &[&[u8]]) -> Vec<u8> {
    client.push(argv);
    client.flush().unwrap();
    client.receive_with_bytes().unwrap().1.to_vec()
}

fn speak(client: &mut Client, protocol: Protocol) {
    client.must(if protocol == Protocol::Resp3 { "HELLO 3" } else { "HELLO 2" });
}

/// Passes the commands of a script on to Redis, and gives errors the wording for scripts.
struct Passing(Client);

impl Host for Passing {
    fn call(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>) {
        let answer = run(&mut self.0, argv);
        if answer.starts_with(b"-ERR unknown command") {
            reply.extend_from_slice(b"-ERR Unknown Redis command called from script\r\n");
        } else if answer.starts_with(b"-ERR wrong number of arguments") {
            reply.extend_from_slice(b"-ERR Wrong number of args calling Redis command from script\r\n");
        } else {
            reply.extend_from_slice(&answer);
        }
    }

    fn set_protocol(&mut self, protocol: Protocol) {
        speak(&mut self.0, protocol);
    }

    fn log(&mut self, _: LogLevel, _: &[u8]) {}

    fn set_replication(&mut self, _: Replicate) {}

    fn may_run(&mut self, argv: &[&[u8]]) -> Option<bool> {
        let info = run(&mut self.0, &[b"COMMAND", b"INFO", argv[0]]);
        (!info.starts_with(b"*1\r\n*-1") && !info.starts_with(b"*1\r\n$-1")).then_some(true)
    }

    fn should_stop(&mut self) -> Option<Stop> {
        None
    }
}

fn engine() -> Engine {
    Engine::new(Options { version: [7, 0, 15], ..Options::default() })
}

fn on_engine(engine: &mut Engine, host: &mut Passing, source: &str, protocol: Protocol) -> Vec<u8> {
    host.0.ask("HELLO 2; SELECT 0");
    let mut out = Vec::new();
    match engine.load(source.as_bytes()) {
        Ok(id) => {
            let call = Call { keys: KEYS, argv: ARGV, protocol, reply_limit: usize::MAX };
            engine.eval(&id, &call, host, &mut out).unwrap();
        }
        Err(error) => out = format!("-ERR {error}\r\n").into_bytes(),
    }
    out
}

fn on_redis(client: &mut Client, source: &str) -> Vec<u8> {
    run(client, &[b"EVAL", source.as_bytes(), b"2", KEYS[0], KEYS[1], ARGV[0], ARGV[1]])
}

/// A reply as one line of text, without the script's name.
fn shown(reply: &[u8], source: &str) -> String {
    let name = quorate_scripting::ScriptId::of(source.as_bytes()).to_string();
    let text = reply.escape_ascii().to_string().replace("\\'", "'").replace("\\\"", "\"");
    text.replace(&format!(" script: {name}, on"), " @")
}

#[test]
fn scripts_answer_as_they_do_on_redis() {
    let Some(server) = Server::of(Make::Redis, &["--enable-debug-command", "yes"]) else { return };
    let mut redis = server.connect();
    redis.order("DEBUG SET-DISABLE-DENY-SCRIPTS 1");
    let mut host = Passing(server.connect());
    let mut engine = engine();
    let mut differences = Vec::new();
    let mut unused: Vec<&str> = known::DIFFERENCES.iter().map(|(script, _)| *script).collect();
    let mut compared = 0;
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        for (file, text) in FILES {
            for line in text.lines().filter(|line| !line.starts_with('#')) {
                let source = line.replace("\\N", "\n").replace("$HEX", HEX);
                speak(&mut redis, protocol);
                redis.order(PREPARE);
                let theirs = shown(&on_redis(&mut redis, &source), &source);
                redis.order(PREPARE);
                let ours = shown(&on_engine(&mut engine, &mut host, &source, protocol), &source);
                compared += 1;
                if ours == theirs {
                    continue;
                }
                let expected = known::DIFFERENCES.iter().find(|(script, _)| *script == line);
                unused.retain(|script| *script != line);
                match expected {
                    Some((_, part)) if ours.contains(part) => {}
                    _ => differences.push(format!("{file}: {line}\n  redis: {theirs}\n  ours:  {ours}")),
                }
            }
        }
    }
    eprintln!("{compared} replies compared, {} scripts known to differ", known::DIFFERENCES.len());
    assert!(differences.is_empty(), "{} differences:\n{}", differences.len(), differences.join("\n"));
    assert!(unused.is_empty(), "these scripts don't differ any more: {unused:#?}");
}

#[test]
fn the_globals_are_those_of_redis() {
    let Some(server) = Server::of(Make::Redis, &["--enable-debug-command", "yes"]) else { return };
    let walk = r#"
        local names = {}
        for name, value in pairs(_G) do
            names[#names + 1] = name
            if type(value) == "table" and name ~= "_G" and name ~= "KEYS" and name ~= "ARGV" then
                for field, inner in pairs(value) do
                    names[#names + 1] = name .. "." .. field .. " " .. type(inner)
                end
            end
        end
        table.sort(names)
        return table.concat(names, "\n")
    "#;
    let text = |reply: &[u8]| String::from_utf8_lossy(reply).lines().skip(1).map(str::to_owned).collect::<Vec<_>>();
    let theirs = text(&on_redis(&mut server.connect(), walk));
    let mut host = Passing(server.connect());
    let ours = text(&on_engine(&mut engine(), &mut host, walk, Protocol::Resp2));
    let only = |left: &[String], right: &[String]| -> Vec<String> {
        left.iter().filter(|name| !right.contains(name)).cloned().collect()
    };
    assert_eq!(only(&theirs, &ours), known::MISSING_GLOBALS);
    let more: Vec<String> = only(&ours, &theirs).into_iter().filter(|name| !name.starts_with("server.")).collect();
    assert_eq!(more, known::ADDED_GLOBALS);
}
