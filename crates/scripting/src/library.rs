//! Libraries of functions, which FUNCTION LOAD loads and FCALL calls.
//!
//! The first line of a library names it (`#!lua name=mylib`). The library runs once, when it is loaded, and registers
//! its functions. FCALL then calls them with keys and arguments. While a library is loading, it can reach the server
//! only through `redis.register_function` and `redis.log`.
//!
//! **Theory.** Each [`Functions`] has one Lua state, in which each library has run once. The local variables of a
//! library live as long as this state. So a host with several states has several copies of them.

use std::collections::HashSet;
use std::sync::Arc;

use foldhash::HashMap;
use quorate_resp::split_words;
use thiserror::Error;

use crate::api::refuse;
use crate::engine::{self, Call, Options, Outcome};
use crate::host::Host;
use crate::lua::{Frame, Kept, Kind, Results, Vm};
use crate::sandbox::{self, Whose};
use crate::shebang::Flags;

/// A library with the functions that it has registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    pub name: Vec<u8>,
    /// The whole source, with its first line.
    pub source: Arc<[u8]>,
    /// In the order of their registration; at least one.
    pub functions: Vec<Function>,
}

/// A function that a library has registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Function {
    pub name: Vec<u8>,
    /// The description that the library gives.
    pub description: Option<Vec<u8>>,
    pub flags: Flags,
}

/// A function that a library registers while it is loading.
struct Registered {
    function: Function,
    callback: Kept,
}

/// The functions that a library has registered so far.
#[derive(Default)]
pub(crate) struct Registry {
    in_order: Vec<Registered>,
    names: HashSet<Vec<u8>>,
}

/// The reason why a library can't be loaded. `Display` gives the text for the client, without the code ERR.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum LibraryError {
    /// The first line is invalid, for this reason.
    #[error("{0}")]
    Metadata(String),
    /// The compiler's error message.
    #[error("Error compiling function: {}", String::from_utf8_lossy(.0))]
    Compile(Vec<u8>),
    /// The library failed while it ran. The text is the error with its code.
    #[error("Error registering functions: {}", String::from_utf8_lossy(.0))]
    Run(Vec<u8>),
    /// The library registered no function.
    #[error("No functions registered")]
    NoFunctions,
}

/// A Lua state with the libraries that have run in it.
pub struct Functions {
    options: Options,
    vm: Vm,
    libraries: HashMap<Vec<u8>, HashMap<Vec<u8>, Kept>>,
}

impl Functions {
    pub fn new(options: Options) -> Functions {
        Functions { vm: engine::fresh_vm(&options, Whose::Functions), options, libraries: HashMap::default() }
    }

    /// A state that checks new libraries. It finds out which functions they register, and refuses libraries that use
    /// anything that is not available in FUNCTION LOAD. The functions can't run in this state.
    pub fn on_trial(options: Options) -> Functions {
        Functions { vm: engine::fresh_vm(&options, Whose::Newcomers), options, libraries: HashMap::default() }
    }

    /// Runs a library, and replaces an earlier one with this name. Calls only [`Host::should_stop`] and [`Host::log`].
    pub fn load(&mut self, source: &[u8], host: &mut dyn Host) -> Result<Library, LibraryError> {
        let (name, body) = split(source)?;
        if source.len() > self.options.source_limit {
            return Err(LibraryError::Compile(b"the library is too large".to_vec()));
        }
        let mut refused = None;
        self.vm.session().registering = Some(Registry::default());
        let run = self.vm.serve(host, &mut |frame| {
            match sandbox::compile(frame, c"@user_function", body) {
                Ok(()) => frame.call(0, 0),
                Err(complaint) => refused = Some(complaint),
            }
            sandbox::proceed(frame).map(drop)
        });
        let registered = self.vm.session().registering.take().unwrap_or_default().in_order;
        if let Some(complaint) = refused {
            return Err(LibraryError::Compile(complaint));
        }
        run.map_err(|failure| LibraryError::Run(failure.text))?;
        if registered.is_empty() {
            return Err(LibraryError::NoFunctions);
        }
        let mut functions = Vec::new();
        let mut callbacks = HashMap::default();
        for Registered { function, callback } in registered {
            callbacks.insert(function.name.clone(), callback);
            functions.push(function);
        }
        self.libraries.insert(name.clone(), callbacks);
        Ok(Library { name, source: source.into(), functions })
    }

