//! The context of a command: its keys, its reply, its effects and the time.

use quorate_keyspace::{Db, Entry, KeyView, Record, ValueMut};
use quorate_resp::{Lent, ReplyWriter};
use quorate_stdx::UnixMs;
use quorate_values::listpack::Item;
use quorate_values::{Hash, Limits, List, Set, StrRef, Stream, Value, ValueRef, ZSet};

use crate::block::{Block, Timeout};
use crate::effects::Effects;
use crate::error::{CommandError, Outcome};
use crate::events::{Class, Events};

/// The settings of data commands, a part of the published configuration.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Thresholds of the compact encodings.
    pub limits: Limits,
    /// Whether RESTORE skips the validation of checksums (`DEBUG SET-SKIP-CHECKSUM-VALIDATION`).
    pub skip_checksums: bool,
    /// Maximum length of a string in bytes (`proto-max-bulk-len`).
    pub max_string: usize,
    /// Whether DEL frees large values on the freeing thread, as UNLINK does (`lazyfree-lazy-user-del`).
    pub lazy_user_del: bool,
    /// Whether commands that may take a lock are refused, which is so during the quarantine (`lock-quarantine`).
    pub refuses_locks: bool,
    /// Whether this server is a cluster node, which has only the keys of some slots.
    pub is_cluster_node: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            limits: Limits::default(),
            skip_checksums: false,
            max_string: 512 << 20,
            lazy_user_del: false,
            refuses_locks: false,
            is_cluster_node: false,
        }
    }
}

/// The source of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Client,
    /// A client's MULTI/EXEC. The command must not block.
    Transaction,
    /// A script. The command must not block.
    Script,
    /// The replication stream or the append-only file. The command was accepted before, so neither the time nor the
    /// quarantine can refuse it now.
    Replication,
}

/// The context of a command. It knows no socket, thread, role or cluster.
pub struct Exec<'a, 'v> {
    /// Constant during a command.
    pub now: UnixMs,
    /// The selected database.
    pub db: Db,
    /// Access to the keys that the command declares.
    pub keys: &'a mut KeyView<'v>,
    pub reply: ReplyWriter<'a>,
    /// The strings that are lent to the reply's buffer, if it may have such. A command that adds one must not fail afterwards.
    pub lent: Option<&'a mut Lent>,
    /// Changes for replicas and the append-only file.
    pub effects: &'a mut Effects,
    /// Keyspace notifications.
    pub events: &'a mut Events,
    pub settings: &'a Settings,
    pub origin: Origin,
    /// Set by a blocking command that has to wait.
    pub block: Option<Block>,
}

impl<'a, 'v> Exec<'a, 'v> {
    /// Replies to a HELP subcommand.
    pub fn help(&mut self, lines: &[&str]) -> Outcome {
        self.reply.array(lines.len());
        for line in lines {
            self.reply.simple(line);
        }
        Ok(())
    }

    /// Whether the command may block. False in transactions, scripts and replication.
    pub fn may_block(&self) -> bool {
        self.origin == Origin::Client
    }

