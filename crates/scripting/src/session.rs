//! The data that the native functions of one Lua state share: the host of the running script, the script's settings,
//! and reusable buffers.

use std::cell::Cell;
use std::ptr::NonNull;

use quorate_resp::Protocol;

use crate::host::{Host, Stop};
use crate::library::Registry;
use crate::lua::Failure;
use crate::random::Rand48;

/// Loops, calls and returns between two calls of [`Host::should_stop`].
const CHECK_INTERVAL: u32 = 4096;

thread_local! {
    /// Safepoints until the thread's script asks its host again. Finding the session would take a call at each of them.
    static UNTIL_CHECK: Cell<u32> = const { Cell::new(CHECK_INTERVAL) };
}

/// Counts a safepoint, and returns whether it is time for [`Session::ask`].
#[inline]
pub(crate) fn is_check_due() -> bool {
    UNTIL_CHECK.set(UNTIL_CHECK.get() - 1);
    UNTIL_CHECK.get() == 0
}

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
        UNTIL_CHECK.set(CHECK_INTERVAL);
    }

    pub(crate) fn end(&mut self) {
        self.host = None;
    }

    pub(crate) fn host(&mut self) -> Option<&mut dyn Host> {
        // SAFETY: between `begin` and `end` the host is borrowed for this session alone. The borrow that this function
        // lends ends before the next one begins.
        self.host.map(|mut host| unsafe { host.as_mut() })
    }

    /// Asks the host whether the script must end. After the first yes, every safepoint returns true.
    pub(crate) fn ask(&mut self) -> bool {
        if self.stopped.is_none() {
            self.stopped = self.host().and_then(|host| host.should_stop());
        }
        UNTIL_CHECK.set(if self.stopped.is_some() { 1 } else { CHECK_INTERVAL });
        self.stopped.is_some()
    }
}
