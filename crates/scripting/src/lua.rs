//! The Lua state with its unsafe parts: memory, protected calls and interrupts.
//!
//! This module runs native functions in protected calls, and limits the memory and the time of scripts. The sandbox
//! decides which functions scripts find, and the engine decides which scripts run.

mod caller;
mod frame;

use std::alloc::{Layout, alloc, dealloc, realloc};
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mlua::ffi;

pub(crate) use frame::{Frame, Kept, Kind, Raised, Results};
pub(crate) use mlua::ffi::{LUA_GCCOLLECT, LUA_GCCOUNT, LUA_GCCOUNTB, LUA_GCSTEP};

use crate::host::Host;
use crate::session::{Session, is_check_due};

#[cfg(panic = "abort")]
compile_error!(
    "Luau raises errors as C++ exceptions, which run through Rust frames: with panic = \"abort\" the first \
     script error would abort the process. Build with panic = \"unwind\"."
);

pub(crate) struct Vm {
    state: NonNull<ffi::lua_State>,
    /// Owned. The native functions use it, too, and find it through the state.
    session: NonNull<Session>,
    /// Owned. The allocator uses it, too.
    memory: NonNull<Memory>,
}

// SAFETY: a Luau state does not belong to a thread, and `&mut` allows only one thread at a time to use it. The session
// points to a host only while `serve` runs.
unsafe impl Send for Vm {}

/// The reason why a protected call failed, as the script's caller sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The error message with its code.
    pub(crate) text: Vec<u8>,
    /// The chunk and the line that caused the error.
    pub(crate) at: Option<(Vec<u8>, i32)>,
    /// Whether the failed command has already counted the error in the statistics.
    pub(crate) counted: bool,
}

/// Stack positions of the error handler and of the native function that runs tasks. [`Vm::new`] pushes both.
const HANDLER: c_int = 1;
const RUNNER: c_int = 2;

/// The code that a protected call runs.
pub(crate) type Task<'t> = dyn FnMut(&mut Frame<'_>) -> Result<(), Raised> + 't;

impl Vm {
    /// An empty state without libraries, globals and memory limit. `held` receives the number of bytes that Lua holds.
    pub(crate) fn new(session: Session, held: Held) -> Vm {
        let memory = Memory { used: 0, limit: usize::MAX, has_refused: false, held };
        let memory = NonNull::from(Box::leak(Box::new(memory)));
        let session = NonNull::from(Box::leak(Box::new(session)));
        // SAFETY: the allocator's record and the session outlive the state (see `drop`). There is no memory limit yet,
        // so no call here can raise an error.
        let state = unsafe {
            let state = NonNull::new(ffi::lua_newstate(allocate, memory.as_ptr().cast()))
                .expect("there is memory for an empty Lua state");
            let raw = state.as_ptr();
            (*ffi::lua_callbacks(raw)).userdata = session.as_ptr().cast::<c_void>();
            (*ffi::lua_callbacks(raw)).interrupt = Some(interrupt);
            ffi::lua_pushcclosurek(raw, handle_error, c"handler".as_ptr(), 0, None);
            ffi::lua_pushcclosurek(raw, run_task, c"runner".as_ptr(), 0, None);
            state
        };
        Vm { state, session, memory }
    }

    /// The data that this state's native functions share.
    pub(crate) fn session(&mut self) -> &mut Session {
        // SAFETY: `&mut self` means that no script runs, so no native function holds the session.
        unsafe { self.session.as_mut() }
    }

    /// Bytes of all live and dead values, without the reserve of the allocator.
    pub(crate) fn memory(&self) -> usize {
        let state = self.state.as_ptr();
        // SAFETY: reading the counts changes nothing.
        let (kilobytes, rest) = unsafe { (ffi::lua_gc(state, LUA_GCCOUNT, 0), ffi::lua_gc(state, LUA_GCCOUNTB, 0)) };
        kilobytes as usize * 1024 + rest as usize
    }

    /// As [`Vm::protect`], for a call of a script. The script's native functions reach `host`.
    pub(crate) fn serve(&mut self, host: &mut dyn Host, task: &mut Task<'_>) -> Result<(), Failure> {
        /// Takes the host away again, also if a panic unwinds.
        struct Serving<'v>(&'v mut Vm);