    /// Blocks the client on `keys`. A command that must not block gets `reply` at once.
    pub(crate) fn wait(&mut self, keys: &[&[u8]], timeout: Timeout, reply: fn(&mut ReplyWriter<'a>)) {
        if self.may_block() {
            self.block = Some(Block::new(keys, timeout));
        } else {
            reply(&mut self.reply);
        }
    }

    /// The length in bytes to which a command may extend a string.
    pub fn max_string(&self) -> usize {
        /// A logged write was accepted under another `proto-max-bulk-len`. Damaged bytes must not take all memory, though.
        const OF_LOGGED_WRITES: usize = 2 << 30;
        match self.origin {
            Origin::Replication => self.settings.max_string.max(OF_LOGGED_WRITES),
            _ => self.settings.max_string,
        }
    }

    /// Whether a key or field that gets this expiry time is removed now. A primary or an import source removes it
    /// itself, by its own clock.
    pub fn expires_at_once(&self, at: UnixMs) -> bool {
        at <= self.now
            && self.origin != Origin::Replication
            && self.keys.scope().expiry != quorate_keyspace::Expiry::Ignore
    }

    /// Adds a keyspace notification for the selected database.
    #[inline]
    pub fn notify(&mut self, class: Class, name: &'static str, key: &[u8]) {
        self.events.note(class, name, self.db, key);
    }

    /// Counts `by` changes of `key`, and reports them to the clients that watch or track it.
    #[inline]
    pub fn modified(&mut self, key: &[u8], by: usize) {
        self.keys.touch(self.db, key);
        self.effects.changed(by);
    }

    /// As [`Exec::modified`], and adds a keyspace notification.
    #[inline(always)]
    pub(crate) fn announce(&mut self, key: &[u8], by: usize, class: Class, event: &'static str) {
        self.modified(key, by);
        self.notify(class, event, key);
    }

    /// Counts `by` changes. Use it after operations that report them to clients themselves (insert, remove, set).
    #[inline]
    pub fn changed(&mut self, by: usize) {
        self.effects.changed(by);
    }

    /// Propagates `words` in place of the command.
    pub fn propagate(&mut self, words: &[&[u8]]) {
        self.effects.record(self.db, words);
    }

    /// Removes `key` if its collection is empty, and notes the event `del`.
    pub fn drop_if_empty(&mut self, key: &[u8]) {
        if self.keys.remove_if_empty(self.db, key) {
            self.notify(Class::GENERIC, "del", key);
        }
    }

    /// Counts and notifies that `count` elements have left the collection at `key`, and removes it if it is empty now.
    #[inline]
    pub(crate) fn shrunk(&mut self, key: &[u8], count: usize, class: Class, event: &'static str) {
        if count > 0 {
            self.announce(key, count, class, event);
            self.drop_if_empty(key);
        }
    }

    /// The string at `key`; `None` if there is no such key. The methods for other types do the same.
    #[inline]
    pub fn string(&mut self, key: &[u8]) -> Outcome<Option<StrRef<'_>>> {
        as_str(self.keys.read(self.db, key))
    }

    pub fn set(&mut self, key: &[u8]) -> Outcome<Option<&Set>> {
        as_set(self.keys.read(self.db, key))
    }

    pub fn zset(&mut self, key: &[u8]) -> Outcome<Option<&ZSet>> {
        as_zset(self.keys.read(self.db, key))
    }

    pub fn hash(&mut self, key: &[u8]) -> Outcome<Option<&Hash>> {
        as_hash(self.keys.read(self.db, key))
    }

