//! A native function's view of the Lua stack. It adds the bounds checks that Luau's C API lacks.
//!
//! **Errors.** Luau raises errors as C++ exceptions. A native function returns `Err(Raised)` with the error value on
//! top of the stack. [`enter`] raises the error after all Rust values are dropped. Luau itself can raise an error in
//! nearly every call below, for example when memory is short or a table is readonly. Such an exception passes through
//! the Rust frames under the `C-unwind` ABI and drops their values, so nothing leaks. For this reason the crate can't
//! be built with `panic = "abort"`.
//!
//! **Indices** count from 1, the bottom of the frame. A read beyond the top returns "none". The arguments of a function
//! stay in place until it returns, because [`Frame::pop`] can't remove them. So
//! [`Frame::arg_bytes`] can lend an argument's bytes for the lifetime of the frame.

use std::ffi::{CStr, c_char, c_int};
use std::marker::PhantomData;

use mlua::ffi;

use super::Session;

/// The error value is on top of the stack and must still be raised.
#[derive(Debug)]
pub(crate) struct Raised;

/// The number of results that a native function has left on top of the stack.
pub(crate) type Results = Result<c_int, Raised>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// There is no value at that index.
    None,
    Nil,
    Boolean,
    LightUserdata,
    Number,
    String,
    Table,
    Function,
    Userdata,
    Thread,
    /// Luau's integer, vector and buffer. Scripts can't create them in the sandbox.
    Foreign,
}

impl Kind {
    #[inline]
    fn of(code: c_int) -> Kind {
        match code {
            ffi::LUA_TNONE => Kind::None,
            ffi::LUA_TNIL => Kind::Nil,
            ffi::LUA_TBOOLEAN => Kind::Boolean,
            ffi::LUA_TLIGHTUSERDATA => Kind::LightUserdata,
            ffi::LUA_TNUMBER => Kind::Number,
            ffi::LUA_TSTRING => Kind::String,
            ffi::LUA_TTABLE => Kind::Table,
            ffi::LUA_TFUNCTION => Kind::Function,
            ffi::LUA_TUSERDATA => Kind::Userdata,
            ffi::LUA_TTHREAD => Kind::Thread,
            _ => Kind::Foreign,
        }
    }
}

/// The stack frame of a running native function.
pub(crate) struct Frame<'f> {
    state: *mut ffi::lua_State,
    /// Number of arguments, which are at the bottom of the frame.
    floor: c_int,
    lives: PhantomData<&'f ()>,
}