    /// Whether the library has run in this state.
    pub fn has(&self, library: &[u8]) -> bool {
        self.libraries.contains_key(library)
    }

    /// Calls a function and appends its reply to `out`. Returns `None` and writes nothing if the function does not
    /// exist in this state.
    pub fn call(
        &mut self,
        library: &[u8],
        function: &[u8],
        call: &Call<'_>,
        host: &mut dyn Host,
        out: &mut Vec<u8>,
    ) -> Option<Outcome> {
        let callback = self.libraries.get(library)?.get(function)?;
        let push = |frame: &mut Frame<'_>| {
            frame.push_kept(callback);
            for strings in [call.keys, call.argv] {
                frame.push_table(strings.len(), 0);
                let table = frame.top();
                for (string, position) in strings.iter().zip(1..) {
                    frame.push_bytes(string);
                    frame.raw_set_index(table, position);
                }
            }
            2
        };
        Some(engine::run(&mut self.vm, &push, function, call, host, out))
    }

    /// Like [`Engine::tidy`](crate::Engine::tidy).
    pub fn tidy(&mut self) -> bool {
        self.vm.tidy()
    }

    /// Bytes that Lua's values use (`used_memory_vm_functions`).
    pub fn vm_memory(&self) -> usize {
        self.vm.memory()
    }
}

/// Parses the first line. Returns the library's name and the remaining source, which begins with the newline.
fn split(source: &[u8]) -> Result<(Vec<u8>, &[u8]), LibraryError> {
    let refuse = |why: &str| LibraryError::Metadata(why.to_owned());
    if !source.starts_with(b"#!") {
        return Err(refuse("Missing library metadata"));
    }
    let end = source.iter().position(|&byte| byte == b'\n').ok_or_else(|| refuse("Invalid library metadata"))?;
    let words = split_words(&source[..end]).filter(|words| !words.is_empty());
    let words = words.ok_or_else(|| refuse("Invalid library metadata"))?;
    let mut name = None;
    for word in &words[1..] {
        let Some((_, value)) = word.split_at_checked(5).filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")) else {
            return Err(refuse(&format!("Invalid metadata value given: {}", String::from_utf8_lossy(word))));
        };
        if name.replace(value.to_vec()).is_some() {
            return Err(refuse("Invalid metadata value, name argument was given multiple times"));
        }
    }
    let name = name.ok_or_else(|| refuse("Library name was not given"))?;
    if !is_name(&name) {
        return Err(refuse(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        ));
    }
    let engine = &words[0][2..];
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(refuse(&format!("Engine '{}' not found", String::from_utf8_lossy(engine))));
    }
    Ok((name, &source[end..]))
}

