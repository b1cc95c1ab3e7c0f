//! The intended differences between our server and Redis 7.0.15, with their reasons.

/// Globals that only Redis has: an internal function, and a function for bytecode.
pub(crate) const MISSING_GLOBALS: &[&str] = &["__redis__err__handler", "string.dump function"];

/// Globals that Redis 7.0 lacks: Redis 8's clock, Valkey's fields of `redis`, and its name for that table.
pub(crate) const ADDED_GLOBALS: &[&str] = &[
    "os",
    "os.clock function",
    "redis.SERVER_NAME string",
    "redis.VALKEY_VERSION string",
    "redis.VALKEY_VERSION_NUM number",
    "server",
];

const CALLS_NIL: &str = "-ERR user_script:1: attempt to call a nil value";
const INDEXES_NIL: &str = "-ERR user_script:1: attempt to index a nil value";
const NO_VALUE: &str = "-ERR user_script:1: bad argument #1 to '?' (value expected)";
const TOO_DEEP: &str = "-ERR user_script:1: stack overflow (the data is nested too deeply)";

/// The scripts with a different reply: each one's line in its file, and a part of our reply that identifies it.
pub(crate) const DIFFERENCES: &[(&str, &str)] = &[
    // Redis 7.2 writes doubles in the fewest digits, 7.0 with 17.
    ("return {double=0.1}", "0.1"),
    ("return {double=0/0}", "nan"),
    ("return {double=1e300}", "1e+300"),
    ("return {double=2^60}", "1152921504606846976"),
    // Redis 8 refuses a wrong number of arguments in these words.
    (r#"return redis.acl_check_cmd("get")"#, "-ERR Wrong number of args for redis.acl_check_cmd()"),
    // Luau does not know the name of what is nil.
    ("redis.foo()", CALLS_NIL),
    ("local t=nil return t.x", INDEXES_NIL),
    ("local t=nil return t[1]", INDEXES_NIL),
    ("local t=nil t.x=1", INDEXES_NIL),
    ("local t={} t.x.y=1", INDEXES_NIL),
    ("local t={} t.x()", CALLS_NIL),
    ("return select(2,pcall(function() local x=nil; return x() end))", "user_script:1: attempt to call a nil value"),
    ("return math.round(1.5)", CALLS_NIL),
    ("return math.clamp(5,1,3)", CALLS_NIL),
    ("return table.unpack({1})", CALLS_NIL),
    ("local math=math return math.sign(-3)", CALLS_NIL),
    ("local u=table.unpack return u({1})", CALLS_NIL),
    // Luau's compiler does not tell what stands nearby.
    ("syntax error here", "-ERR Error compiling script (new function): user_script:1: '=' expected"),
    ("return 'abc", "-ERR Error compiling script (new function): user_script:1: unfinished string"),
    // Luau does not know (or knows better) what the function is called.
    ("local a,b=pcall() return b", "-ERR bad argument #1 to '?' (value expected)"),
    (r#"return tostring(select(2,loadstring("error('x')","=foo")))"#, NO_VALUE),
    ("tostring()", NO_VALUE),
    ("return select(2,pcall(string.rep))", "bad argument #1 to 'rep' (string expected, got no value)"),
    ("return select(2,pcall(setmetatable,1,2))", "bad argument #1 to 'setmetatable' (table expected, got number)"),
    ("return {pcall(cjson.encode_max_depth,1,2)}", "bad argument #2 to 'encode_max_depth' (found too many arguments)"),
    // 1/0 is inf; Lua 5.1 confuses the constants 0 and -0.
    (
        concat!(
            r#"return {tostring(1e15),tostring(2^53),tostring(0.1),tostring(1/3),"#,
            r#"tostring(-0),tostring(1e100),tostring(0/0),tostring(-(0/0)),tostring(1/0),tostring(3.0)}"#
        ),
        "9.007199254741e+15",
    ),
    // Luau understands \x and \u in strings; in Lua 5.1 they are x and u.
    (r#"return "\x41\q\065""#, "AqA"),
    (
        r#"return cjson.encode("a\"b\\c/d\n\r\t\b\f\0\x7f\1 \127 \200é")"#,
        r#""a\\"b\\\\c\\/d\\n\\r\\t\\b\\f\\u0000\\u007f\\u0001 \\u007f \xc8\xc3\xa9""#,
    ),
    (
        r#"return cjson.decode('"\u00e9\u4e2d"')"#,
        "-ERR Error compiling script (new function): user_script:1: String literal contains malformed escape sequence",
    ),
    // There is no bytecode to be had, so there is no string.dump.
    ("return tostring(select(2,loadstring(string.dump(function() end))))", CALLS_NIL),
    ("return type(string.dump(function() end))", CALLS_NIL),
    // Luau counts the string itself among the arguments of its method.
    (r#"("x"):rep({})"#, "-ERR user_script:1: bad argument #2 to 'rep' (number expected, got table)"),
    // Luau refuses to sort a readonly table even if that would change nothing.
    ("table.sort(_G)", "-ERR Attempt to modify a readonly table"),
    // Luau's grammar is larger.
    ("local x = 5; return x // 2", ":2"),
    ("local t = {1} for k,v in t do end", ""),
    ("local x = 1 x += 1", ""),
    // Luau can yield out of pcall.
    ("local co=coroutine.create(function() pcall(coroutine.yield,1) return 2 end) return {coroutine.resume(co)}", "*2"),
    // Luau has no tail calls: recursion ends after 20000 levels.
    (
        "local function f(n) if n==0 then return 0 end return f(n-1) end return f(100000)",
        "-ERR user_script:1: stack overflow",
    ),
    // `os` is there, with `clock` alone, as in Redis 8.
    ("return os", "*0"),
    // The order of a table's keys is not defined, and differs.
    ("return cjson.encode({a=1,[1]=2})", r#"{"1":2,"a":1}"#),
    // Our own text.
    (r#"return type(cmsgpack.unpack(("\145"):rep(5000).."\1"))"#, TOO_DEEP),
    (r#"return type(cmsgpack.unpack(("\145"):rep(100000).."\1"))"#, TOO_DEEP),
    // The collector can't be tuned, and says 200 always.
    (
        concat!(
            r#"return {collectgarbage("collect"),collectgarbage("step"),collectgarbage("stop"),"#,
            r#"collectgarbage("restart"),collectgarbage("setpause",100)}"#
        ),
        r#":0\r\n:200"#,
    ),
];
