//! The data that the native functions of one Lua state share: the host of the running script, the script's settings,
//! and reusable buffers.

use std::ptr::NonNull;

use quorate_resp::Protocol;

use crate::host::{Host, Stop};
use crate::library::Registry;
use crate::lua::Failure;
use crate::random::Rand48;

/// Loops, calls and returns between two calls of [`Host::should_stop`].
const CHECK_INTERVAL: u32 = 4096;

/// The data that belongs to one Lua state.
pub(crate) struct Session {
    /// Whether a protected call is running. Stays true if a panic unwinds through the call.
    pub(crate) running: bool,
    /// The failure that the error handler has recorded.
    pub(crate) failure: Option<Failure>,
    /// The host of the running script; `None` while no script runs.
    host: Option<NonNull<dyn Host>>,
    /// The protocol version of the replies that the script gets.
    pub(crate) protocol: Protocol,
    /// The reason why the script must end. Once it is set, the script can't continue, even if it catches errors.
    pub(crate) stopped: Option<Stop>,
    until_check: u32,
    /// A reusable buffer for the replies of commands.
    pub(crate) reply: Vec<u8>,
    /// The state of `math.random`.
    pub(crate) random: Rand48,
    /// Maximum size of a source in bytes.
    pub(crate) source_limit: usize,
    /// The functions that the library has registered so far; `None` if no library is loading.
    pub(crate) registering: Option<Registry>,
}

impl Session {
    /// The session of a new Lua state; `seed` is for `math.random`.
    pub(crate) fn new(seed: u32, source_limit: usize) -> Session {
        Session {
            running: false,
            failure: None,
            host: None,
            protocol: Protocol::Resp2,
            stopped: None,
            until_check: CHECK_INTERVAL,
            reply: Vec::new(),
            random: Rand48::new(seed),
            source_limit,
            registering: None,
        }
    }

    /// Starts a script's call, which `host` serves until [`Session::end`].
    ///
    /// # Safety
    /// The caller calls [`Session::end`] before its borrow of the host is over, and does not use the host until then.
    pub(crate) unsafe fn begin(&mut self, host: &mut dyn Host) {
        // SAFETY: only the lifetime changes, and the caller vouches for it.
        let host = unsafe { std::mem::transmute::<NonNull<dyn Host + '_>, NonNull<dyn Host + 'static>>(host.into()) };
        self.host = Some(host);
        self.protocol = Protocol::Resp2;
        self.stopped = None;
        self.until_check = CHECK_INTERVAL;
    }

    pub(crate) fn end(&mut self) {
        self.host = None;
    }

    pub(crate) fn host(&mut self) -> Option<&mut dyn Host> {
        // SAFETY: between `begin` and `end` the host is borrowed for this session alone. The borrow that this function
        // lends ends before the next one begins.
        self.host.map(|mut host| unsafe { host.as_mut() })
    }

    /// Counts a safepoint, and asks the host at every [`CHECK_INTERVAL`]th. Returns whether the script must end.
    #[inline]
    pub(crate) fn tick(&mut self) -> bool {
        self.until_check -= 1;
        self.until_check == 0 && self.ask()
    }

    /// Asks the host whether the script must end. After the first yes, every safepoint returns true.
    pub(crate) fn ask(&mut self) -> bool {
        if self.stopped.is_none() {
            self.stopped = self.host().and_then(|host| host.should_stop());
        }
        self.until_check = if self.stopped.is_some() { 1 } else { CHECK_INTERVAL };
        self.stopped.is_some()
    }
}
