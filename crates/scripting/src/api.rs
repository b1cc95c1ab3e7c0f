//! The `redis` table, through which a script reaches the server. Valkey calls it `server`.

use quorate_resp::Protocol;
use quorate_values::DoubleText;
use smallvec::SmallVec;

use crate::host::{Host, InvalidRequest, LogLevel, Replicate};
use crate::library;
use crate::lua::{Frame, Kind, Raised, Results};
use crate::reply::{self, Pushed, push_error};
use crate::sandbox::{Whose, raise_nonexistent};
use crate::session::Session;
use crate::sha::ScriptId;

/// Largest reply buffer in bytes that is kept for the next command.
const KEPT_REPLY: usize = 1 << 20;

pub(crate) fn push(frame: &mut Frame<'_>, version: [u8; 3], whose: Whose) {
    frame.push_table(0, 32);
    let table = frame.top();
    frame.set_function(table, c"call", |frame| command(frame, OnError::Raise));
    frame.set_function(table, c"pcall", |frame| command(frame, OnError::Return));
    frame.set_function(table, c"log", log);
    frame.set_function(table, c"setresp", setresp);
    frame.set_function(table, c"set_repl", set_repl);
    frame.set_function(table, c"acl_check_cmd", acl_check_cmd);
    frame.set_function(table, c"error_reply", error_reply);
    frame.set_function(table, c"status_reply", status_reply);
    frame.set_function(table, c"sha1hex", sha1hex);
    match whose {
        Whose::Scripts => {
            frame.set_function(table, c"replicate_commands", replicate_commands);
            frame.set_function(table, c"breakpoint", nothing);
            frame.set_function(table, c"debug", nothing);
        }
        Whose::Functions | Whose::Newcomers => {
            frame.set_function(table, c"register_function", library::register_function);
        }
    }
    let [major, minor, patch] = version;
    // Libraries compare these numbers before they use newer commands.
    let version = u32::from(major) << 16 | u32::from(minor) << 8 | u32::from(patch);
    let numbers = [
        (c"LOG_DEBUG", 0),
        (c"LOG_VERBOSE", 1),
        (c"LOG_NOTICE", 2),
        (c"LOG_WARNING", 3),
        (c"REPL_NONE", 0),
        (c"REPL_AOF", 1),
        (c"REPL_SLAVE", 2),
        (c"REPL_REPLICA", 2),
        (c"REPL_ALL", 3),
        (c"REDIS_VERSION_NUM", version),
        (c"VALKEY_VERSION_NUM", version),
    ];
    for (name, number) in numbers {
        frame.push_number(f64::from(number));
        frame.raw_set_field(table, name);
    }
    let version = format!("{major}.{minor}.{patch}");
    for (name, text) in [(c"REDIS_VERSION", &*version), (c"VALKEY_VERSION", &*version), (c"SERVER_NAME", "quorate")] {
        frame.push_bytes(text.as_bytes());
        frame.raw_set_field(table, name);
    }
}

/// The host, for functions that need a server. `None` while a library is loading, because it must not use the server.
fn host(session: &mut Session) -> Option<&mut dyn Host> {
    if session.registering.is_some() { None } else { session.host() }
}

/// How a script continues after a command's error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnError {
    Raise,
    Return,
}

/// `redis.call(word, ...)` and `redis.pcall(word, ...)`
fn command(frame: &mut Frame<'_>, on_error: OnError) -> Results {
    let mut numbers = SmallVec::new();
    let argv = match arguments(frame, &mut numbers) {
        Ok(argv) => argv,
        Err(complaint) => {
            push_error(frame, complaint.as_bytes(), false);
            return raise_or_return(on_error);
        }
    };
    let is_unread = frame.is_statement();
    let session = frame.session();
    if session.ask() {
        return Err(frame.raise(b"stopped"));
    }
    let mut wire = std::mem::take(&mut session.reply);
    wire.clear();
    let Some(host) = host(session) else {
        return Err(raise_nonexistent(frame, if on_error == OnError::Raise { b"call" } else { b"pcall" }));
    };
    if is_unread {
        host.call_unread(&argv, &mut wire)
    } else {
        host.call(&argv, &mut wire)
    }
    let pushed = reply::push(frame, &wire)?;
    if wire.capacity() <= KEPT_REPLY {
        frame.session().reply = wire;
    }
    match pushed {
        Pushed::Value => Ok(1),
        Pushed::Error => raise_or_return(on_error),
    }
}

fn raise_or_return(on_error: OnError) -> Results {
    match on_error {
        OnError::Raise => Err(Raised),
        OnError::Return => Ok(1),
    }
}

type Argv<'a> = SmallVec<&'a [u8], 16>;

/// The words of a command. `numbers` gets the text of those that are numbers.
fn arguments<'f: 'n, 'n>(frame: &mut Frame<'f>, numbers: &'n mut SmallVec<u8, 64>) -> Result<Argv<'n>, &'static str> {
    let count = frame.arguments();
    if count == 0 {
        return Err("ERR Please specify at least one argument for this redis lib call");
    }
    let mut argv = Argv::with_capacity(count as usize);
    let mut places: SmallVec<(usize, usize, usize), 8> = SmallVec::new();
    for index in 1..=count {
        match frame.kind(index) {
            Kind::String => argv.push(frame.arg_bytes(index).unwrap_or_default()),
            Kind::Number => {
                let start = numbers.len();
                numbers
                    .extend_from_slice_copy(DoubleText::shortest(frame.number(index).unwrap_or_default()).as_bytes());
                places.push((argv.len(), start, numbers.len()));
                argv.push(b"");
            }
            _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
        }
    }
    let numbers: &'n [u8] = numbers;
    for (place, start, end) in places {
        argv[place] = &numbers[start..end];
    }
    Ok(argv)
}

