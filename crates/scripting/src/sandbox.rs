//! Builds the globals that scripts see. They are those of Redis' Lua 5.1, and scripts can neither change nor leave
//! them.
//!
//! First, Luau's libraries are reduced to the names that Redis has. Then functions are added that Lua 5.1 has and Luau
//! lacks. Finally, every table that a script can reach becomes readonly: the globals, the libraries, the metatable of
//! strings. There is no `io`, `require`, `print`, `dofile` or `debug`, and no bytecode. `os` has only `clock`.

use std::ffi::{CStr, CString};

use crate::dialect::{compile_error, to_lua51};
use crate::engine::Options;
use crate::lua::{Frame, Kind, LUA_GCCOLLECT, LUA_GCCOUNT, LUA_GCCOUNTB, LUA_GCSTEP, Lines, Raised, Results, load};
use crate::{api, bit, cjson, cmsgpack, packing, random};

/// Functions of Luau's base library that always remain.
const BASE: &[&CStr] = &[
    c"_G",
    c"assert",
    c"error",
    c"gcinfo",
    c"getmetatable",
    c"ipairs",
    c"next",
    c"pairs",
    c"rawequal",
    c"rawget",
    c"rawset",
    c"select",
    c"setmetatable",
    c"tonumber",
    c"tostring",
    c"type",
    c"unpack",
];

/// Functions that `lua-enable-deprecated-api` enables.
const DEPRECATED: &[&CStr] = &[c"getfenv", c"setfenv", c"newproxy"];

const COROUTINE: &[&CStr] = &[c"create", c"resume", c"running", c"status", c"wrap", c"yield"];

const TABLE: &[&CStr] = &[c"concat", c"foreach", c"foreachi", c"getn", c"insert", c"maxn", c"remove", c"sort"];

const STRING: &[&CStr] = &[
    c"byte", c"char", c"find", c"format", c"gmatch", c"gsub", c"len", c"lower", c"match", c"rep", c"reverse", c"sub",
    c"upper",
];

const MATH: &[&CStr] = &[
    c"abs", c"acos", c"asin", c"atan", c"atan2", c"ceil", c"cos", c"cosh", c"deg", c"exp", c"floor", c"fmod", c"frexp",
    c"huge", c"ldexp", c"log", c"log10", c"max", c"min", c"modf", c"pi", c"pow", c"rad", c"sin", c"sinh", c"sqrt",
    c"tan", c"tanh",
];

/// The purpose of a sandbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Whose {
    /// Scripts. They find `KEYS` and `ARGV` among the globals.
    Scripts,
    /// Libraries of functions that a [`Whose::Newcomers`] sandbox has accepted, and calls of their functions.
    Functions,
    /// New libraries in FUNCTION LOAD. They find little more than the function that registers functions. Other Redis
    /// servers would refuse a library that uses more.
    Newcomers,
}

/// The fields of the `redis` table that new libraries find.
const FOR_NEWCOMERS: &[&CStr] = &[
    c"register_function",
    c"log",
    c"LOG_DEBUG",
    c"LOG_VERBOSE",
    c"LOG_NOTICE",
    c"LOG_WARNING",
    c"REDIS_VERSION",
    c"REDIS_VERSION_NUM",
    c"SERVER_NAME",
    c"VALKEY_VERSION",
    c"VALKEY_VERSION_NUM",
];

/// Builds the sandbox in an empty Lua state.
pub(crate) fn build(frame: &mut Frame<'_>, options: &Options, whose: Whose) -> Result<(), Raised> {
    frame.open_libraries();
    frame.push_globals();
    let globals = frame.top();
    prune(frame, globals, c"coroutine", COROUTINE);
    prune(frame, globals, c"table", TABLE);
    prune(frame, globals, c"string", STRING);
    prune(frame, globals, c"math", MATH);
    replace_by_prelude(frame, globals)?;
    add_functions(frame, globals);

    let mut keep: Vec<&CStr> = BASE.to_vec();
    keep.extend([c"pcall", c"xpcall", c"load", c"loadstring", c"collectgarbage", c"_VERSION"]);
    keep.extend([c"coroutine", c"table", c"string", c"math"]);
    if options.deprecated_api {
        keep.extend(DEPRECATED);
    }
    cut_down(frame, globals, &keep);
    add_libraries(frame, globals, options, whose);
    if whose == Whose::Scripts {
        for name in [c"KEYS", c"ARGV"] {
            frame.push_table(0, 0);
            frame.raw_set_field(globals, name);
        }
    }
    if whose == Whose::Newcomers {
        // `_G` stays, because it reveals nothing more. Luau reads the arguments of a call before the function. Without
        // `_G`, the error for `getmetatable(_G)` would name `_G` and not the missing function.
        cut_down(frame, globals, &[c"redis", c"server", c"_G"]);
        // `server` is the same table.
        frame.raw_get_field(globals, c"redis");
        let redis = frame.top();
        cut_down(frame, redis, FOR_NEWCOMERS);
        refuse_others(frame, redis);
        frame.pop(1);
    }
    lock(frame, globals);
    // With a safe environment, Luau would call its built-in functions even if their globals are removed.
    if whose != Whose::Newcomers {
        frame.set_safe_env(globals);
    }
    frame.pop(1);
    Ok(())
}

