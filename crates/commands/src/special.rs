//! The commands for which the path of a request has rules of their own.

/// Commands with the same variant follow the same rules. Those with [`Special::None`] need only their flags and keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "most are the names of commands")]
pub enum Special {
    None,
    Multi,
    Exec,
    Discard,
    Watch,
    Unwatch,
    Quit,
    Reset,
    /// AUTH and HELLO.
    Login,
    Select,
    /// READONLY and READWRITE.
    ReadMode,
    Ping,
    Info,
    Debug,
    BgSave,
    Shutdown,
    Wait,
    WaitAof,
    ReplicaOf,
    ReplConf,
    Migrate,
    SetSlot,
    SyncSlots,
    Move,
    Copy,
    /// Its first argument is a script.
    Eval,
    /// Its first argument is the digest of a script.
    EvalSha,
    /// Its first argument is the name of a function.
    Fcall,
    ScriptLoad,
    ScriptExists,
    ConfigSet,
    /// GATEWAY ADOPT and GATEWAY SCRIPTS.
    OfGateway,
}

impl Special {
    /// Whether it ends an open transaction.
    pub fn ends_transaction(self) -> bool {
        matches!(self, Special::Exec | Special::Discard | Special::Reset)
    }

    /// Whether it runs at once between MULTI and EXEC.
    pub fn is_never_queued(self) -> bool {
        self.ends_transaction() || matches!(self, Special::Multi | Special::Watch | Special::Quit)
    }
}