/// `redis.acl_check_cmd(word, ...)`
fn acl_check_cmd(frame: &mut Frame<'_>) -> Results {
    let mut numbers = SmallVec::new();
    let argv = arguments(frame, &mut numbers).map_err(|complaint| refuse(frame, complaint))?;
    let Some(host) = host(frame.session()) else { return Err(raise_nonexistent(frame, b"acl_check_cmd")) };
    let allowed = host.may_run(&argv).map_err(|invalid| match invalid {
        InvalidRequest::UnknownCommand => refuse(frame, "ERR Invalid command passed to redis.acl_check_cmd()"),
        InvalidRequest::WrongArity => refuse(frame, "ERR Wrong number of args for redis.acl_check_cmd()"),
    })?;
    frame.push_boolean(allowed);
    Ok(1)
}

/// Pushes the error table for a wrong call of this library.
pub(crate) fn refuse(frame: &mut Frame<'_>, complaint: &str) -> Raised {
    push_error(frame, complaint.as_bytes(), false);
    Raised
}

/// `redis.log(level, text, ...)`
fn log(frame: &mut Frame<'_>) -> Results {
    if frame.arguments() < 2 {
        return Err(refuse(frame, "ERR redis.log() requires two arguments or more."));
    }
    let level = match frame.number(1).map(|level| level as i64) {
        None => return Err(refuse(frame, "ERR First argument must be a number (log level).")),
        Some(0) => LogLevel::Debug,
        Some(1) => LogLevel::Verbose,
        Some(2) => LogLevel::Notice,
        Some(3) => LogLevel::Warning,
        Some(_) => return Err(refuse(frame, "ERR Invalid debug level.")),
    };
    let mut message = Vec::new();
    for index in 2..=frame.arguments() {
        if let Some(word) = frame.arg_bytes(index) {
            if index > 2 {
                message.push(b' ');
            }
            message.extend_from_slice(word);
        }
    }
    if let Some(host) = frame.session().host() {
        host.log(level, &message);
    }
    Ok(0)
}

/// `redis.setresp(version)`
fn setresp(frame: &mut Frame<'_>) -> Results {
    if frame.arguments() != 1 {
        return Err(refuse(frame, "ERR redis.setresp() requires one argument."));
    }
    let protocol = match frame.number(1).map(|version| version as i64) {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err(refuse(frame, "ERR RESP version must be 2 or 3.")),
    };
    let Some(host) = host(frame.session()) else { return Err(raise_nonexistent(frame, b"setresp")) };
    host.set_protocol(protocol);
    frame.session().protocol = protocol;
    Ok(0)
}

/// `redis.set_repl(where)`
fn set_repl(frame: &mut Frame<'_>) -> Results {
    if frame.arguments() != 1 {
        return Err(refuse(frame, "ERR redis.set_repl() requires two arguments."));
    }
    let bits = frame.number(1).unwrap_or_default() as i64;
    if bits & !3 != 0 {
        let complaint = "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        return Err(refuse(frame, complaint));
    }
    let Some(host) = host(frame.session()) else { return Err(raise_nonexistent(frame, b"set_repl")) };
    host.set_replication(Replicate { aof: bits & 1 != 0, replicas: bits & 2 != 0 });
    Ok(0)
}

/// `redis.error_reply(text)`: adds the code ERR to a text without blanks, which has no code.
fn error_reply(frame: &mut Frame<'_>) -> Results {
    match (frame.arguments(), frame.kind(1)) {
        (1, Kind::String) => {
            let text = frame.arg_bytes(1).unwrap_or_default();
            let text = text.strip_prefix(b"-").unwrap_or(text);
            let code: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
            push_error(frame, &[code, text].concat(), false);
        }
        _ => push_error(frame, WRONG_ARGUMENTS, false),
    }
    Ok(1)
}

const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

/// `redis.status_reply(text)`
fn status_reply(frame: &mut Frame<'_>) -> Results {
    match (frame.arguments(), frame.kind(1)) {
        (1, Kind::String) => {
            frame.push_table(0, 1);
            frame.push_copy(1);
            frame.raw_set_field(2, c"ok");
        }
        _ => push_error(frame, WRONG_ARGUMENTS, false),
    }
    Ok(1)
}

/// `redis.sha1hex(text)`
fn sha1hex(frame: &mut Frame<'_>) -> Results {
    if frame.arguments() != 1 {
        return Err(refuse(frame, "ERR wrong number of arguments"));
    }
    let id = ScriptId::of(frame.arg_bytes(1).unwrap_or_default());
    frame.push_bytes(&id.hex());
    Ok(1)
}

/// `redis.replicate_commands()`: always true, because only effects are replicated.
fn replicate_commands(frame: &mut Frame<'_>) -> Results {
    frame.push_boolean(true);
    Ok(1)
}

/// `redis.breakpoint()` and `redis.debug(...)`: always false, because there is no debugger.
fn nothing(frame: &mut Frame<'_>) -> Results {
    frame.push_boolean(false);
    Ok(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_reply_of_a_call_that_is_a_statement_is_unread() {
        let script = "
            local call = redis.call
            call('0') redis.pcall('2', call('echo', '1')) local a = call('3')
            if call('4') then call('5') end
            local function passes() return call('6') end
            passes() pcall(call, '7')
            for _ in call, '8', 'x' do break end
            return {call('9')}";
        let mut trial = crate::trial::Trial::default();
        trial.run(script, Protocol::Resp2);
        assert_eq!((trial.commands.len(), trial.unread), (10, vec![0, 2, 5]));
    }
}