/// The entry point through which Luau calls the native function `F`.
///
/// # Safety
/// Only Luau may call it, with the state of the calling thread.
pub(crate) unsafe extern "C-unwind" fn enter<F>(state: *mut ffi::lua_State) -> c_int
where
    F: Fn(&mut Frame<'_>) -> Results + Copy + 'static,
{
    const { assert!(size_of::<F>() == 0, "a native function captures nothing") };
    // SAFETY: `F` has no bytes to read, and `push_function` got a value of this type.
    let function: F = unsafe { std::ptr::NonNull::<F>::dangling().read() };
    // SAFETY: Luau calls with a valid state, and the frame ends with this statement.
    let outcome = function(&mut unsafe { Frame::of(state) });
    match outcome {
        Ok(results) => results,
        // SAFETY: `Raised` guarantees an error value on top, and no Rust value is alive here.
        Err(Raised) => unsafe { ffi::lua_error(state) },
    }
}

impl<'f> Frame<'f> {
    /// The frame of the native function that runs on `state`.
    ///
    /// # Safety
    /// `state` is valid, and the frame is not used once the callback has returned.
    pub(super) unsafe fn of(state: *mut ffi::lua_State) -> Frame<'f> {
        // SAFETY: the caller's promise.
        let floor = unsafe { ffi::lua_gettop(state) };
        Frame { state, floor, lives: PhantomData }
    }

    pub(crate) fn session(&mut self) -> &mut Session {
        // SAFETY: the VM stores a pointer to its boxed session before the first function runs, and the box outlives the
        // state. While the session is borrowed, the frame is borrowed, too. So Luau can't run, and no other code can
        // use the session.
        unsafe { &mut *(*ffi::lua_callbacks(self.state)).userdata.cast::<Session>() }
    }

    /// Number of arguments of the function.
    pub(crate) fn arguments(&self) -> c_int {
        self.floor
    }

    /// Whether the function was called as a statement, so that nobody reads its results.
    pub(crate) fn is_statement(&self) -> bool {
        // SAFETY: the state is valid, and this is the frame of its running function.
        unsafe { super::caller::takes_no_result(self.state) }
    }

    /// The index of the top value; 0 if the frame is empty.
    pub(crate) fn top(&self) -> c_int {
        // SAFETY: the state is valid.
        unsafe { ffi::lua_gettop(self.state) }
    }

    #[inline]
    pub(crate) fn kind(&self, index: c_int) -> Kind {
        assert!(index > 0, "indices count from the bottom of the frame");
        // SAFETY: for a positive index beyond the top, Luau returns "none".
        Kind::of(unsafe { ffi::lua_type(self.state, index) })
    }

    /// The type's name in error messages.
    pub(crate) fn kind_name(&self, index: c_int) -> &'static str {
        match self.kind(index) {
            Kind::None => "no value",
            Kind::Nil => "nil",
            Kind::Boolean => "boolean",
            Kind::LightUserdata | Kind::Userdata => "userdata",
            Kind::Number => "number",
            Kind::String => "string",
            Kind::Table => "table",
            Kind::Function => "function",
            Kind::Thread => "thread",
            Kind::Foreign => "value",
        }
    }

    /// Whether the value at `index` exists and is neither nil nor false.
    pub(crate) fn truthy(&self, index: c_int) -> bool {
        assert!(index > 0, "indices count from the bottom of the frame");
        // SAFETY: as in `kind`.
        unsafe { ffi::lua_toboolean(self.state, index) != 0 }
    }

    /// The number at `index`. A string that spells a number is converted.
    #[inline]
    pub(crate) fn number(&self, index: c_int) -> Option<f64> {
        assert!(index > 0, "indices count from the bottom of the frame");
        let mut is_number = 0;
        // SAFETY: as in `kind`; `is_number` is a valid place.
        let number = unsafe { ffi::lua_tonumberx(self.state, index, &mut is_number) };
        (is_number != 0).then_some(number)
    }

    /// The bytes of the string at `index`. Numbers are not converted.
    #[inline]
    pub(crate) fn bytes(&self, index: c_int) -> Option<&[u8]> {
        if self.kind(index) != Kind::String {
            return None;
        }
        let mut length = 0;
        // SAFETY: there is a string at `index`. It lives while it is on the stack, and removing values from the stack
        // needs a mutable borrow of the frame.
        unsafe {
            let start = ffi::lua_tolstring(self.state, index, &mut length);
            Some(std::slice::from_raw_parts(start.cast::<u8>(), length))
        }
    }

    /// The bytes of the argument at `index`. A number is converted to its text.
    #[inline]
    pub(crate) fn arg_bytes(&self, index: c_int) -> Option<&'f [u8]> {
        assert!(index <= self.floor, "only arguments stay in place while the function runs");
        if !matches!(self.kind(index), Kind::String | Kind::Number) {
            return None;
        }
        let mut length = 0;
        // SAFETY: the value is a string or becomes one, and arguments stay in place until the frame ends.
        unsafe {
            let start = ffi::lua_tolstring(self.state, index, &mut length);
            Some(std::slice::from_raw_parts(start.cast::<u8>(), length))
        }
    }

    /// Whether the value at `index` is `cjson.null`.
    pub(crate) fn is_null(&self, index: c_int) -> bool {
        // SAFETY: the type was checked.
        self.kind(index) == Kind::LightUserdata && unsafe { ffi::lua_tolightuserdata(self.state, index) }.is_null()
    }

    #[inline]
    fn expect_table(&self, index: c_int) {
        assert!(self.kind(index) == Kind::Table, "the caller has checked that this is a table");
    }

    /// Ensures that there is room for two more values.
    #[inline]
    fn room(&mut self) {
        // SAFETY: the state is valid. If the stack exceeds its limit, Luau raises an error.
        unsafe { ffi::lua_rawcheckstack(self.state, 2) };
    }

    pub(crate) fn push_nil(&mut self) {
        self.room();
        // SAFETY: there is room.
        unsafe { ffi::lua_pushnil(self.state) };
    }

    pub(crate) fn push_boolean(&mut self, value: bool) {
        self.room();
        // SAFETY: there is room.
        unsafe { ffi::lua_pushboolean(self.state, c_int::from(value)) };
    }

    #[inline]
    pub(crate) fn push_number(&mut self, value: f64) {
        self.room();
        // SAFETY: there is room.
        unsafe { ffi::lua_pushnumber(self.state, value) };
    }

    #[inline]
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) {
        self.room();
        // SAFETY: there is room, and Luau copies the bytes.
        unsafe { ffi::lua_pushlstring_(self.state, bytes.as_ptr().cast::<c_char>(), bytes.len()) };
    }

    /// Pushes `cjson.null`.
    pub(crate) fn push_null(&mut self) {
        self.room();
        // SAFETY: there is room.
        unsafe { ffi::lua_pushlightuserdata(self.state, std::ptr::null_mut()) };
    }

    pub(crate) fn push_copy(&mut self, index: c_int) {
        assert!(0 < index && index <= self.top(), "there is a value to copy");
        self.room();
        // SAFETY: there is room and a value.
        unsafe { ffi::lua_pushvalue(self.state, index) };
    }

    pub(crate) fn push_globals(&mut self) {
        self.room();
        // SAFETY: there is room, and the pseudo-index is always valid.
        unsafe { ffi::lua_pushvalue(self.state, ffi::LUA_GLOBALSINDEX) };
    }

    /// Pushes an empty table with preallocated space for `array` elements and `fields` keys.
    #[inline]
    pub(crate) fn push_table(&mut self, array: usize, fields: usize) {
        const MOST: usize = 1 << 20;
        self.room();
        // SAFETY: there is room. The sizes are only hints, and small enough for a C int.
        unsafe { ffi::lua_createtable(self.state, array.min(MOST) as c_int, fields.min(MOST) as c_int) };
    }

    /// Pushes `function`. Error messages call it `name`.
    pub(crate) fn push_function<F>(&mut self, name: &'static CStr, function: F)
    where
        F: Fn(&mut Frame<'_>) -> Results + Copy + 'static,
    {
        self.push_closure(name, function, 0);
    }

    /// Stores `function` in the field `name` of the table at index `table`.
    pub(crate) fn set_function<F>(&mut self, table: c_int, name: &'static CStr, function: F)
    where
        F: Fn(&mut Frame<'_>) -> Results + Copy + 'static,
    {
        self.push_function(name, function);
        self.raw_set_field(table, name);
    }

    /// Pops `upvalues` values and pushes `function` with them as its upvalues. Luau counts them in a byte.
    pub(crate) fn push_closure<F>(&mut self, name: &'static CStr, _function: F, upvalues: u8)
    where
        F: Fn(&mut Frame<'_>) -> Results + Copy + 'static,
    {
        let upvalues = c_int::from(upvalues);
        assert!(self.top() - self.floor >= upvalues, "the upvalues lie above the arguments");
        self.room();
        // SAFETY: there is room and there are enough values; the name is static.
        unsafe { ffi::lua_pushcclosurek(self.state, enter::<F>, name.as_ptr(), upvalues, None) };
    }

    /// Pushes a userdata block with a copy of `value`. Lua's garbage collector frees it.
    pub(crate) fn push_block<T: Copy + 'static>(&mut self, value: T) {
        const { assert!(align_of::<T>() <= 8, "Luau aligns blocks to 8 bytes") };
        self.room();
        // SAFETY: there is room, and the block is large enough and sufficiently aligned for `T`.
        unsafe { ffi::lua_newuserdata(self.state, size_of::<T>()).cast::<T>().write(value) };
    }

    /// The userdata block in the first upvalue of the running function.
    ///
    /// # Safety
    /// The function was pushed with a block of exactly this `T` as its first upvalue.
    pub(crate) unsafe fn upvalue_block<T: Copy + 'static>(&mut self) -> &mut T {
        // SAFETY: the caller guarantees the type. The closure keeps the block alive, and the borrow of the frame keeps
        // all other code from using it.
        unsafe {
            let block = ffi::lua_touserdata(self.state, ffi::lua_upvalueindex(1)).cast::<T>();
            assert!(!block.is_null(), "the first upvalue is a block");
            &mut *block
        }
    }

    /// Removes `count` values from the top.
    #[inline]
    pub(crate) fn pop(&mut self, count: c_int) {
        let top = self.top();
        assert!(count >= 0 && top - count >= self.floor, "arguments stay in place");
        // SAFETY: the new top lies within the frame.
        unsafe { ffi::lua_settop(self.state, top - count) };
    }

    /// Pops the top value and stores it at `index`, which must be above the arguments.
    pub(crate) fn replace(&mut self, index: c_int) {
        assert!(index > self.floor && index <= self.top(), "arguments stay in place");
        // SAFETY: both places are within the frame.
        unsafe { ffi::lua_replace(self.state, index) };
    }

    /// Pushes element `position` of the table at index `table`, without metamethods.
    #[inline]
    pub(crate) fn raw_get_index(&mut self, table: c_int, position: c_int) -> Kind {
        self.expect_table(table);
        self.room();
        // SAFETY: there is a table and room.
        Kind::of(unsafe { ffi::lua_rawgeti_(self.state, table, position) })
    }

    /// Pushes field `name` of the table at index `table`, without metamethods.
    pub(crate) fn raw_get_field(&mut self, table: c_int, name: &CStr) -> Kind {
        self.expect_table(table);
        self.room();
        // SAFETY: there is a table and room.
        Kind::of(unsafe { ffi::lua_rawgetfield(self.state, table, name.as_ptr()) })
    }

    /// Pops a value and then its key, and stores both in the table at index `table`.
    #[inline]
    pub(crate) fn raw_set(&mut self, table: c_int) {
        self.expect_table(table);
        assert!(self.top() - self.floor >= 2, "the key and the value lie above the arguments");
        // SAFETY: there are a table and two values.
        unsafe { ffi::lua_rawset(self.state, table) };
    }

    /// Pops a value and stores it at `position` in the table at index `table`.
    #[inline]
    pub(crate) fn raw_set_index(&mut self, table: c_int, position: c_int) {
        self.expect_table(table);
        assert!(self.top() > self.floor, "the value lies above the arguments");
        // SAFETY: there are a table and a value.
        unsafe { ffi::lua_rawseti_(self.state, table, position) };
    }

    /// Pops a value and stores it in field `name` of the table at index `table`.
    pub(crate) fn raw_set_field(&mut self, table: c_int, name: &CStr) {
        self.expect_table(table);
        assert!(self.top() > self.floor, "the value lies above the arguments");
        // SAFETY: there are a table and a value.
        unsafe { ffi::lua_rawsetfield(self.state, table, name.as_ptr()) };
    }

    /// Pops a table and makes it the metatable of the table at index `table`.
    pub(crate) fn set_metatable(&mut self, table: c_int) {
        self.expect_table(table);
        self.expect_table(self.top());
        assert!(self.top() > self.floor, "the metatable lies above the arguments");
        // SAFETY: both are tables.
        unsafe { ffi::lua_setmetatable(self.state, table) };
    }

    /// Pushes the metatable of the value at `index`. Without a metatable, pushes nothing and returns false.
    pub(crate) fn push_metatable(&mut self, index: c_int) -> bool {
        assert!(0 < index && index <= self.top(), "there is a value");
        self.room();
        // SAFETY: there is a value and room.
        unsafe { ffi::lua_getmetatable(self.state, index) != 0 }
    }

    /// Whether both indices hold the same object or equal primitive values.
    pub(crate) fn same(&self, left: c_int, right: c_int) -> bool {
        assert!(left > 0 && right > 0, "indices count from the bottom of the frame");
        // SAFETY: for a positive index beyond the top, the result is false.
        unsafe { ffi::lua_rawequal(self.state, left, right) != 0 }
    }

    pub(crate) fn set_readonly(&mut self, index: c_int, readonly: bool) {
        self.expect_table(index);
        // SAFETY: there is a table.
        unsafe { ffi::lua_setreadonly(self.state, index, c_int::from(readonly)) };
    }

    /// Tells Luau that the globals at `index` never change, so that it may resolve them when it loads code.
    pub(crate) fn set_safe_env(&mut self, index: c_int) {
        self.expect_table(index);
        // SAFETY: there is a table.
        unsafe { ffi::lua_setsafeenv(self.state, index, 1) };
    }

    /// Pushes the key and the value after `cursor`, and advances the cursor. Start with 0. At the end of the table,
    /// returns false and pushes nothing.
    #[inline]
    pub(crate) fn step(&mut self, table: c_int, cursor: &mut c_int) -> bool {
        self.expect_table(table);
        self.room();
        // SAFETY: there is a table, and a cursor beyond its size ends the iteration.
        let next = unsafe { ffi::lua_rawiter(self.state, table, *cursor) };
        *cursor = next.max(0);
        next >= 0
    }

    /// Calls the function below the top `arguments` values, and replaces all of them by `results` values.
    pub(crate) fn call(&mut self, arguments: c_int, results: c_int) {
        assert!(arguments >= 0 && results >= 0, "the numbers of values are known");
        assert!(self.top() - self.floor > arguments, "the function and its arguments lie above our own");
        self.room();
        // SAFETY: there are a function and its arguments. An error passes through this frame.
        unsafe { ffi::lua_call(self.state, arguments, results) };
    }

    /// Adds those of Luau's libraries to the globals that the sandbox uses.
    pub(crate) fn open_libraries(&mut self) {
        self.room();
        let openers =
            [ffi::luaopen_base, ffi::luaopen_coroutine, ffi::luaopen_table, ffi::luaopen_string, ffi::luaopen_math];
        for open in openers {
            // SAFETY: there is room. These functions are meant to be called like this, and take no argument.
            unsafe {
                ffi::lua_pushcclosurek(self.state, open, std::ptr::null(), 0, None);
                ffi::lua_call(self.state, 0, 0);
            }
        }
    }

    /// Sets `KEYS` and `ARGV` for the running script. Both tables stay the same objects, because compiled scripts refer
    /// to them. Changes that an earlier script made to them are removed.
    pub(crate) fn set_call_globals(&mut self, keys: &[&[u8]], argv: &[&[u8]]) {
        let table = self.top() + 1;
        self.room();
        for (name, strings) in [(c"KEYS", keys), (c"ARGV", argv)] {
            // SAFETY: there is room for the table and for one value above it, and the table's type is checked before its use.
            unsafe {
                let kind = ffi::lua_rawgetfield(self.state, ffi::LUA_GLOBALSINDEX, name.as_ptr());
                assert!(kind == ffi::LUA_TTABLE, "no script can replace a global");
                ffi::lua_setreadonly(self.state, table, 0);
                ffi::lua_pushnil(self.state);
                ffi::lua_setmetatable(self.state, table);
                ffi::lua_cleartable(self.state, table);
                for (string, position) in strings.iter().zip(1..) {
                    ffi::lua_pushlstring_(self.state, string.as_ptr().cast::<c_char>(), string.len());
                    ffi::lua_rawseti_(self.state, table, position);
                }
                ffi::lua_settop(self.state, table - 1);
            }
        }
    }

    /// Pushes the function in `bytecode` and returns true. After an error, pushes the message and returns false.
    ///
    /// # Safety
    /// `bytecode` must come from Luau's own compiler, because the VM does not validate it.
    pub(super) unsafe fn load(&mut self, chunk_name: &CStr, bytecode: &[u8]) -> bool {
        self.room();
        // SAFETY: there is room, and the caller guarantees valid bytecode.
        unsafe {
            ffi::luau_load(self.state, chunk_name.as_ptr(), bytecode.as_ptr().cast(), bytecode.len(), 0) == ffi::LUA_OK
        }
    }

    /// Pops a value and stores it in the registry, where only [`Frame::push_kept`] finds it.
    pub(crate) fn keep(&mut self) -> Kept {
        assert!(self.top() > self.floor, "the value lies above the arguments");
        // SAFETY: there is a value on top.
        let reference = unsafe { ffi::lua_ref(self.state, -1) };
        self.pop(1);
        Kept(reference)
    }

    /// Lets the collector free a value that was kept.
    pub(crate) fn release(&mut self, kept: &Kept) {
        // SAFETY: the reference comes from `keep` in this state, and the call uses no stack.
        unsafe { ffi::lua_unref(self.state, kept.0) };
    }

    #[inline]
    pub(crate) fn push_kept(&mut self, kept: &Kept) {
        self.room();
        // SAFETY: there is room, and the registry is always a table.
        unsafe { ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, kept.0) };
    }

    /// Runs or tunes the garbage collector. `what` is one of the constants `LUA_GC*`.
    pub(crate) fn collect(&mut self, what: c_int, data: c_int) -> c_int {
        // SAFETY: Luau accepts every `what`, and returns -1 for unknown ones.
        unsafe { ffi::lua_gc(self.state, what, data) }
    }

    /// Pushes `text` as the error value.
    pub(crate) fn raise(&mut self, text: &[u8]) -> Raised {
        self.push_bytes(text);
        Raised
    }

    /// Pushes `text` as the error value, with the position of the calling script line in front.
    pub(crate) fn raise_here(&mut self, text: &[u8]) -> Raised {
        let Some(at) = self.location(1) else { return self.raise(text) };
        self.raise(&[&at.short_source, format!(":{}: ", at.line).as_bytes(), text].concat())
    }

    /// The error for an invalid argument, in the words of Lua 5.1.
    pub(crate) fn argument_error(&mut self, index: c_int, complaint: &str) -> Raised {
        let name = self.running_name();
        let text = format!("bad argument #{index} to '{}' ({complaint})", name.as_deref().unwrap_or("?"));
        self.raise_here(text.as_bytes())
    }

    /// The error for an argument that is not of type `wanted`.
    pub(crate) fn type_error(&mut self, index: c_int, wanted: &str) -> Raised {
        let complaint = format!("{wanted} expected, got {}", self.kind_name(index));
        self.argument_error(index, &complaint)
    }

    /// The argument at `index` as a string. Any other type but a number is an error.
    pub(crate) fn check_bytes(&mut self, index: c_int) -> Result<&'f [u8], Raised> {
        if index <= self.floor
            && let Some(bytes) = self.arg_bytes(index)
        {
            return Ok(bytes);
        }
        Err(self.type_error(index, "string"))
    }

    /// The argument at `index` as a number. A string must spell a number.
    pub(crate) fn check_number(&mut self, index: c_int) -> Result<f64, Raised> {
        self.number(index).ok_or_else(|| self.type_error(index, "number"))
    }

    /// The current line of the function at `level`; `None` for native code and beyond the last level.
    pub(crate) fn location(&self, level: c_int) -> Option<Location> {
        let mut record = std::mem::MaybeUninit::<ffi::lua_Debug>::zeroed();
        // SAFETY: the record is large enough and the options are valid. On success, Luau has set the fields that "sl"
        // requests. Their strings end in a zero byte. `short_src` may point into the record, so that must not move.
        unsafe {
            if ffi::lua_getinfo(self.state, level, c"sl".as_ptr(), record.as_mut_ptr()) == 0 {
                return None;
            }
            let record = record.assume_init_ref();
            (record.currentline > 0).then(|| Location {
                source: CStr::from_ptr(record.source).to_bytes().to_vec(),
                short_source: CStr::from_ptr(record.short_src).to_bytes().to_vec(),
                line: record.currentline,
            })
        }
    }

    pub(crate) fn has_level(&self, level: c_int) -> bool {
        // SAFETY: the state is valid.
        level < unsafe { ffi::lua_stackdepth(self.state) }
    }

    fn running_name(&mut self) -> Option<String> {
        let mut record = std::mem::MaybeUninit::<ffi::lua_Debug>::zeroed();
        // SAFETY: as in `location`, but with the option "n". The name may be null.
        unsafe {
            if ffi::lua_getinfo(self.state, 0, c"n".as_ptr(), record.as_mut_ptr()) == 0 {
                return None;
            }
            let name = record.assume_init_ref().name;
            (!name.is_null()).then(|| CStr::from_ptr(name).to_string_lossy().into_owned())
        }
    }
}

/// A line in a chunk.
pub(crate) struct Location {
    /// The chunk's name as it was passed to the compiler, with its leading `@` or `=`.
    pub(crate) source: Vec<u8>,
    /// The chunk's name in messages.
    pub(crate) short_source: Vec<u8>,
    /// Counted from 1.
    pub(crate) line: c_int,
}

/// A reference to a value in Lua's registry.
#[derive(Debug)]
pub(crate) struct Kept(c_int);

#[cfg(test)]
mod tests {
    use crate::trial::error_of;

    #[test]
    fn an_error_in_a_chunk_without_a_name_shows_its_source() {
        let expected = r#"ERR [string "cjson.decode()"]:1: bad argument #1 to 'decode' (expected 1 argument)"#;
        assert_eq!(error_of("loadstring('cjson.decode()')()"), expected);
    }
}