/// Reduces the library `name` to the fields in `keep`.
fn prune(frame: &mut Frame<'_>, globals: i32, name: &CStr, keep: &[&CStr]) {
    frame.raw_get_field(globals, name);
    let table = frame.top();
    cut_down(frame, table, keep);
    frame.pop(1);
}

/// Removes all fields of the table at index `table` that are not in `keep`.
fn cut_down(frame: &mut Frame<'_>, table: i32, keep: &[&CStr]) {
    let mut gone = Vec::new();
    let mut cursor = 0;
    while frame.step(table, &mut cursor) {
        let key = frame.top() - 1;
        let kept = frame.bytes(key).is_some_and(|name| keep.iter().any(|keep| keep.to_bytes() == name));
        if !kept && let Some(name) = frame.bytes(key).and_then(|name| CString::new(name).ok()) {
            gone.push(name);
        }
        frame.pop(2);
    }
    for name in gone {
        frame.push_nil();
        frame.raw_set_field(table, &name);
    }
}

/// Runs the part of the sandbox that is written in Lua, and installs its functions.
fn replace_by_prelude(frame: &mut Frame<'_>, globals: i32) -> Result<(), Raised> {
    if !load(frame, c"=sandbox", include_bytes!("sandbox.luau"), Lines::Dropped) {
        return Err(Raised);
    }
    let prelude = frame.top();
    frame.raw_get_field(globals, c"pcall");
    frame.raw_get_field(globals, c"xpcall");
    from_library(frame, globals, c"coroutine", c"resume");
    from_library(frame, globals, c"table", c"concat");
    frame.raw_get_field(globals, c"error");
    frame.push_function(c"loadstring", loadstring);
    frame.push_function(c"pcall", caught);
    frame.push_function(c"xpcall", heard);
    frame.push_function(c"pcall", proceed);
    frame.call(frame.top() - prelude, 1);
    let made = frame.top();
    for name in [c"pcall", c"xpcall", c"load"] {
        frame.raw_get_field(made, name);
        frame.raw_set_field(globals, name);
    }
    for (library, name) in [(c"coroutine", c"resume"), (c"table", c"setn")] {
        frame.raw_get_field(globals, library);
        let table = frame.top();
        frame.raw_get_field(made, name);
        frame.raw_set_field(table, name);
        frame.pop(1);
    }
    frame.pop(1);
    Ok(())
}

/// Pushes the field `name` of the library `library`.
fn from_library(frame: &mut Frame<'_>, globals: i32, library: &CStr, name: &CStr) {
    frame.raw_get_field(globals, library);
    let table = frame.top();
    frame.raw_get_field(table, name);
    frame.replace(table);
}

fn add_functions(frame: &mut Frame<'_>, globals: i32) {
    frame.set_function(globals, c"loadstring", loadstring);
    frame.set_function(globals, c"collectgarbage", collectgarbage);
    frame.push_bytes(b"Lua 5.1");
    frame.raw_set_field(globals, c"_VERSION");

    frame.raw_get_field(globals, c"math");
    let math = frame.top();
    frame.set_function(math, c"random", random::random);
    frame.set_function(math, c"randomseed", random::randomseed);
    frame.raw_get_field(math, c"fmod");
    frame.raw_set_field(math, c"mod");
    frame.pop(1);

    frame.raw_get_field(globals, c"string");
    let string = frame.top();
    frame.raw_get_field(string, c"gmatch");
    frame.raw_set_field(string, c"gfind");
    frame.pop(1);
}

fn add_libraries(frame: &mut Frame<'_>, globals: i32, options: &Options, whose: Whose) {
    api::push(frame, options.version, whose);
    frame.push_copy(frame.top());
    frame.raw_set_field(globals, c"server");
    frame.raw_set_field(globals, c"redis");
    cjson::push(frame);
    frame.raw_set_field(globals, c"cjson");
    cmsgpack::push(frame);
    frame.raw_set_field(globals, c"cmsgpack");
    packing::push(frame);
    frame.raw_set_field(globals, c"struct");
    bit::push(frame);
    frame.raw_set_field(globals, c"bit");
    frame.push_table(0, 1);
    let os = frame.top();
    frame.set_function(os, c"clock", clock);
    frame.raw_set_field(globals, c"os");
}

/// Makes all tables readonly that can be reached from the globals.
fn lock(frame: &mut Frame<'_>, globals: i32) {
    let mut cursor = 0;
    while frame.step(globals, &mut cursor) {
        let value = frame.top();
        // The globals contain themselves. They must become readonly last.
        if frame.kind(value) == Kind::Table && !frame.same(value, globals) {
            frame.set_readonly(value, true);
        }
        frame.pop(2);
    }
    frame.push_bytes(b"");
    if frame.push_metatable(frame.top()) {
        frame.set_readonly(frame.top(), true);
        frame.pop(1);
    }
    frame.pop(1);

    refuse_others(frame, globals);
    frame.set_readonly(globals, true);
}

