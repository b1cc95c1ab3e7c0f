//! Compiles scripts once, and runs them by name.

use foldhash::fast::RandomState;
use hashbrown::HashMap;
use quorate_resp::{Protocol, ReplyWriter};
use thiserror::Error;

use crate::answer;
use crate::host::Host;
use crate::lua::{Failure, Frame, Held, Kept, Vm};
use crate::sandbox::{self, Whose};
use crate::session::Session;
use crate::sha::ScriptId;
use crate::shebang::{self, Flags, ShebangError};

#[derive(Debug, Clone)]
pub struct Options {
    /// Limit for the memory of scripts and their values, in bytes. A script that needs more ends with an error.
    pub memory_limit: usize,
    /// Maximum size of a script's source in bytes.
    pub source_limit: usize,
    /// The value of `redis.REDIS_VERSION`.
    pub version: [u8; 3],
    /// `lua-enable-deprecated-api`: whether `getfenv`, `setfenv` and `newproxy` exist.
    pub deprecated_api: bool,
    /// The seed of `math.random`. A server takes it from the operating system, a test uses a constant.
    pub seed: u32,
    /// Receives the number of bytes that Lua holds.
    pub held: Held,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            memory_limit: 1 << 30,
            source_limit: 16 << 20,
            version: [7, 2, 4],
            deprecated_api: false,
            seed: 0,
            held: Held::default(),
        }
    }
}

/// A Lua state with its compiled scripts.
pub struct Engine {
    options: Options,
    vm: Vm,
    scripts: HashMap<ScriptId, Script, RandomState>,
}

struct Script {
    function: Kept,
    flags: Option<Flags>,
    hex: [u8; 40],
}

#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// `KEYS`
    pub keys: &'a [&'a [u8]],
    /// `ARGV`
    pub argv: &'a [&'a [u8]],
    /// The protocol version of the caller.
    pub protocol: Protocol,
    /// The length in bytes beyond which the buffer for the result is cut; see [`ReplyWriter::within`].
    pub reply_limit: usize,
}

/// The result of a script. In both cases its reply has been written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The reply is a value.
    Value,
    /// The reply is an error.
    Error {
        /// Whether a failed command has already counted this error in the statistics.
        counted: bool,
    },
}

/// The reason why a script can't be loaded. `Display` gives the text for the client, without the code ERR.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LoadError {
    /// The shebang line is invalid.
    #[error("{0}")]
    Shebang(ShebangError),
    /// The compiler's error message.
    #[error("Error compiling script (new function): {}", String::from_utf8_lossy(.0))]
    Compile(Vec<u8>),
    /// The source exceeds [`Options::source_limit`].
    #[error("Error compiling script (new function): the script is too large")]
    TooLarge,
}

impl Engine {
    pub fn new(options: Options) -> Engine {
        Engine { vm: fresh_vm(&options, Whose::Scripts), options, scripts: HashMap::default() }
    }

    /// Compiles `source`, unless this engine has already done so, and returns the script's name.
    pub fn load(&mut self, source: &[u8]) -> Result<ScriptId, LoadError> {
        let id = ScriptId::of(source);
        if self.scripts.contains_key(&id) {
            return Ok(id);
        }
        if source.len() > self.options.source_limit {
            return Err(LoadError::TooLarge);
        }
        let (flags, body) = shebang::split(source).map_err(LoadError::Shebang)?;
        let mut made = None;
        let run = self.vm.protect(&mut |frame| {
            made = Some(sandbox::compile(frame, c"@user_script", body).map(|()| frame.keep()));
            Ok(())
        });
        run.map_err(|failure| LoadError::Compile(failure.text))?;
        let function = made.expect("the task sets its result before it ends").map_err(LoadError::Compile)?;
        self.scripts.insert(id, Script { function, flags, hex: id.hex() });
        Ok(id)
    }

    /// The flags of a script's shebang line. `None` if the script does not exist. `Some(None)` if it has no shebang
    /// line. The host must then apply the rules from before there were flags.
    pub fn flags(&self, id: &ScriptId) -> Option<Option<Flags>> {
        self.scripts.get(id).map(|script| script.flags)
    }

    pub fn len(&self) -> usize {
        self.scripts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.scripts.is_empty()
    }

    /// Removes a script, if this engine has it.
    pub fn remove(&mut self, id: &ScriptId) {
        let Some(script) = self.scripts.remove(id) else { return };
        let released = self.vm.protect(&mut |frame| {
            frame.release(&script.function);
            Ok(())
        });
        // This fails only if Lua is out of memory. The function then stays until SCRIPT FLUSH.
        drop(released);
    }

    /// Removes all scripts and everything that they have left in memory.
    pub fn flush(&mut self) {
        self.scripts = HashMap::default();
        self.vm = fresh_vm(&self.options, Whose::Scripts);
    }

    /// Collects garbage if there may be much, and returns whether it did. Lua collects garbage only while a script
    /// runs, and the next script may come late. So call this after each script.
    pub fn tidy(&mut self) -> bool {
        self.vm.tidy()
    }

    /// Bytes that Lua's values use (`used_memory_vm_eval`).
    pub fn vm_memory(&self) -> usize {
        self.vm.memory()
    }

