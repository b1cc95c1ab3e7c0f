//! Translates commands to Redis commands, and interprets the replies.
//!
//! A plain lock is `SET resource token NX PX ttl`. Everything else compares the token in a script. So the lock excludes clients of
//! libraries for other languages too. The additional features have keys of their own. The counter of a resource is below
//! `redlock:fence:`, and its waiters are below `redlock:queue:` and `redlock:alive:`. Releases are published on the channel
//! `redlock:released:` followed by the resource.

use std::sync::LazyLock;

use redis::{Cmd, RedisError, RedisResult, ToRedisArgs, Value};

use crate::{Answer, Command, Fault};

/// The channel for releases of a resource is this prefix followed by the resource.
const RELEASED: &str = "redlock:released:";

/// A counter expires a week after the last lock that raised it. A new counter starts at the server's wall clock in microseconds.
/// This is beyond the value that the old counter has reached, since each lock raises it by 1 only.
const FENCE: &str = "local function counter(key, time)
  local value = tonumber(redis.call('get', key) or '0')
  if value == 0 and time then value = time[1] * 1000000 + time[2] end
  return value
end
local function keep(key, value) redis.call('set', key, string.format('%.0f', value), 'EX', 604800) end
";

/// KEYS: resources; counters, if fenced; queues and lists of live waiters, if fair. ARGV: token, TTL, number of resources, fenced
/// (1 or 0), waiter or an empty text, start of its wait, its patience.
const ACQUIRE: &str = "local n, time = tonumber(ARGV[3]), redis.call('time')
local free = true
for i = 1, n do
  if redis.call('exists', KEYS[i]) == 1 then free = false end
end
local fenced = ARGV[4] == '1'
local queues = fenced and 2 * n or n
if ARGV[5] ~= '' then
  local ms, patience = time[1] * 1000 + math.floor(time[2] / 1000), tonumber(ARGV[7])
  for i = 1, n do
    local queue, alive = KEYS[queues + i], KEYS[queues + n + i]
    for _, gone in ipairs(redis.call('zrangebyscore', alive, '-inf', ms)) do
      redis.call('zrem', queue, gone)
      redis.call('zrem', alive, gone)
    end
    redis.call('zadd', queue, ARGV[6], ARGV[5])
    redis.call('zadd', alive, ms + patience, ARGV[5])
    redis.call('pexpire', queue, 2 * patience)
    redis.call('pexpire', alive, 2 * patience)
    if redis.call('zrange', queue, 0, 0)[1] ~= ARGV[5] then free = false end
  end
end
if not free then return 0 end
for i = 1, n do redis.call('set', KEYS[i], ARGV[1], 'NX', 'PX', ARGV[2]) end
if ARGV[5] ~= '' then
  for i = 1, n do
    redis.call('zrem', KEYS[queues + i], ARGV[5])
    redis.call('zrem', KEYS[queues + n + i], ARGV[5])
  end
end
if not fenced then return 1 end
local top = 0
for i = 1, n do top = math.max(top, counter(KEYS[n + i], time)) end
for i = 1, n do keep(KEYS[n + i], top + 1) end
return string.format('%.0f', top + 1)
";

/// KEYS: resources, counters. ARGV: token, fencing token, number of resources.
const RAISE: &str = "local n, fence = tonumber(ARGV[3]), tonumber(ARGV[2])
for i = 1, n do
  if redis.call('get', KEYS[i]) ~= ARGV[1] then return 0 end
end
for i = 1, n do
  if counter(KEYS[n + i]) < fence then keep(KEYS[n + i], fence) end
end
return 1
";

/// KEYS: resources. ARGV: token, TTL.
const EXTEND: &str = "for _, key in ipairs(KEYS) do
  if redis.call('get', key) ~= ARGV[1] then return 0 end
end
for _, key in ipairs(KEYS) do redis.call('pexpire', key, ARGV[2]) end
return 1
";

/// KEYS: resources; queues and lists of live waiters, if fair. ARGV: token, number of resources, notify (1 or 0), waiter or an
/// empty text.
const RELEASE: &str = "local n, ours = tonumber(ARGV[2]), 0
for i = 1, n do
  local held = redis.call('get', KEYS[i]) == ARGV[1]
  if held then
    redis.call('del', KEYS[i])
    ours = ours + 1
  end
  local turn = ''
  if ARGV[4] ~= '' then
    redis.call('zrem', KEYS[n + i], ARGV[4])
    redis.call('zrem', KEYS[2 * n + i], ARGV[4])
    turn = redis.call('zrange', KEYS[n + i], 0, 0)[1] or ''
  end
  if ARGV[3] == '1' and (held or ARGV[4] ~= '') then redis.pcall('publish', 'redlock:released:' .. KEYS[i], turn) end
end
if ours == n then return 1 end
return 0
";

