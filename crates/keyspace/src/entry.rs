//! An entry of the keyspace: key, value, expiry and access time in one allocation behind one pointer.
//!
//! Memory use is one of the product's figures, so a short string costs its bytes plus a 10-byte header:
//!
//! ```text
//!  0        4        8            8 or 16
//!  ┌────────┬────────┬───────────┬──────────────────────────────┬─────┬────────────────┐
//!  │ access │ key len│ expiry ms │ body                         │ key │ embedded value │
//!  │ kind   │        │ (if any)  │ u16 len, i64, raw, collection│     │ (if embedded)  │
//!  └────────┴────────┴───────────┴──────────────────────────────┴─────┴────────────────┘
//! ```
//!
//! A collection's own struct is the body. It lies beside the key, so a lookup that compares the key brings the struct
//! into the cache too.
//!
//! `access` holds the 24 bits of the LRU clock or LFU counter in its low part. Its high byte holds the kind and the
//! expiry flag. Allocations are rounded up to the allocator's size classes, so that a value of nearly the same length
//! is written in place.

mod raw_string;

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::mem::ManuallyDrop;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_stdx::UnixMs;
use quorate_values::dict::{Item, prefetch};
use quorate_values::{Hash, List, Set, StrRef, Stream, Value, ValueRef, ZSet, growth_class, parse_i64, size_class};

use self::raw_string::RawString;
pub use self::raw_string::SHARED;

/// Strings of up to this many bytes are always embedded.
const SHORT: usize = 64;
/// Longest embedded string in bytes. A longer one has its own allocation, which can grow in place.
const EMBED_MAX: usize = 1024;
const _: () = assert!(EMBED_MAX <= u16::MAX as usize, "the length is stored in two bytes");
const HEADER: usize = 8;
const EXPIRY: usize = 8;
const ALIGN: usize = 8;

const ACCESS_MASK: u32 = 0x00ff_ffff;
const HAS_EXPIRY: u32 = 0x0800_0000;
const KIND_SHIFT: u32 = 28;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
enum Kind {
    Int = 0,
    Embedded = 1,
    Raw = 2,
    List = 3,
    Set = 4,
    ZSet = 5,
    Hash = 6,
    Stream = 7,
}

impl Kind {
    fn of_bits(word: u32) -> Kind {
        const ALL: [Kind; 8] =
            [Kind::Int, Kind::Embedded, Kind::Raw, Kind::List, Kind::Set, Kind::ZSet, Kind::Hash, Kind::Stream];
        ALL[(word >> KIND_SHIFT) as usize & 7]
    }

    #[inline]
    const fn body_bytes(self) -> usize {
        // Arithmetic instead of a branch: each lookup needs this, and a branch on the word just fetched would wait for
        // it.
        BODY_BYTES.to_le_bytes()[self as usize] as usize
    }
}

/// Size of each kind's body in bytes, one byte per kind.
const BODY_BYTES: u64 = {
    let mut bytes = [8; 8];
    bytes[Kind::Embedded as usize] = size_of::<u16>() as u8;
    bytes[Kind::Raw as usize] = size_of::<RawString>() as u8;
    bytes[Kind::List as usize] = size_of::<List>() as u8;
    bytes[Kind::Set as usize] = size_of::<Set>() as u8;
    bytes[Kind::ZSet as usize] = size_of::<ZSet>() as u8;
    bytes[Kind::Hash as usize] = size_of::<Hash>() as u8;
    bytes[Kind::Stream as usize] = size_of::<Stream>() as u8;
    u64::from_le_bytes(bytes)
};

/// Whether a `T` can be borrowed in place (the allocation's alignment suffices) and its size fits into a byte. The
/// bounds are those of [`Entry`] and [`Record`], which hide the body's type from the compiler.
const fn can_be_body<T: Send + Sync>() -> bool {
    align_of::<T>() <= ALIGN && size_of::<T>() < 256
}
const _: () = assert!(can_be_body::<i64>() && can_be_body::<RawString>() && can_be_body::<List>());
const _: () = assert!(can_be_body::<Set>() && can_be_body::<ZSet>() && can_be_body::<Hash>());
const _: () = assert!(can_be_body::<Stream>());