        impl Drop for Serving<'_> {
            fn drop(&mut self) {
                self.0.session().end();
            }
        }

        // SAFETY: the host is borrowed until this function returns, and `Serving` calls `end` before.
        unsafe { self.session().begin(host) };
        Serving(self).0.protect(task)
    }

    /// Runs `task`, and returns any error that it raises as a failure.
    pub(crate) fn protect(&mut self, mut task: &mut Task<'_>) -> Result<(), Failure> {
        let session = self.session();
        assert!(!session.running, "a panic has interrupted a script, so its Lua state can't be used any more");
        session.failure = None;
        session.running = true;
        let state = self.state.as_ptr();
        // SAFETY: `new` has pushed the handler and the runner at these positions, and there is room for two more
        // values. The runner gets what it needs: a pointer to the task, which is valid until the call ends.
        let status = unsafe {
            ffi::lua_pushvalue(state, RUNNER);
            ffi::lua_pushlightuserdata(state, (&raw mut task).cast());
            let status = ffi::lua_pcall(state, 1, 0, HANDLER);
            ffi::lua_settop(state, RUNNER);
            status
        };
        let session = self.session();
        session.running = false;
        match status {
            ffi::LUA_OK => Ok(()),
            status => Err(session.failure.take().unwrap_or_else(|| Failure::of_status(status))),
        }
    }

    /// Sets the memory limit of the state in bytes.
    pub(crate) fn set_memory_limit(&mut self, limit: usize) {
        // SAFETY: `&mut self` means that no script runs.
        unsafe { self.memory.as_mut() }.limit = limit;
    }

    /// Runs a full garbage collection.
    pub(crate) fn collect(&mut self) {
        // SAFETY: a full collection neither runs code nor raises errors. No other code holds the memory's record
        // afterwards.
        unsafe {
            ffi::lua_gc(self.state.as_ptr(), ffi::LUA_GCCOLLECT, 0);
            let memory = self.memory.as_mut();
            memory.has_refused = false;
            memory.held.0.at_rest.store(2 * memory.used + GARBAGE_MAX, Ordering::Relaxed);
        }
    }

    /// Collects garbage if there may be much, and returns whether it did.
    pub(crate) fn tidy(&mut self) -> bool {
        // SAFETY: `&mut self` means that no script runs.
        let memory = unsafe { self.memory.as_ref() };
        let is_much = memory.has_refused || memory.held.passing() > 0;
        if is_much {
            self.collect();
        }
        is_much
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        // SAFETY: the state is valid and is not used again. The session and the memory record were leaked from boxes,
        // and no pointer to them remains once the state is closed.
        unsafe {
            ffi::lua_close(self.state.as_ptr());
            drop(Box::from_raw(self.session.as_ptr()));
            drop(Box::from_raw(self.memory.as_ptr()));
        }
    }
}

impl Failure {
    /// The failure if not even the error handler could run.
    fn of_status(status: c_int) -> Failure {
        let text: &[u8] = match status {
            ffi::LUA_ERRMEM => b"ERR not enough memory",
            _ => b"ERR error in error handling",
        };
        Failure { text: text.to_vec(), at: None, counted: false }
    }

    /// The failure that the error value at index 1 describes. Calls no function that could raise another error.
    fn of_value(frame: &mut Frame<'_>) -> Failure {
        let levels = (1..).take_while(|level| frame.has_level(*level));
        let at = levels.filter_map(|level| frame.location(level)).map(|at| (at.source, at.line)).next();
        if let Some(stop) = frame.session().stopped {
            return Failure { text: stop.text().to_vec(), at, counted: false };
        }
        let mut text = b"ERR ".to_vec();
        let mut counted = false;
        match frame.kind(1) {
            Kind::Table => {
                if frame.raw_get_field(1, c"err") == Kind::String {
                    text = frame.bytes(frame.top()).unwrap_or_default().to_vec();
                } else {
                    text.extend_from_slice(b"unknown error");
                }
                frame.raw_get_field(1, c"ignore_error_stats_update");
                counted = frame.truthy(frame.top());
            }
            Kind::String => text.extend_from_slice(&crate::dialect::to_lua51(frame.bytes(1).unwrap_or_default())),
            Kind::Number => {
                text.extend_from_slice(
                    quorate_values::DoubleText::general(frame.number(1).unwrap_or_default(), 14).as_bytes(),
                );
            }
            Kind::Boolean => text.extend_from_slice(if frame.truthy(1) { b"true" } else { b"false" }),
            Kind::Nil | Kind::None => text.extend_from_slice(b"nil"),
            _ => text.extend_from_slice(format!("(error object is a {} value)", frame.kind_name(1)).as_bytes()),
        }
        Failure { text, at, counted }
    }
}