/// A script, and the SHA1 by which EVALSHA finds it.
pub(crate) struct Script {
    source: String,
    hash: String,
}

impl Script {
    fn new(source: &str) -> Script {
        Script { source: source.to_owned(), hash: redis::Script::new(source).get_hash().to_owned() }
    }
}

struct Scripts {
    acquire: Script,
    raise: Script,
    extend: Script,
    release: Script,
}

static SCRIPTS: LazyLock<Scripts> = LazyLock::new(|| Scripts {
    acquire: Script::new(&format!("{FENCE}{ACQUIRE}")),
    raise: Script::new(&format!("{FENCE}{RAISE}")),
    extend: Script::new(EXTEND),
    release: Script::new(RELEASE),
});

/// The resources of one lock, sorted and without duplicates, and the keys that belong to them.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) resources: Vec<String>,
    counters: Vec<String>,
    queues: Vec<String>,
}

impl Keys {
    pub(crate) fn of(mut resources: Vec<String>) -> Keys {
        resources.sort_unstable();
        resources.dedup();
        let below = |prefix: &str| -> Vec<String> { resources.iter().map(|key| format!("{prefix}{key}")).collect() };
        let queues = [below("redlock:queue:"), below("redlock:alive:")].concat();
        Keys { counters: below("redlock:fence:"), queues, resources }
    }

    /// The channels that report releases: our own, and those of the server's keyspace notifications, if they are enabled.
    pub(crate) fn channels(&self, db: i64) -> Vec<String> {
        let both = |key: &String| [format!("{RELEASED}{key}"), format!("__keyspace@{db}__:{key}")];
        self.resources.iter().flat_map(both).collect()
    }
}

pub(crate) fn counter_of(resource: &str) -> String {
    format!("redlock:fence:{resource}")
}

/// Reads a message about a release. The outer None means that it is about something else. The inner value is the waiter whose turn
/// it is, if the node keeps an order.
pub(crate) fn released(channel: &[u8], payload: &[u8]) -> Option<Option<String>> {
    if channel.starts_with(RELEASED.as_bytes()) {
        let turn = std::str::from_utf8(payload).ok()?;
        return Some((!turn.is_empty()).then(|| turn.to_owned()));
    }
    matches!(payload, b"del" | b"expired" | b"unlink" | b"evicted").then_some(None)
}

/// A request, and its script, which is sent if the server doesn't know it.
pub(crate) struct Request {
    pub(crate) cmd: Cmd,
    pub(crate) script: Option<&'static Script>,
}

impl Request {
    fn script(script: &'static Script, keys: &[&[String]], arguments: impl ToRedisArgs) -> Request {
        let mut cmd = redis::cmd("EVALSHA");
        cmd.arg(script.hash.as_str()).arg(keys.iter().map(|keys| keys.len()).sum::<usize>()).arg(keys).arg(arguments);
        Request { cmd, script: Some(script) }
    }
}

/// Translates a command.
pub(crate) fn request(command: &Command, keys: &Keys) -> Request {
    let Keys { resources, counters, queues } = keys;
    let n = resources.len();
    match command {
        Command::Acquire { token, ttl, is_fenced: false, place: None } if n == 1 => {
            let mut cmd = redis::cmd("SET");
            cmd.arg(&resources[0]).arg(token.as_str()).arg("NX").arg("PX").arg(ttl.as_millis() as u64);
            Request { cmd, script: None }
        }
        Command::Acquire { token, ttl, is_fenced, place } => {
            let counters = if *is_fenced { counters.as_slice() } else { &[] };
            let queues = if place.is_some() { queues.as_slice() } else { &[] };
            let terms = (token.as_str(), ttl.as_millis() as u64, n, u8::from(*is_fenced));
            let waiter = place.as_ref().map_or("", |place| place.waiter.as_str());
            let times = place.as_ref().map(|place| (place.since, place.patience.as_millis() as u64));
            Request::script(&SCRIPTS.acquire, &[resources, counters, queues], (terms, waiter, times))
        }
        Command::Raise { token, fence } => {
            Request::script(&SCRIPTS.raise, &[resources, counters], (token.as_str(), *fence, n))
        }
        Command::Extend { token, ttl } => {
            Request::script(&SCRIPTS.extend, &[resources], (token.as_str(), ttl.as_millis() as u64))
        }
        Command::Release { token, is_told, leave } => {
            let queues = if leave.is_some() { queues.as_slice() } else { &[] };
            let waiter = leave.as_ref().map_or("", |place| place.waiter.as_str());
            Request::script(&SCRIPTS.release, &[resources, queues], (token.as_str(), n, u8::from(*is_told), waiter))
        }
    }
}

