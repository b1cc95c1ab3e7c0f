//! The request of a blocking command to wait.

use quorate_stdx::UnixMs;

/// The reply of a blocking command that got nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeoutReply {
    /// A null: BLMOVE and BRPOPLPUSH, if they must not block.
    Null,
    /// A null array: after a timeout, and all other commands.
    NullArray,
}

/// A command that waits, and is run again when one of its keys may serve it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Block {
    /// The keys to wait for, in the order in which the command looks at them.
    pub keys: Vec<Box<[u8]>>,
    /// End of the timeout; `None` waits forever.
    pub until: Option<UnixMs>,
    /// The reply when the timeout has passed.
    pub reply: TimeoutReply,
    /// The request to run again; `None` repeats the waiting request.
    pub again: Option<Vec<Vec<u8>>>,
    /// Whether to run it again also when one of its keys is removed or changes its type. It then replies with an error.
    pub wakes_on_loss: bool,
    /// Whether the passing of time may serve it, so that it is run again regularly. This needs `wakes_on_loss`.
    pub polls: bool,
}

impl Block {
    /// Waits for `keys`, and then repeats the same request.
    pub fn new(keys: &[&[u8]], until: Option<UnixMs>, reply: TimeoutReply) -> Block {
        let keys = keys.iter().map(|key| Box::from(*key)).collect();
        Block { keys, until, reply, again: None, wakes_on_loss: false, polls: false }
    }
}