    /// Runs a script and appends its reply to `out`. Returns `None` and writes nothing if the script does not exist.
    pub fn eval(&mut self, id: &ScriptId, call: &Call<'_>, host: &mut dyn Host, out: &mut Vec<u8>) -> Option<Outcome> {
        let script = self.scripts.get(id)?;
        let push = |frame: &mut Frame<'_>| {
            frame.set_call_globals(call.keys, call.argv);
            frame.push_kept(&script.function);
            0
        };
        Some(run(&mut self.vm, &push, &script.hex, call, host, out))
    }
}

/// Calls a function and appends its reply to `out`. `push` pushes the function and its arguments, and returns the
/// number of arguments. Error messages contain `name`.
pub(crate) fn run(
    vm: &mut Vm,
    push: &dyn Fn(&mut Frame<'_>) -> i32,
    name: &[u8],
    call: &Call<'_>,
    host: &mut dyn Host,
    out: &mut Vec<u8>,
) -> Outcome {
    let start = out.len();
    let mut outcome = Outcome::Value;
    let run = vm.serve(host, &mut |frame| {
        let arguments = push(frame);
        frame.call(arguments, 1);
        let session = frame.session();
        if let Some(stop) = session.stopped {
            return Err(frame.raise(stop.text()));
        }
        let script_protocol = session.protocol;
        let mut writer = ReplyWriter::within(out, call.protocol, call.reply_limit);
        outcome = answer::write(frame, &mut writer, script_protocol);
        Ok(())
    });
    let Err(failure) = run else { return outcome };
    out.truncate(start);
    report(&failure, name, out);
    Outcome::Error { counted: failure.counted }
}

/// A new Lua state with its sandbox.
pub(crate) fn fresh_vm(options: &Options, whose: Whose) -> Vm {
    let mut vm = Vm::new(Session::new(options.seed, options.source_limit), options.held.clone());
    vm.protect(&mut |frame| sandbox::build(frame, options, whose))
        .expect("the sandbox is built from sources of our own");
    vm.collect();
    vm.set_memory_limit(options.memory_limit);
    vm
}

/// Writes `failure` as the error reply of the script or function `name`.
fn report(failure: &Failure, name: &[u8], out: &mut Vec<u8>) {
    let mut text = failure.text.clone();
    text.extend_from_slice(b" script: ");
    text.extend_from_slice(name);
    if let Some((source, line)) = &failure.at {
        text.extend_from_slice(b", on ");
        text.extend_from_slice(source);
        text.extend_from_slice(format!(":{line}.").as_bytes());
    }
    ReplyWriter::new(out, Protocol::Resp2).error(&text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trial::Trial;

    fn eval(engine: &mut Engine, source: &str, keys: &[&[u8]], argv: &[&[u8]]) -> String {
        let mut out = Vec::new();
        let id = engine.load(source.as_bytes()).unwrap();
        let call = Call { keys, argv, protocol: Protocol::Resp2, reply_limit: usize::MAX };
        engine.eval(&id, &call, &mut Trial::default(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_call_sees_its_own_keys_and_arguments_and_nothing_of_earlier_ones() {
        let mut engine = Engine::new(Options::default());
        let source = "local n = #KEYS return {KEYS[1] or '-', ARGV[1] or '-', n, #ARGV, KEYS.left or 'clean'}";
        for (keys, argv, reply) in [
            (&[&b"a"[..]][..], &[&b"x"[..], b"y"][..], "*5\r\n$1\r\na\r\n$1\r\nx\r\n:1\r\n:2\r\n$5\r\nclean\r\n"),
            (&[], &[b"z"], "*5\r\n$1\r\n-\r\n$1\r\nz\r\n:0\r\n:1\r\n$5\r\nclean\r\n"),
            (&[b"b"], &[], "*5\r\n$1\r\nb\r\n$1\r\n-\r\n:1\r\n:0\r\n$5\r\nclean\r\n"),
        ] {
            assert_eq!(eval(&mut engine, source, keys, argv), reply);
            eval(
                &mut engine,
                "KEYS.left = 1 setmetatable(KEYS, {__index = function() return 'bad' end}) ARGV[7] = 7",
                &[b"k"],
                &[],
            );
        }
        assert_eq!(eval(&mut engine, "return {unpack(ARGV)}", &[], &[b"1", b"2"]), "*2\r\n$1\r\n1\r\n$1\r\n2\r\n");
    }

    #[test]
    fn what_scripts_leave_behind_goes_when_it_is_much() {
        let held = Held::default();
        let mut engine = Engine::new(Options { held: held.clone(), memory_limit: 64 << 20, ..Options::default() });
        assert!(!engine.tidy() && held.passing() == 0);
        let at_rest = held.bytes();
        eval(&mut engine, "local all = {} for at = 1, 10 do all[at] = string.rep('x', 1000000) .. at end", &[], &[]);
        assert!(held.passing() > 8_000_000, "{held:?}");
        assert!(engine.tidy() && held.passing() == 0 && held.bytes() < at_rest + (1 << 20), "{held:?}");
        let too_much = "local all = {} for at = 1, 100 do all[at] = string.rep('x', 1000000) .. at end";
        assert!(eval(&mut engine, too_much, &[], &[]).contains("not enough memory"));
        assert!(engine.tidy() && !engine.tidy());
        engine.flush();
        assert!(held.bytes() < at_rest + (1 << 20), "{held:?}");
    }
}