/// The error handler of all protected calls. It records the failure while the stack still shows its position.
unsafe extern "C-unwind" fn handle_error(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls with a valid state; the frame ends with this function.
    let mut frame = unsafe { Frame::of(state) };
    let failure = Failure::of_value(&mut frame);
    frame.session().failure = Some(failure);
    frame.push_nil();
    1
}

/// Runs the task to which its argument points.
unsafe extern "C-unwind" fn run_task(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: only `protect` calls this function, with a pointer to a task that it holds exclusively until the call
    // ends. The state is valid, and the frame ends with this function.
    let outcome = unsafe {
        let task = &mut *ffi::lua_tolightuserdata(state, 1).cast::<&mut Task<'_>>();
        ffi::lua_settop(state, 0);
        task(&mut Frame::of(state))
    };
    match outcome {
        Ok(()) => 0,
        // SAFETY: the error value lies on top, and no Rust value is alive here.
        Err(Raised) => unsafe { ffi::lua_error(state) },
    }
}

/// Luau calls this function at every loop, call and return, and during pattern matching.
unsafe extern "C-unwind" fn interrupt(state: *mut ffi::lua_State, gc_state: c_int) {
    if gc_state >= 0 || !is_check_due() {
        return;
    }
    // SAFETY: the session outlives the state. No native function of this crate runs at a safepoint, so no other code
    // holds the session.
    let must_stop = unsafe { (*(*ffi::lua_callbacks(state)).userdata.cast::<Session>()).ask() };
    if must_stop {
        // SAFETY: the state is valid, and no Rust value is alive here.
        unsafe {
            ffi::lua_rawcheckstack(state, 1);
            ffi::lua_pushnil(state);
            ffi::lua_error(state)
        }
    }
}

/// Garbage in bytes that a state may always keep. It may also keep as much as it held after the last full collection.
const GARBAGE_MAX: usize = 1 << 20;

/// The number of bytes that Lua holds. All threads can read it.
#[derive(Debug, Clone, Default)]
pub struct Held(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    bytes: AtomicUsize,
    /// The most that may remain while no script runs. More triggers a collection.
    at_rest: AtomicUsize,
}

impl Held {
    /// All bytes that Lua holds.
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// The part of these bytes that will be freed when the running script ends, or earlier.
    pub fn passing(&self) -> usize {
        self.bytes().saturating_sub(self.0.at_rest.load(Ordering::Relaxed))
    }
}

/// The memory use of a state, and its limit, in bytes.
struct Memory {
    used: usize,
    limit: usize,
    /// Whether the allocator has refused memory since the last full collection.
    has_refused: bool,
    held: Held,
}

impl Memory {
    /// Records that a block has changed its size from `old` to `new` bytes.
    fn count(&mut self, old: usize, new: usize) {
        self.used = self.used - old + new;
        self.held.0.bytes.fetch_add(new.wrapping_sub(old), Ordering::Relaxed);
    }
}

/// Luau's allocator. It uses the program's allocator and counts the bytes.
unsafe extern "C" fn allocate(memory: *mut c_void, block: *mut c_void, old: usize, new: usize) -> *mut c_void {
    const ALIGNMENT: usize = 16;
    // SAFETY: `memory` is the box that belongs to the state, and one thread at a time uses the state.
    let memory = unsafe { &mut *memory.cast::<Memory>() };
    let layout = |size| Layout::from_size_align(size, ALIGNMENT).ok();
    let kept = if block.is_null() { 0 } else { old };
    if new == 0 {
        if !block.is_null()
            && let Some(layout) = layout(old)
        {
            memory.count(old, 0);
            // SAFETY: the block was allocated here with this layout.
            unsafe { dealloc(block.cast(), layout) };
        }
        return ptr::null_mut();
    }
    let Some(new_layout) = layout(new) else { return ptr::null_mut() };
    if new > kept && memory.used - kept > memory.limit.saturating_sub(new) {
        memory.has_refused = true;
        return ptr::null_mut();
    }
    let made = match (block.is_null(), layout(old)) {
        // SAFETY: the size is not zero.
        (true, _) => unsafe { alloc(new_layout) },
        // SAFETY: the block was allocated here with this layout, and the new size is not zero.
        (false, Some(old_layout)) => unsafe { realloc(block.cast(), old_layout, new) },
        (false, None) => ptr::null_mut(),
    };
    if !made.is_null() {
        memory.count(kept, new);
    }
    made.cast()
}