fn is_name(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// `redis.register_function(name, callback)` and
/// `redis.register_function{function_name=..., callback=..., flags=..., description=...}`
pub(crate) fn register_function(frame: &mut Frame<'_>) -> Results {
    register(frame).map(|()| 0).map_err(|complaint| refuse(frame, complaint))
}

fn register(frame: &mut Frame<'_>) -> Result<(), &'static str> {
    if frame.session().registering.is_none() {
        return Err("ERR redis.register_function can only be called on FUNCTION LOAD command");
    }
    let registered = match frame.arguments() {
        1 => from_table(frame)?,
        2 => from_values(frame)?,
        _ => return Err("ERR wrong number of arguments to redis.register_function"),
    };
    if !is_name(&registered.function.name) {
        return Err(
            "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
        );
    }
    let all = frame.session().registering.get_or_insert_default();
    if !all.names.insert(registered.function.name.clone()) {
        return Err("ERR Function already exists in the library");
    }
    all.in_order.push(registered);
    Ok(())
}

fn from_values(frame: &mut Frame<'_>) -> Result<Registered, &'static str> {
    let name = frame.arg_bytes(1).map(<[u8]>::to_vec);
    let name = name.ok_or("ERR first argument to redis.register_function must be a string")?;
    if frame.kind(2) != Kind::Function {
        return Err("ERR second argument to redis.register_function must be a function");
    }
    frame.push_copy(2);
    let function = Function { name, description: None, flags: Flags::default() };
    Ok(Registered { function, callback: frame.keep() })
}

fn from_table(frame: &mut Frame<'_>) -> Result<Registered, &'static str> {
    if frame.kind(1) != Kind::Table {
        return Err(
            "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing \
             named arguments).",
        );
    }
    let mut name = None;
    let mut description = None;
    let mut flags = Flags::default();
    let mut callback = None;
    let mut cursor = 0;
    while frame.step(1, &mut cursor) {
        let value = frame.top();
        let text = frame.bytes(value).map(<[u8]>::to_vec);
        match frame.bytes(value - 1).unwrap_or_default() {
            b"function_name" => {
                let wrong = "ERR function_name argument given to redis.register_function must be a string";
                name = Some(text.ok_or(wrong)?);
            }
            b"description" => {
                let wrong = "ERR description argument given to redis.register_function must be a string";
                description = Some(text.ok_or(wrong)?);
            }
            b"callback" if frame.kind(value) != Kind::Function => {
                return Err("ERR callback argument given to redis.register_function must be a function");
            }
            b"callback" => {
                frame.push_copy(value);
                callback = Some(frame.keep());
            }
            b"flags" => flags = flags_of(frame, value)?,
            _ => return Err("ERR unknown argument given to redis.register_function"),
        }
        frame.pop(2);
    }
    let name = name.ok_or("ERR redis.register_function must get a function name argument")?;
    let callback = callback.ok_or("ERR redis.register_function must get a callback argument")?;
    Ok(Registered { function: Function { name, description, flags }, callback })
}

fn flags_of(frame: &mut Frame<'_>, table: i32) -> Result<Flags, &'static str> {
    if frame.kind(table) != Kind::Table {
        return Err("ERR flags argument to redis.register_function must be a table representing function flags");
    }
    let mut flags = Flags::default();
    let mut position = 1;
    while frame.raw_get_index(table, position) == Kind::String {
        *flags.named(frame.bytes(frame.top()).unwrap_or_default()).ok_or("ERR unknown flag given")? = true;
        frame.pop(1);
        position += 1;
    }
    let ends = frame.kind(frame.top()) == Kind::Nil;
    frame.pop(1);
    if ends { Ok(flags) } else { Err("ERR unknown flag given") }
}

#[cfg(test)]
mod tests {
    use quorate_resp::Protocol;

    use super::*;
    use crate::host::Stop;
    use crate::trial::Trial;

    fn refusal(source: &str) -> String {
        Functions::new(Options::default()).load(source.as_bytes(), &mut Trial::default()).unwrap_err().to_string()
    }

    #[test]
    fn a_library_on_trial_finds_what_registers_functions_and_nothing_else() {
        let verdict = |body: &str| {
            let source = format!("#!lua name=a\n{body} redis.register_function('f', function() return math.pi end)");
            let library = Functions::on_trial(Options::default()).load(source.as_bytes(), &mut Trial::default());
            library.map_err(|error| error.to_string())
        };
        assert!(verdict("redis.log(redis.LOG_NOTICE, redis.REDIS_VERSION)").is_ok());
        assert!(verdict("server.log(server.LOG_NOTICE, server.SERVER_NAME .. server.VALKEY_VERSION)").is_ok());
        assert!(verdict("server.register_function('g', function() return server.call('PING') end)").is_ok());
        for (body, name) in [
            ("local low = math.floor(1.5)", "math"),
            ("local text = tostring(1)", "tostring"),
            ("redis.call('PING')", "call"),
            ("server.call('PING')", "call"),
            ("redis.redis.call('PING')", "redis"),
            ("local all = getmetatable(_G)", "getmetatable"),
        ] {
            let why = verdict(body).unwrap_err();
            assert!(
                why.ends_with(&format!("attempted to access nonexistent global variable '{name}'")),
                "{body}: {why}"
            );
        }
    }

    #[test]
    fn the_first_line_names_the_library_or_is_refused_in_the_words_of_redis() {
        for (source, why) in [
            ("return 1", "Missing library metadata"),
            ("#!lua", "Invalid library metadata"),
            ("#!lua\n", "Library name was not given"),
            ("#!lua name=a foo=b\n", "Invalid metadata value given: foo=b"),
            ("#!lua name=a name=b\n", "Invalid metadata value, name argument was given multiple times"),
            ("#!js name=a\n", "Engine 'js' not found"),
            (
                "#!lua name=a-b\n",
                "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long",
            ),
            ("#!lua name=a\nreturn 1", "No functions registered"),
        ] {
            assert_eq!(refusal(source), why);
        }
    }

    #[test]
    fn what_goes_wrong_while_a_library_is_loaded_is_told_with_its_line() {
        let at = |rest: &str| refusal(&format!("#!lua name=a\n{rest}"));
        let prefix = "Error registering functions: ERR ";
        for (rest, why) in [
            ("return x", "user_function:2: Script attempted to access nonexistent global variable 'x'"),
            ("redis.call('ping')", "user_function:2: Script attempted to access nonexistent global variable 'call'"),
            ("redis.setresp(3)", "user_function:2: Script attempted to access nonexistent global variable 'setresp'"),
            ("redis.register_function()", "wrong number of arguments to redis.register_function"),
            ("redis.register_function({}, 2)", "first argument to redis.register_function must be a string"),
            ("redis.register_function('x', 2)", "second argument to redis.register_function must be a function"),
            ("redis.register_function{bad = 1}", "unknown argument given to redis.register_function"),
            ("redis.register_function{function_name = 'x'}", "redis.register_function must get a callback argument"),
            ("redis.register_function{flags = {'hu'}}", "unknown flag given"),
            (
                "local f = function() end for i = 1, 2 do redis.register_function('x', f) end",
                "Function already exists in the library",
            ),
        ] {
            assert_eq!(at(rest), format!("{prefix}{why}"), "{rest}");
        }
        assert!(at("return x y").starts_with("Error compiling function: user_function:2:"));
    }

    #[test]
    fn a_library_that_is_not_done_in_time_is_given_up() {
        let mut host = Trial { stop: Some((2, Stop::LoadTimeout)), ..Trial::default() };
        let mut functions = Functions::new(Options::default());
        let error = functions.load(b"#!lua name=a\nwhile true do end", &mut host).unwrap_err();
        assert_eq!(error.to_string(), "Error registering functions: ERR FUNCTION LOAD timeout");
    }

    #[test]
    fn a_function_is_called_with_its_keys_and_arguments_and_keeps_what_is_local_to_its_library() {
        let source = b"#!lua name=lib\nlocal n = 0\nredis.register_function{function_name = 'f', description = 'd', \
            flags = {'no-writes'}, callback = function(keys, args) n = n + 1 return {keys[1], args[2], n} end}\n\
            redis.register_function('bad', function() return redis.call('echo') .. nil end)";
        let mut functions = Functions::new(Options::default());
        let mut host = Trial::default();
        let library = functions.load(source, &mut host).unwrap();
        assert_eq!(library.functions.len(), 2);
        assert_eq!(library.functions[0].flags.names().collect::<Vec<_>>(), ["no-writes"]);
        let call = Call { keys: &[b"k"], argv: &[b"x", b"y"], protocol: Protocol::Resp2, reply_limit: usize::MAX };
        for count in 1..3 {
            let mut out = Vec::new();
            assert_eq!(functions.call(b"lib", b"f", &call, &mut host, &mut out), Some(Outcome::Value));
            assert_eq!(String::from_utf8(out).unwrap(), format!("*3\r\n$1\r\nk\r\n$1\r\ny\r\n:{count}\r\n"));
        }
        let mut out = Vec::new();
        functions.call(b"lib", b"bad", &call, &mut host, &mut out);
        assert!(String::from_utf8(out).unwrap().ends_with(" script: bad, on @user_function:4.\r\n"));
        assert_eq!(functions.call(b"other", b"f", &call, &mut host, &mut Vec::new()), None);
    }
}