    /// Runs `change` on the hash at `key`. A missing hash is created, unless `change` leaves it empty. `fields` are those that
    /// `change` reads or writes.
    pub fn with_hash_or_new<'f, R>(
        &mut self,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f &'f [u8]>,
        change: impl FnOnce(&mut Hash, &Limits) -> R,
    ) -> Outcome<R> {
        let change = match self.change_hash(key, fields, change)? {
            Ok(result) => return Ok(result),
            Err(change) => change,
        };
        let limits = &self.settings.limits;
        let mut hash = Hash::new();
        let result = change(&mut hash, limits);
        if !hash.is_empty() {
            self.keys.insert_value(self.db, key, Value::Hash(Box::new(hash)));
        }
        Ok(result)
    }

    /// Runs `change` on the list at `key`. A missing list is created, unless `change` leaves it empty.
    pub fn with_list_or_new<R>(&mut self, key: &[u8], change: impl FnOnce(&mut List, &Limits) -> R) -> Outcome<R> {
        let limits = &self.settings.limits;
        if let Some(mut entry) = self.keys.modify(self.db, key) {
            let ValueMut::List(list) = entry.value_mut() else { return Err(CommandError::WrongType) };
            return Ok(change(list, limits));
        }
        let mut list = List::new();
        let result = change(&mut list, limits);
        if !list.is_empty() {
            self.keys.insert_value(self.db, key, Value::List(Box::new(list)));
        }
        Ok(result)
    }

    /// Runs `change` on the set at `key`. A missing set is created in the encoding that suits `first`, unless `change`
    /// leaves it empty.
    pub fn with_set_or_new<R>(
        &mut self,
        key: &[u8],
        first: &[u8],
        change: impl FnOnce(&mut Set, &Limits) -> R,
    ) -> Outcome<R> {
        let limits = &self.settings.limits;
        if let Some(mut entry) = self.keys.modify(self.db, key) {
            let ValueMut::Set(set) = entry.value_mut() else { return Err(CommandError::WrongType) };
            return Ok(change(set, limits));
        }
        let mut set = Set::for_member(first, limits);
        let result = change(&mut set, limits);
        if !set.is_empty() {
            self.keys.insert_value(self.db, key, Value::Set(Box::new(set)));
        }
        Ok(result)
    }

    /// Inserts `entry` in place of the key's old value, if any. That counts as a new key, so the event `new` is noted
    /// even if the key existed.
    pub fn put_anew(&mut self, db: Db, entry: Entry) {
        if self.keys.peek_raw(db, entry.key()).is_some() {
            self.events.note(Class::NEW, "new", db, entry.key());
        }
        self.keys.insert(db, entry);
    }

    /// Runs `change` on the sorted set at `key`. A missing sorted set is created, unless `change` leaves it empty.
    pub fn with_zset_or_new<R>(&mut self, key: &[u8], change: impl FnOnce(&mut ZSet, &Limits) -> R) -> Outcome<R> {
        let limits = &self.settings.limits;
        if let Some(mut entry) = self.keys.modify(self.db, key) {
            let ValueMut::ZSet(zset) = entry.value_mut() else { return Err(CommandError::WrongType) };
            return Ok(change(zset, limits));
        }
        let mut zset = ZSet::new();
        let result = change(&mut zset, limits);
        if !zset.is_empty() {
            self.keys.insert_value(self.db, key, Value::ZSet(Box::new(zset)));
        }
        Ok(result)
    }

    /// Removes `key`, counts and notifies that, and returns whether it existed. With `lazily`, a large value is freed
    /// on another thread.
    pub(crate) fn delete(&mut self, key: &[u8], lazily: bool) -> bool {
        let removed = self.keys.delete(self.db, key, lazily);
        if removed {
            self.changed(1);
            self.notify(Class::GENERIC, "del", key);
        }
        removed
    }

    /// Removes `key` for a command other than DEL. Replicas get a DEL or UNLINK in place of the command.
    pub fn delete_instead(&mut self, key: &[u8], lazily: bool) {
        if self.delete(key, lazily) {
            let word: &[u8] = if lazily { b"UNLINK" } else { b"DEL" };
            self.propagate(&[word, key]);
        }
    }

    /// Stores the result of a command at `key`, in place of any other value. That counts as `changes` changes.
    pub(crate) fn store(&mut self, key: &[u8], value: Value, changes: usize, class: Class, event: &'static str) {
        self.keys.settle(self.db, key);
        self.keys.insert_value(self.db, key, value);
        self.changed(changes);
        self.notify(class, event, key);
    }

    /// Runs `change` on the string at `key`, which zeros first extend to `len` bytes. With `is_new`, it begins empty.
    pub(crate) fn with_bytes(&mut self, key: &[u8], is_new: bool, len: usize, change: impl FnOnce(&mut Vec<u8>)) {
        if is_new {
            self.keys.set_str(self.db, key, b"", None);
        }
        let Some(mut entry) = self.keys.modify(self.db, key) else { return };
        entry.bytes_mut(|bytes| {
            if bytes.len() < len {
                bytes.resize(len, 0);
            }
            change(bytes);
        });
    }

    /// Runs `change` on the list at `key`; `None` if there is no such key.
    pub fn with_list<R>(&mut self, key: &[u8], change: impl FnOnce(&mut List, &Limits) -> R) -> Outcome<Option<R>> {
        let Some(mut entry) = self.keys.modify(self.db, key) else { return Ok(None) };
        let ValueMut::List(list) = entry.value_mut() else { return Err(CommandError::WrongType) };
        Ok(Some(change(list, &self.settings.limits)))
    }

    /// Runs `change` on the set at `key`; `None` if there is no such key.
    pub fn with_set<R>(&mut self, key: &[u8], change: impl FnOnce(&mut Set, &Limits) -> R) -> Outcome<Option<R>> {
        let Some(mut entry) = self.keys.modify(self.db, key) else { return Ok(None) };
        let ValueMut::Set(set) = entry.value_mut() else { return Err(CommandError::WrongType) };
        Ok(Some(change(set, &self.settings.limits)))
    }

    /// Runs `change` on the sorted set at `key`; `None` if there is no such key.
    pub fn with_zset<R>(&mut self, key: &[u8], change: impl FnOnce(&mut ZSet, &Limits) -> R) -> Outcome<Option<R>> {
        let Some(mut entry) = self.keys.modify(self.db, key) else { return Ok(None) };
        let ValueMut::ZSet(zset) = entry.value_mut() else { return Err(CommandError::WrongType) };
        Ok(Some(change(zset, &self.settings.limits)))
    }

    /// As [`Exec::with_hash_or_new`]; `None` if there is no such key.
    pub fn with_hash<'f, R>(
        &mut self,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f &'f [u8]>,
        change: impl FnOnce(&mut Hash, &Limits) -> R,
    ) -> Outcome<Option<R>> {
        Ok(self.change_hash(key, fields, change)?.ok())
    }

    /// Runs `change` on the hash at `key`, or returns it if there is no such key. Expired ones among `fields` are removed first.
    #[inline(always)]
    fn change_hash<'f, R, F: FnOnce(&mut Hash, &Limits) -> R>(
        &mut self,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f &'f [u8]>,
        change: F,
    ) -> Outcome<Result<R, F>> {
        let mut unsettled = Some(fields);
        loop {
            let Some(mut entry) = self.keys.modify(self.db, key) else { return Ok(Err(change)) };
            let ValueMut::Hash(hash) = entry.value_mut() else { return Err(CommandError::WrongType) };
            let Some(fields) = unsettled.take_if(|_| hash.hides_any()) else {
                return Ok(Ok(change(hash, &self.settings.limits)));
            };
            drop(entry);
            self.keys.settle_fields(self.db, key, fields.into_iter().copied());
        }
    }
}