/// Loads the scripts. It is sent on each new connection.
pub(crate) fn load_scripts() -> redis::Pipeline {
    let mut pipeline = redis::pipe();
    for script in [&SCRIPTS.acquire, &SCRIPTS.raise, &SCRIPTS.extend, &SCRIPTS.release] {
        pipeline.cmd("SCRIPT").arg("LOAD").arg(script.source.as_str());
    }
    pipeline
}

/// The request as `EVAL` with the source of the script.
pub(crate) fn with_source(request: &Request) -> Option<Cmd> {
    let script = request.script?;
    let mut cmd = redis::cmd("EVAL");
    cmd.arg(script.source.as_str());
    for arg in request.cmd.args_iter().skip(2) {
        if let redis::Arg::Simple(bytes) = arg {
            cmd.arg(bytes);
        }
    }
    Some(cmd)
}

/// Interprets a reply.
pub(crate) fn answer(reply: RedisResult<Value>) -> Answer {
    match reply {
        Ok(Value::ServerError(error)) => Answer::Failed(fault(&RedisError::from(error))),
        Err(error) => Answer::Failed(fault(&error)),
        Ok(Value::Okay | Value::Int(1)) => Answer::Done { fence: None },
        Ok(Value::Nil | Value::Int(0)) => Answer::NotOurs,
        Ok(Value::BulkString(digits)) => match std::str::from_utf8(&digits).ok().and_then(|digits| digits.parse().ok())
        {
            Some(fence) => Answer::Done { fence: Some(fence) },
            None => Answer::Failed(Fault::Refused("invalid answer".into())),
        },
        Ok(other) => Answer::Failed(Fault::Refused(format!("invalid answer: {other:?}"))),
    }
}

/// A string or a number as text.
pub(crate) fn text(value: &Value) -> Option<String> {
    match value {
        Value::BulkString(bytes) => Some(String::from_utf8_lossy(bytes).into_owned()),
        other => redis::from_redis_value_ref(other).ok(),
    }
}

/// The reason for a missing answer, with a remedy where there is one.
pub(crate) fn fault(error: &RedisError) -> Fault {
    let text = match (error.code(), error.detail()) {
        (Some(code), Some(detail)) => format!("{code} {detail}"),
        _ => error.to_string(),
    };
    if error.kind() == redis::ErrorKind::AuthenticationFailed || matches!(error.code(), Some("NOAUTH" | "WRONGPASS")) {
        return Fault::Refused(format!("{text} (check the user and password of its address)"));
    }
    match error.code() {
        Some(_) => Fault::Refused(text),
        None if error.is_timeout() => Fault::Silent,
        None => Fault::Unreachable(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Token;
    use std::time::Duration;

    fn words(request: &Request) -> Vec<String> {
        let text = |arg| match arg {
            redis::Arg::Simple(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            _ => String::new(),
        };
        request.cmd.args_iter().map(text).collect()
    }

    #[test]
    fn a_plain_lock_is_what_every_library_sends() {
        let token = Token::of(1, 1);
        let ttl = Duration::from_millis(1500);
        let command = Command::Acquire { token: token.clone(), ttl, is_fenced: false, place: None };
        let request = request(&command, &Keys::of(vec!["r".into()]));
        assert_eq!(words(&request), ["SET", "r", token.as_str(), "NX", "PX", "1500"]);
    }

    #[test]
    fn resources_are_sorted_and_named_once() {
        let keys = Keys::of(vec!["b".into(), "a".into(), "b".into()]);
        assert_eq!(keys.resources, ["a", "b"]);
        assert_eq!(keys.channels(3)[..2], ["redlock:released:a", "__keyspace@3__:a"]);
        let command = Command::Raise { token: Token::of(1, 1), fence: 9 };
        let request = request(&command, &keys);
        assert_eq!(words(&request)[2..7], ["4", "a", "b", "redlock:fence:a", "redlock:fence:b"]);
        let with_source = Request { cmd: with_source(&request).unwrap(), script: None };
        assert_eq!(words(&with_source)[2..], words(&request)[2..]);
    }

    #[test]
    fn answers_are_votes() {
        assert_eq!(answer(Ok(Value::Okay)), Answer::Done { fence: None });
        assert_eq!(answer(Ok(Value::Nil)), Answer::NotOurs);
        assert_eq!(answer(Ok(Value::BulkString(b"17".to_vec()))), Answer::Done { fence: Some(17) });
        assert!(matches!(answer(Ok(Value::BulkString(b"x".to_vec()))), Answer::Failed(_)));
    }

    #[test]
    fn messages_of_releases_are_told_from_others() {
        assert_eq!(released(b"redlock:released:r", b""), Some(None));
        assert_eq!(released(b"redlock:released:r", b"00"), Some(Some("00".into())));
        assert_eq!(released(b"__keyspace@0__:r", b"expired"), Some(None));
        assert_eq!(released(b"__keyspace@0__:r", b"set"), None);
    }
}
