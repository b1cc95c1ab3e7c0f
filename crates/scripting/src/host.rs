//! The interface between a script and the server that runs it.

use quorate_resp::Protocol;

/// Serves one call of a script: runs its commands, and decides everything that depends on keys or sockets. The engine
/// is in use during each of these calls, so a host must not call it.
pub trait Host {
    /// Runs the command `argv` (at least one word) and appends exactly one reply to `reply`, which may be an error. The
    /// protocol version is RESP2, or the last one passed to [`Host::set_protocol`]. The host makes all checks of a
    /// command in a script: its existence, arity, flags, keys and permissions.
    fn call(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>);

    /// As [`Host::call`], for a command whose reply matters only if it is an error.
    fn call_unread(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>) {
        self.call(argv, reply);
    }

    /// `redis.setresp`: sets the protocol version of the following replies.
    fn set_protocol(&mut self, protocol: Protocol);

    /// `redis.log`: writes a line to the server's log.
    fn log(&mut self, level: LogLevel, message: &[u8]);

    /// `redis.set_repl`: selects the destinations of the following commands' effects.
    fn set_replication(&mut self, replicate: Replicate);

    /// `redis.acl_check_cmd`: whether the script's user may run `argv`.
    ///
    /// # Errors
    /// If `argv` is no valid request.
    fn may_run(&mut self, argv: &[&[u8]]) -> Result<bool, InvalidRequest>;

    /// Whether the script must end. The engine asks before each command and every few thousand steps of a script. After
    /// an answer with a reason the script ends, even if it catches errors. Here a host can also notice that a script
    /// takes long, and serve waiting clients.
    fn should_stop(&mut self) -> Option<Stop>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// `redis.LOG_DEBUG`
    Debug,
    /// `redis.LOG_VERBOSE`
    Verbose,
    /// `redis.LOG_NOTICE`
    Notice,
    /// `redis.LOG_WARNING`
    Warning,
}

/// The destinations of a script's effects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replicate {
    /// Write them to the append-only file.
    pub aof: bool,
    /// Send them to the replicas.
    pub replicas: bool,
}

/// The reason why [`Host::may_run`] can't check a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidRequest {
    /// No command has this name.
    UnknownCommand,
    /// The command takes another number of arguments.
    WrongArity,
}

/// The reason why a script must end early.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// A client sent SCRIPT KILL.
    ScriptKill,
    /// A client sent FUNCTION KILL.
    FunctionKill,
    /// The server is shutting down.
    Shutdown,
    /// FUNCTION LOAD takes too long.
    LoadTimeout,
    /// The host runs the script again, and ignores the result of this run.
    Again,
}

impl Stop {
    /// The error for the script's caller.
    pub(crate) fn text(self) -> &'static [u8] {
        match self {
            Stop::ScriptKill => b"ERR Script killed by user with SCRIPT KILL...",
            Stop::FunctionKill => b"ERR Script killed by user with FUNCTION KILL.",
            Stop::LoadTimeout => b"ERR FUNCTION LOAD timeout",
            Stop::Again => b"ERR Script was stopped, because the server runs it again.",
            Stop::Shutdown => b"ERR Script stopped because the server shuts down.",
        }
    }
}