/// Makes reads of missing fields in the table at index `table` fail.
fn refuse_others(frame: &mut Frame<'_>, table: i32) {
    frame.push_table(0, 1);
    let metatable = frame.top();
    frame.set_function(metatable, c"__index", nonexistent);
    frame.set_readonly(metatable, true);
    frame.set_metatable(table);
}

/// `__index` of the globals: reports a missing global.
fn nonexistent(frame: &mut Frame<'_>) -> Results {
    let name = frame.arg_bytes(2).unwrap_or(b"?");
    Err(raise_nonexistent(frame, name))
}

/// The error for a missing global.
pub(crate) fn raise_nonexistent(frame: &mut Frame<'_>, name: &[u8]) -> Raised {
    let text = [b"Script attempted to access nonexistent global variable '", name, b"'"].concat();
    frame.raise_here(&text)
}

/// Compiles a client's source, and pushes its function. The error is in the words of Lua 5.1.
pub(crate) fn compile(frame: &mut Frame<'_>, name: &CStr, source: &[u8]) -> Result<(), Vec<u8>> {
    if load(frame, name, source, Lines::Kept) {
        return Ok(());
    }
    Err(compile_error(frame.bytes(frame.top()).unwrap_or_default()).into_owned())
}

/// `loadstring(text [, name])`. The compiler refuses bytecode, because it is not valid source text.
fn loadstring(frame: &mut Frame<'_>) -> Results {
    let source = frame.check_bytes(1)?;
    let name = match frame.kind(2) {
        Kind::None | Kind::Nil => source,
        _ => frame.check_bytes(2)?,
    };
    let name = CString::new(name.split(|&byte| byte == 0).next().unwrap_or_default()).unwrap_or_default();
    let fits = source.len() <= frame.session().source_limit;
    let compiled = if fits { compile(frame, &name, source) } else { Err(b"chunk is too large".to_vec()) };
    let Err(complaint) = compiled else { return Ok(1) };
    frame.push_nil();
    frame.push_bytes(&complaint);
    Ok(2)
}

/// The error value that `pcall` returns: the text of a command's error, Lua's own errors in the words of Lua 5.1, any
/// other value unchanged. The error that ends a script is raised again.
fn caught(frame: &mut Frame<'_>) -> Results {
    proceed(frame)?;
    if frame.kind(1) == Kind::Table && frame.raw_get_field(1, c"err") == Kind::String {
        return Ok(1);
    }
    heard(frame)
}

/// The error value that a handler gets: Lua's own errors in the words of Lua 5.1, any other value unchanged.
fn heard(frame: &mut Frame<'_>) -> Results {
    match frame.kind(1) {
        Kind::None => frame.push_nil(),
        Kind::String => {
            let text = to_lua51(frame.bytes(1).unwrap_or_default()).into_owned();
            frame.push_bytes(&text);
        }
        _ => frame.push_copy(1),
    }
    Ok(1)
}

/// Raises the error again if the script must end.
pub(crate) fn proceed(frame: &mut Frame<'_>) -> Results {
    match frame.session().stopped {
        Some(stop) => Err(frame.raise(stop.text())),
        None => Ok(0),
    }
}

/// `collectgarbage([option [, number]])`. Options that stop or tune the collector have no effect.
fn collectgarbage(frame: &mut Frame<'_>) -> Results {
    let option = match frame.kind(1) {
        Kind::None | Kind::Nil => b"collect",
        _ => frame.check_bytes(1)?,
    };
    match option {
        b"collect" => {
            frame.collect(LUA_GCCOLLECT, 0);
            frame.push_number(0.0);
        }
        b"count" => {
            let bytes = f64::from(frame.collect(LUA_GCCOUNT, 0)) * 1024.0 + f64::from(frame.collect(LUA_GCCOUNTB, 0));
            frame.push_number(bytes / 1024.0);
        }
        b"step" => {
            let size = frame.number(2).unwrap_or_default().clamp(0.0, 1e6) as i32;
            let done = frame.collect(LUA_GCSTEP, size) != 0;
            frame.push_boolean(done);
        }
        b"stop" | b"restart" => frame.push_number(0.0),
        b"setpause" | b"setstepmul" => frame.push_number(200.0),
        _ => {
            let complaint = format!("invalid option '{}'", String::from_utf8_lossy(option));
            return Err(frame.argument_error(1, &complaint));
        }
    }
    Ok(1)
}

/// `os.clock()`: seconds since an arbitrary moment.
fn clock(frame: &mut Frame<'_>) -> Results {
    let seconds = crate::lua::seconds();
    frame.push_number(seconds);
    Ok(1)
}