/// Replies with the text of an element, or with null.
pub(crate) fn answer_item(reply: &mut ReplyWriter<'_>, item: Option<Item<'_>>) {
    match item {
        Some(item) => reply.bulk(item.text(&mut itoa::Buffer::new())),
        None => reply.null(),
    }
}

// These functions borrow an entry and not the whole context, so that a command can write its reply while it reads the
// value.

#[inline]
pub(crate) fn as_str(entry: Option<&Record>) -> Outcome<Option<StrRef<'_>>> {
    match entry.map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::Str(text)) => Ok(Some(text)),
        Some(_) => Err(CommandError::WrongType),
    }
}

pub(crate) fn as_list(entry: Option<&Record>) -> Outcome<Option<&List>> {
    match entry.map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::List(list)) => Ok(Some(list)),
        Some(_) => Err(CommandError::WrongType),
    }
}

pub(crate) fn as_set(entry: Option<&Record>) -> Outcome<Option<&Set>> {
    match entry.map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::Set(set)) => Ok(Some(set)),
        Some(_) => Err(CommandError::WrongType),
    }
}

pub(crate) fn as_zset(entry: Option<&Record>) -> Outcome<Option<&ZSet>> {
    match entry.map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::ZSet(zset)) => Ok(Some(zset)),
        Some(_) => Err(CommandError::WrongType),
    }
}

pub(crate) fn as_stream(entry: Option<&Record>) -> Outcome<Option<&Stream>> {
    match entry.map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::Stream(stream)) => Ok(Some(stream)),
        Some(_) => Err(CommandError::WrongType),
    }
}

pub(crate) fn as_hash(entry: Option<&Record>) -> Outcome<Option<&Hash>> {
    match entry.map(|entry| entry.value()) {
        None => Ok(None),
        Some(ValueRef::Hash(hash)) => Ok(Some(hash)),
        Some(_) => Err(CommandError::WrongType),
    }
}