/// Whether a string of `len` bytes belongs into its entry. It does not if two allocations take less memory, because header
/// and key would push it into the next size class.
#[inline]
fn embeds(key_len: usize, len: usize, expiry: Option<UnixMs>) -> bool {
    let own = |kind: Kind| HEADER + expiry.map_or(0, |_| EXPIRY) + kind.body_bytes() + key_len;
    len <= SHORT
        || len <= EMBED_MAX && size_class(own(Kind::Embedded) + len) <= size_class(own(Kind::Raw)) + size_class(len)
}

/// An owned entry; see the module's text. [`Record`] has the methods that read it.
pub struct Entry(NonNull<u8>);

/// A borrowed entry: a view of the bytes that an [`Entry`] points to.
#[repr(C)]
pub struct Record {
    /// Also written through shared references (the access time), under the slot's lock. It is atomic to make this
    /// sound, and relaxed to make it free.
    word: AtomicU32,
    key_len: u32,
    // Expiry, body, key and value follow.
}

// SAFETY: an entry owns everything that it points to, and `can_be_body` has checked that all of that is Send.
unsafe impl Send for Entry {}

// SAFETY: the pointer is unique, from the heap, and valid until `from_raw`.
unsafe impl Item for Entry {
    type Body = Record;

    #[inline]
    fn into_raw(self) -> NonNull<u8> {
        ManuallyDrop::new(self).0
    }

    #[inline]
    unsafe fn from_raw(raw: NonNull<u8>) -> Entry {
        Entry(raw)
    }

    #[inline]
    unsafe fn body<'a>(raw: NonNull<u8>) -> &'a Record {
        // SAFETY: the caller vouches for the pointer; each entry starts with a record.
        unsafe { raw.cast().as_ref() }
    }

    #[inline]
    fn key(body: &Record) -> &[u8] {
        body.key()
    }
}

impl std::ops::Deref for Entry {
    type Target = Record;
    #[inline]
    fn deref(&self) -> &Record {
        // SAFETY: we own the allocation, which starts with a record.
        unsafe { self.0.cast().as_ref() }
    }
}