/// Whether a function keeps its line numbers, which error messages then contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lines {
    Kept,
    Dropped,
}

/// A name in the null-terminated lists that Luau's compiler expects.
#[repr(transparent)]
struct Name(*const c_char);

// SAFETY: the names are static and never changed.
unsafe impl Sync for Name {}

/// Built-in functions that Redis lacks. The compiler would otherwise call them directly, past the sandbox.
#[rustfmt::skip]
static DISABLED_BUILTINS: &[Name] = &[
    Name(c"typeof".as_ptr()), Name(c"rawlen".as_ptr()), Name(c"table.unpack".as_ptr()),
    Name(c"math.clamp".as_ptr()), Name(c"math.sign".as_ptr()), Name(c"math.round".as_ptr()),
    Name(c"math.lerp".as_ptr()), Name(c"math.isnan".as_ptr()), Name(c"math.isinf".as_ptr()),
    Name(c"math.isfinite".as_ptr()), Name(c"bit32.arshift".as_ptr()), Name(c"bit32.band".as_ptr()),
    Name(c"bit32.bnot".as_ptr()), Name(c"bit32.bor".as_ptr()), Name(c"bit32.bxor".as_ptr()),
    Name(c"bit32.btest".as_ptr()), Name(c"bit32.extract".as_ptr()), Name(c"bit32.lrotate".as_ptr()),
    Name(c"bit32.lshift".as_ptr()), Name(c"bit32.replace".as_ptr()), Name(c"bit32.rrotate".as_ptr()),
    Name(c"bit32.rshift".as_ptr()), Name(c"bit32.countlz".as_ptr()), Name(c"bit32.countrz".as_ptr()),
    Name(c"bit32.byteswap".as_ptr()), Name(c"buffer.readi8".as_ptr()), Name(c"buffer.readu8".as_ptr()),
    Name(c"buffer.writei8".as_ptr()), Name(c"buffer.writeu8".as_ptr()), Name(c"buffer.readi16".as_ptr()),
    Name(c"buffer.readu16".as_ptr()), Name(c"buffer.writei16".as_ptr()), Name(c"buffer.writeu16".as_ptr()),
    Name(c"buffer.readi32".as_ptr()), Name(c"buffer.readu32".as_ptr()), Name(c"buffer.writei32".as_ptr()),
    Name(c"buffer.writeu32".as_ptr()), Name(c"buffer.readf32".as_ptr()), Name(c"buffer.writef32".as_ptr()),
    Name(c"buffer.readf64".as_ptr()), Name(c"buffer.writef64".as_ptr()), Name(c"buffer.readinteger".as_ptr()),
    Name(c"buffer.writeinteger".as_ptr()), Name(c"vector.create".as_ptr()), Name(c"vector.magnitude".as_ptr()),
    Name(c"vector.normalize".as_ptr()), Name(c"vector.cross".as_ptr()), Name(c"vector.dot".as_ptr()),
    Name(c"vector.floor".as_ptr()), Name(c"vector.ceil".as_ptr()), Name(c"vector.abs".as_ptr()),
    Name(c"vector.sign".as_ptr()), Name(c"vector.clamp".as_ptr()), Name(c"vector.min".as_ptr()),
    Name(c"vector.max".as_ptr()), Name(c"vector.lerp".as_ptr()), Name(ptr::null()),
];

/// Compiles `source`. Pushes the function and returns true, or pushes the error message and returns false.
pub(crate) fn load(frame: &mut Frame<'_>, chunk_name: &CStr, source: &[u8], lines: Lines) -> bool {
    let source = crate::varargs::declare_arg(source);
    let mut options = ffi::lua_CompileOptions::default();
    options.debugLevel = c_int::from(lines == Lines::Kept);
    options.disabledBuiltins = DISABLED_BUILTINS.as_ptr().cast();
    // SAFETY: the lists end in null. The result is the compiler's own bytecode, or its error message in the same
    // encoding. The frame's `load` requires no more.
    unsafe {
        let bytecode = ffi::luau_compile(&source, options);
        frame.load(chunk_name, &bytecode)
    }
}

/// Seconds since an arbitrary moment.
pub(crate) fn seconds() -> f64 {
    // SAFETY: the function takes no arguments and changes nothing.
    unsafe { ffi::lua_clock() }
}