/// A value that may be changed in place.
pub enum ValueMut<'a> {
    /// A string; change it with [`Entry::set_str`] or [`Entry::bytes_mut`].
    Str,
    List(&'a mut List),
    Set(&'a mut Set),
    ZSet(&'a mut ZSet),
    Hash(&'a mut Hash),
    Stream(&'a mut Stream),
}

impl Entry {
    /// Creates an entry without an expiry.
    pub fn new(key: &[u8], value: Value) -> Entry {
        match value {
            Value::Int(number) => Entry::int(key, number, None),
            Value::Str(bytes) if bytes.len() > EMBED_MAX => Entry::raw(key, bytes, None),
            Value::Str(bytes) => Entry::plain_string(key, &bytes, None),
            Value::List(list) => Entry::holding(Kind::List, key, None, *list),
            Value::Set(set) => Entry::holding(Kind::Set, key, None, *set),
            Value::ZSet(zset) => Entry::holding(Kind::ZSet, key, None, *zset),
            Value::Hash(hash) => Entry::holding(Kind::Hash, key, None, *hash),
            Value::Stream(stream) => Entry::holding(Kind::Stream, key, None, *stream),
        }
    }

    /// Creates a string entry from borrowed bytes; a canonical integer is stored as an integer.
    #[inline]
    pub fn string(key: &[u8], bytes: &[u8], expiry: Option<UnixMs>) -> Entry {
        match parse_i64(bytes) {
            Some(number) => Entry::int(key, number, expiry),
            None => Entry::plain_string(key, bytes, expiry),
        }
    }

    fn plain_string(key: &[u8], bytes: &[u8], expiry: Option<UnixMs>) -> Entry {
        if embeds(key.len(), bytes.len(), expiry) {
            return Entry::embedded(key, bytes, expiry);
        }
        let mut copy = Vec::with_capacity(size_class(bytes.len()));
        copy.extend_from_slice(bytes);
        Entry::raw(key, copy, expiry)
    }

    fn int(key: &[u8], number: i64, expiry: Option<UnixMs>) -> Entry {
        Entry::holding(Kind::Int, key, expiry, number)
    }

    #[inline]
    fn embedded(key: &[u8], bytes: &[u8], expiry: Option<UnixMs>) -> Entry {
        assert!(bytes.len() <= EMBED_MAX, "longer strings have their own allocation");
        let mut entry = Entry::blank(Kind::Embedded, key, expiry, bytes.len());
        // SAFETY: the length was checked, and `blank` has made room for that many bytes.
        unsafe { entry.write_embedded(bytes) };
        entry
    }

    fn raw(key: &[u8], bytes: Vec<u8>, expiry: Option<UnixMs>) -> Entry {
        Entry::holding(Kind::Raw, key, expiry, RawString::from(bytes))
    }

    /// An entry whose body is `body`, which must be of the kind's type.
    #[inline]
    fn holding<T>(kind: Kind, key: &[u8], expiry: Option<UnixMs>, body: T) -> Entry {
        debug_assert_eq!(size_of::<T>(), kind.body_bytes());
        let mut entry = Entry::blank(kind, key, expiry, 0);
        // SAFETY: there is room for a body of the kind's size, aligned as it needs.
        unsafe { entry.body_mut().cast::<T>().write(body) };
        entry
    }

    /// Allocates an entry, writes header and key, and leaves the body to the caller.
    #[inline]
    fn blank(kind: Kind, key: &[u8], expiry: Option<UnixMs>, embedded: usize) -> Entry {
        let key_len = u32::try_from(key.len()).expect("the parser refuses keys of 4 GiB");
        let expiry_bytes = if expiry.is_some() { EXPIRY } else { 0 };
        let total = HEADER + expiry_bytes + kind.body_bytes() + key.len() + embedded;
        let layout = Entry::layout(total);
        // SAFETY: the layout's size is not zero.
        let Some(pointer) = NonNull::new(unsafe { alloc(layout) }) else { handle_alloc_error(layout) };
        let word = (kind as u32) << KIND_SHIFT | if expiry.is_some() { HAS_EXPIRY } else { 0 };
        // SAFETY: the allocation is large enough for header, expiry, body and key.
        unsafe {
            pointer.as_ptr().expose_provenance();
            pointer.cast::<u32>().write(word);
            pointer.add(4).cast::<u32>().write(key_len);
            if let Some(at) = expiry {
                pointer.add(HEADER).cast::<i64>().write(at.0);
            }
            let key_at = pointer.add(HEADER + expiry_bytes + kind.body_bytes());
            key_at.as_ptr().copy_from_nonoverlapping(key.as_ptr(), key.len());
        }
        Entry(pointer)
    }

    fn layout(total: usize) -> Layout {
        Layout::from_size_align(size_class(total), ALIGN).expect("far below isize::MAX")
    }

    #[inline]
    fn body_mut(&mut self) -> *mut u8 {
        self.body().cast_mut()
    }

    /// # Safety
    /// The entry is of kind `Embedded`, `bytes` has at most [`EMBED_MAX`] bytes, and the allocation has room for them
    /// behind the key.
    unsafe fn write_embedded(&mut self, bytes: &[u8]) {
        let len = bytes.len() as u16;
        // SAFETY: the caller vouches for kind, length and room.
        unsafe {
            self.body_mut().cast::<u16>().write(len);
            let value_at = self.key_at().add(self.key_len()).cast_mut();
            value_at.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len());
        }
    }

    #[inline]
    pub fn value_mut(&mut self) -> ValueMut<'_> {
        // SAFETY: as in `value`, and the entry is held mutably.
        unsafe {
            match self.kind() {
                Kind::Int | Kind::Embedded | Kind::Raw => ValueMut::Str,
                Kind::List => ValueMut::List(&mut *self.body_mut().cast()),
                Kind::Set => ValueMut::Set(&mut *self.body_mut().cast()),
                Kind::ZSet => ValueMut::ZSet(&mut *self.body_mut().cast()),
                Kind::Hash => ValueMut::Hash(&mut *self.body_mut().cast()),
                Kind::Stream => ValueMut::Stream(&mut *self.body_mut().cast()),
            }
        }
    }

    /// Replaces the value by a string and sets the expiry, in place if the allocation's size class allows it.
    #[inline]
    pub fn set_str(&mut self, bytes: &[u8], expiry: Option<UnixMs>) {
        if bytes.len() > SHORT && self.overwrite_raw(bytes) {
            return self.set_expiry(expiry);
        }
        let same_shape = self.kind() == Kind::Embedded && (self.word() & HAS_EXPIRY != 0) == expiry.is_some();
        if same_shape && bytes.len() <= EMBED_MAX && parse_i64(bytes).is_none() {
            let old = self.total();
            let new = old - self.embedded_len() + bytes.len();
            if size_class(old) == size_class(new) {
                // SAFETY: the length was checked, and the size class has room for `new` bytes.
                unsafe { self.write_embedded(bytes) };
                if let Some(at) = expiry {
                    // SAFETY: the flag says that there is room for an expiry.
                    unsafe { self.0.add(HEADER).cast::<i64>().write(at.0) };
                }
                return;
            }
        }
        let access = self.access();
        *self = Entry::string(self.key(), bytes, expiry);
        self.set_access(access);
    }

    /// Replaces a long string by one that fits its allocation and size class. Returns false if there is no such string.
    fn overwrite_raw(&mut self, bytes: &[u8]) -> bool {
        self.kind() == Kind::Raw
            && self.bytes_mut(|own| {
                let fits = (bytes.len()..=growth_class(bytes.len())).contains(&own.capacity());
                if fits {
                    quorate_values::vector::overwrite(own, bytes);
                }
                fits
            })
    }

    /// Replaces the value by an integer, in place if it is one already. The expiry stays.
    pub fn set_int(&mut self, number: i64) {
        if self.kind() == Kind::Int {
            // SAFETY: an Int entry's body is an i64.
            unsafe { self.body_mut().cast::<i64>().write(number) };
        } else {
            let access = self.access();
            *self = Entry::int(self.key(), number, self.expiry());
            self.set_access(access);
        }
    }

    /// Runs `change` on a string's bytes as a vector that can grow, and returns its result.
    ///
    /// # Panics
    /// If the value is not a string: the caller has checked the type.
    pub fn bytes_mut<R>(&mut self, change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let ValueRef::Str(text) = self.value() else { panic!("bytes_mut on a value that is not a string") };
        if self.kind() != Kind::Raw {
            let bytes = text.to_vec();
            let access = self.access();
            *self = Entry::raw(self.key(), bytes, self.expiry());
            self.set_access(access);
        }
        // SAFETY: the entry is of kind `Raw` now, so its body is a raw string, and it is held mutably.
        unsafe { &mut *self.body_mut().cast::<RawString>() }.edit(change)
    }

    /// Replaces the expiry, in place if the entry has one before and after.
    pub fn set_expiry(&mut self, expiry: Option<UnixMs>) {
        match (self.expiry(), expiry) {
            (None, None) => {}
            // SAFETY: the flag says that there is room for an expiry.
            (Some(_), Some(at)) => unsafe { self.0.add(HEADER).cast::<i64>().write(at.0) },
            (_, expiry) => self.rebuild(expiry),
        }
    }

    /// Moves body, key and embedded value into an allocation with or without room for an expiry.
    fn rebuild(&mut self, expiry: Option<UnixMs>) {
        let embedded = if self.kind() == Kind::Embedded { self.embedded_len() } else { 0 };
        let body_bytes = self.kind().body_bytes();
        let mut entry = Entry::blank(self.kind(), self.key(), expiry, embedded);
        entry.set_access(self.access());
        // SAFETY: both hold body, key and embedded value one after the other, of equal lengths. The old
        // allocation is freed without dropping the body, which has moved.
        unsafe {
            entry.body_mut().copy_from_nonoverlapping(self.body(), body_bytes + self.key_len() + embedded);
            std::mem::swap(self, &mut entry);
            entry.free();
        }
        std::mem::forget(entry);
    }

    /// Converts the entry into an owned value.
    pub fn into_value(self) -> Value {
        let this = ManuallyDrop::new(self);
        // SAFETY: the body is moved out, then only the allocation is freed.
        unsafe {
            let value = match this.kind() {
                Kind::Int => Value::Int(this.body().cast::<i64>().read()),
                Kind::Embedded => match this.value() {
                    ValueRef::Str(StrRef::Bytes(bytes)) => Value::Str(bytes.to_vec()),
                    _ => unreachable!("an embedded value is a string"),
                },
                Kind::Raw => Value::Str(this.body().cast::<RawString>().read().take()),
                Kind::List => Value::List(Box::new(this.body().cast::<List>().read())),
                Kind::Set => Value::Set(Box::new(this.body().cast::<Set>().read())),
                Kind::ZSet => Value::ZSet(Box::new(this.body().cast::<ZSet>().read())),
                Kind::Hash => Value::Hash(Box::new(this.body().cast::<Hash>().read())),
                Kind::Stream => Value::Stream(Box::new(this.body().cast::<Stream>().read())),
            };
            this.free();
            value
        }
    }

    /// # Safety
    /// Nothing uses the entry afterwards, and its body was moved out or needs no drop.
    unsafe fn free(&self) {
        // SAFETY: the same layout as at allocation: `total` never leaves its size class in between.
        unsafe { dealloc(self.0.as_ptr(), Entry::layout(self.total())) }
    }
}

impl Record {
    #[inline]
    pub fn key(&self) -> &[u8] {
        // SAFETY: the key's bytes were written by `blank` and live as long as the entry.
        unsafe { std::slice::from_raw_parts(self.key_at(), self.key_len()) }
    }

    /// The allocation's first byte, with provenance over the whole allocation.
    #[inline]
    fn base(&self) -> *const u8 {
        std::ptr::with_exposed_provenance((&raw const *self).addr())
    }

    #[inline]
    fn word(&self) -> u32 {
        self.word.load(Ordering::Relaxed)
    }

    #[inline]
    fn kind(&self) -> Kind {
        Kind::of_bits(self.word())
    }

    #[inline]
    fn key_len(&self) -> usize {
        self.key_len as usize
    }

    #[inline]
    fn body_at(&self) -> usize {
        if self.word() & HAS_EXPIRY != 0 { HEADER + EXPIRY } else { HEADER }
    }

    #[inline]
    fn body(&self) -> *const u8 {
        // SAFETY: the body lies inside the allocation.
        unsafe { self.base().add(self.body_at()) }
    }

    #[inline]
    fn key_at(&self) -> *const u8 {
        // SAFETY: the key lies behind the body, inside the allocation.
        unsafe { self.body().add(self.kind().body_bytes()) }
    }

    /// Bytes that the allocation has to hold, before rounding up to a size class.
    fn total(&self) -> usize {
        let embedded = if self.kind() == Kind::Embedded { self.embedded_len() } else { 0 };
        self.body_at() + self.kind().body_bytes() + self.key_len() + embedded
    }

    fn embedded_len(&self) -> usize {
        debug_assert_eq!(self.kind(), Kind::Embedded);
        // SAFETY: an embedded entry's body is its length.
        unsafe { usize::from(self.body().cast::<u16>().read()) }
    }

    /// When it expires; `None` if never.
    #[inline]
    pub fn expiry(&self) -> Option<UnixMs> {
        // SAFETY: the flag says that an expiry follows the header.
        (self.word() & HAS_EXPIRY != 0).then(|| UnixMs(unsafe { self.base().add(HEADER).cast::<i64>().read() }))
    }

    /// When the first field of a hash expires; `None` if none does or the value is not a hash.
    #[inline]
    pub fn field_expiry(&self) -> Option<UnixMs> {
        // The kind is checked first: each lookup asks, and most entries are not hashes.
        if self.kind() == Kind::Hash { self.soonest_field() } else { None }
    }

    fn soonest_field(&self) -> Option<UnixMs> {
        match self.value() {
            ValueRef::Hash(hash) => hash.soonest_expiry(),
            _ => None,
        }
    }

    /// The 24 bits of access information (LRU clock, or LFU minutes and counter).
    #[inline]
    pub fn access(&self) -> u32 {
        self.word() & ACCESS_MASK
    }

    /// Replaces the access information; only its low 24 bits are kept.
    #[inline]
    pub fn set_access(&self, access: u32) {
        let word = (self.word() & !ACCESS_MASK) | (access & ACCESS_MASK);
        self.word.store(word, Ordering::Relaxed);
    }

    /// Prefetches the memory that a command reads first of the value, if it lies outside the entry.
    #[inline]
    pub(crate) fn prefetch_value(&self) {
        match self.value() {
            ValueRef::Str(StrRef::Bytes(bytes)) if self.kind() == Kind::Raw => {
                // The processor follows by itself from there.
                for line in bytes.chunks(64).take(8) {
                    prefetch(line.as_ptr());
                }
            }
            ValueRef::Str(_) => {}
            ValueRef::List(list) => list.prefetch(),
            ValueRef::Set(set) => set.prefetch(),
            ValueRef::ZSet(zset) => zset.prefetch(),
            ValueRef::Hash(hash) => hash.prefetch(),
            ValueRef::Stream(stream) => {
                // The key ends more than one cache line behind the entry's beginning.
                prefetch(self.key_at().wrapping_add(self.key_len()).wrapping_sub(1));
                stream.prefetch();
            }
        }
    }

    #[inline]
    pub fn value(&self) -> ValueRef<'_> {
        // SAFETY: each arm reads what the entry of that kind was built with, for no longer than the
        // borrow of the entry.
        unsafe {
            match self.kind() {
                Kind::Int => ValueRef::Str(StrRef::Int(self.body().cast::<i64>().read())),
                Kind::Embedded => ValueRef::Str(StrRef::Bytes(std::slice::from_raw_parts(
                    self.key_at().add(self.key_len()),
                    self.embedded_len(),
                ))),
                Kind::Raw => ValueRef::Str(StrRef::Bytes(&*self.body().cast::<RawString>())),
                Kind::List => ValueRef::List(&*self.body().cast()),
                Kind::Set => ValueRef::Set(&*self.body().cast()),
                Kind::ZSet => ValueRef::ZSet(&*self.body().cast()),
                Kind::Hash => ValueRef::Hash(&*self.body().cast()),
                Kind::Stream => ValueRef::Stream(&*self.body().cast()),
            }
        }
    }

    /// A reference to the value that outlasts the entry, if it is a string of at least [`SHARED`] bytes.
    pub fn share(&self) -> Option<Arc<Vec<u8>>> {
        // SAFETY: as in `value`.
        (self.kind() == Kind::Raw).then(|| unsafe { &*self.body().cast::<RawString>() })?.share()
    }

    /// Whether the value is not a string: its parts may lie in many allocations.
    #[inline]
    pub fn is_collection(&self) -> bool {
        self.kind() as u32 >= Kind::List as u32
    }

    /// The encoding's name in OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        match self.kind() {
            Kind::Int => "int",
            Kind::Embedded if self.embedded_len() <= 44 => "embstr",
            Kind::Embedded | Kind::Raw => "raw",
            _ => self.value().encoding(),
        }
    }

    /// A deep copy, including expiry and access time.
    pub(crate) fn to_entry(&self) -> Entry {
        let key = self.key();
        let expiry = self.expiry();
        let copy = match self.value() {
            ValueRef::Str(StrRef::Int(number)) => Entry::int(key, number, expiry),
            // A string that has grown once may grow again, so it stays raw.
            ValueRef::Str(StrRef::Bytes(bytes)) if self.kind() == Kind::Raw => Entry::raw(key, bytes.to_vec(), expiry),
            ValueRef::Str(StrRef::Bytes(bytes)) => Entry::embedded(key, bytes, expiry),
            value => {
                let mut copy = Entry::new(key, value.to_value());
                copy.set_expiry(expiry);
                copy
            }
        };
        copy.set_access(self.access());
        copy
    }

    /// Rough cost of copying the entry, in bytes. Finding it takes a time that does not grow with the value.
    pub fn weight(&self) -> usize {
        /// Estimated bytes per element of a collection.
        const ELEMENT: usize = 64;
        match self.value().elements() {
            few @ 0..=64 => self.heap_bytes().max(few * ELEMENT),
            many => many * ELEMENT,
        }
    }

    /// Bytes that the entry takes, its value included.
    pub fn heap_bytes(&self) -> usize {
        self.sampled_bytes(usize::MAX)
    }

    /// See [`ValueRef::sampled_bytes`].
    pub fn sampled_bytes(&self, samples: usize) -> usize {
        let own = size_class(self.total());
        match self.kind() {
            Kind::Int | Kind::Embedded => own,
            // SAFETY: as in `value`.
            Kind::Raw => own + unsafe { &*self.body().cast::<RawString>() }.capacity(),
            // `own` includes the body, which is the value's own struct.
            kind => own + self.value().sampled_bytes(samples) - kind.body_bytes(),
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        // SAFETY: each kind's body is dropped once, then the allocation is freed.
        unsafe {
            match self.kind() {
                Kind::Int | Kind::Embedded => {}
                Kind::Raw => self.body_mut().cast::<RawString>().drop_in_place(),
                Kind::List => self.body_mut().cast::<List>().drop_in_place(),
                Kind::Set => self.body_mut().cast::<Set>().drop_in_place(),
                Kind::ZSet => self.body_mut().cast::<ZSet>().drop_in_place(),
                Kind::Hash => self.body_mut().cast::<Hash>().drop_in_place(),
                Kind::Stream => self.body_mut().cast::<Stream>().drop_in_place(),
            }
            self.free();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(entry: &Entry) -> Vec<u8> {
        match entry.value() {
            ValueRef::Str(text) => text.to_vec(),
            _ => panic!("no string"),
        }
    }

    #[test]
    fn strings_of_every_length_come_back_with_and_without_expiry() {
        for len in [0, 1, 44, 45, 64, 250, 900, 1023, 1024, 1025, 70_000] {
            let bytes: Vec<u8> = (0..len).map(|index| b'a' + (index % 26) as u8).collect();
            let mut entry = Entry::string(b"the key", &bytes, None);
            entry.set_access(0x00ab_cdef);
            assert_eq!((entry.key(), text(&entry), entry.expiry()), (&b"the key"[..], bytes.clone(), None));
            entry.set_expiry(Some(UnixMs(77)));
            assert_eq!((entry.key(), text(&entry), entry.expiry()), (&b"the key"[..], bytes.clone(), Some(UnixMs(77))));
            entry.set_expiry(Some(UnixMs(78)));
            assert_eq!(entry.expiry(), Some(UnixMs(78)));
            entry.set_expiry(None);
            assert_eq!((text(&entry), entry.expiry(), entry.access()), (bytes.clone(), None, 0x00ab_cdef));
            entry.bytes_mut(|value| value.extend_from_slice(b"xyz"));
            assert_eq!(text(&entry), [&bytes[..], b"xyz"].concat());
        }
    }

    #[test]
    fn integers_are_stored_as_such() {
        let mut entry = Entry::string(b"k", b"-42", None);
        assert_eq!(entry.encoding(), "int");
        entry.set_int(7);
        assert_eq!(text(&entry), b"7");
        entry.set_str(b"007", None);
        assert_eq!((entry.encoding(), text(&entry)), ("embstr", b"007".to_vec()));
        entry.set_int(8);
        assert_eq!((entry.encoding(), text(&entry)), ("int", b"8".to_vec()));
    }

    #[test]
    fn a_value_of_nearly_the_same_length_is_written_in_place() {
        let mut entry = Entry::string(b"0123456789abcdef", &[b'x'; 64], None);
        assert_eq!(entry.heap_bytes(), 96);
        let place = entry.0;
        entry.set_str(&[b'y'; 60], None);
        assert_eq!((entry.0, text(&entry)), (place, vec![b'y'; 60]));
        entry.set_str(&[b'z'; 20], None);
        assert_eq!(text(&entry), [b'z'; 20]);
    }

    #[test]
    fn a_long_value_reuses_its_memory_unless_much_would_be_unused() {
        let place = |entry: &mut Entry| entry.bytes_mut(|bytes| (bytes.as_ptr(), bytes.capacity()));
        let mut entry = Entry::string(b"k", &[b'x'; 5000], None);
        let first = place(&mut entry);
        entry.set_str(&[b'y'; 4500], Some(UnixMs(7)));
        assert_eq!((place(&mut entry), text(&entry), entry.expiry()), (first, vec![b'y'; 4500], Some(UnixMs(7))));
        entry.set_str(&[b'z'; 2000], None);
        assert_eq!((place(&mut entry).1, text(&entry), entry.expiry()), (2048, vec![b'z'; 2000], None));
    }

    #[test]
    fn a_string_takes_ten_bytes_besides_key_and_value() {
        let bytes = |value| Entry::string(b"0123456789abcdef", &vec![b'x'; value], None).heap_bytes();
        assert_eq!((bytes(70), bytes(71)), (96, 112));
    }

    #[test]
    fn a_string_takes_at_most_forty_bytes_more_than_its_size_class() {
        for len in 0..3000 {
            let entry = Entry::string(b"0123456789abcdef", &vec![b'x'; len], None);
            assert!(entry.heap_bytes() <= 40 + size_class(len), "{len}: {}", entry.heap_bytes());
        }
    }

    #[test]
    fn a_long_string_wastes_less_than_a_page() {
        for len in [16_385, 33_000, 70_000, 1_100_000] {
            let bytes = Entry::string(b"0123456789abcdef", &vec![b'x'; len], None).heap_bytes();
            assert!(bytes <= 40 + len.next_multiple_of(4096), "{len}: {bytes}");
        }
    }

    #[test]
    fn collections_are_owned_and_given_back() {
        let mut entry = Entry::new(b"h", Value::Hash(Box::new(Hash::new())));
        assert_eq!(entry.heap_bytes(), 32 + Hash::new().heap_bytes(), "header, key and the hash's own words");
        match entry.value_mut() {
            ValueMut::Hash(hash) => assert!(hash.insert(b"f", b"v", &Default::default())),
            _ => panic!("no hash"),
        }
        entry.set_expiry(Some(UnixMs(5)));
        match entry.into_value() {
            Value::Hash(hash) => assert_eq!(hash.len(), 1),
            _ => panic!("no hash"),
        }
    }
}
