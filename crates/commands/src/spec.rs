//! The specification of a command: one constant, from which everything else is derived.
//!
//! The ACL categories, the replies of COMMAND, the slots to lock and the redirects of a cluster all follow from a
//! [`Spec`]. So no fact about a command is written down twice.

use smallvec::SmallVec;

use crate::args::Args;
use crate::error::Outcome;
use crate::exec::Exec;
use crate::special::Special;
use crate::split::Split;

/// The groups of COMMAND DOCS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    PubSub,
    Transactions,
    Connection,
    Server,
    Scripting,
    HyperLogLog,
    Cluster,
    Sentinel,
    Geo,
    Stream,
    Bitmap,
}

impl Group {
    /// The name in COMMAND DOCS.
    pub const fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Hash => "hash",
            Group::PubSub => "pubsub",
            Group::Transactions => "transactions",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Scripting => "scripting",
            Group::HyperLogLog => "hyperloglog",
            Group::Cluster => "cluster",
            Group::Sentinel => "sentinel",
            Group::Geo => "geo",
            Group::Stream => "stream",
            Group::Bitmap => "bitmap",
        }
    }
}

/// The number of arguments that a command takes. It includes the command's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arity {
    Exactly(u16),
    AtLeast(u16),
}

impl Arity {
    /// `count` includes the command's name.
    #[inline]
    pub const fn accepts(self, count: usize) -> bool {
        match self {
            Arity::Exactly(wanted) => count == wanted as usize,
            Arity::AtLeast(wanted) => count >= wanted as usize,
        }
    }

    /// The number in the reply of COMMAND, which is negative for "at least".
    pub const fn wire(self) -> i64 {
        match self {
            Arity::Exactly(count) => count as i64,
            Arity::AtLeast(count) => -(count as i64),
        }
    }
}

/// A set of properties of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(u64);

impl Flags {
    pub const NONE: Flags = Flags(0);
    /// May change data.
    pub const WRITE: Flags = Flags(1);
    /// Only reads data.
    pub const READONLY: Flags = Flags(1 << 1);
    /// May need more memory, so it is refused above `maxmemory`.
    pub const DENY_OOM: Flags = Flags(1 << 2);
    /// For administrators.
    pub const ADMIN: Flags = Flags(1 << 3);
    /// Part of Pub/Sub.
    pub const PUBSUB: Flags = Flags(1 << 4);
    /// Not allowed in scripts.
    pub const NO_SCRIPT: Flags = Flags(1 << 5);
    /// May block the client.
    pub const BLOCKING: Flags = Flags(1 << 6);
    /// Allowed while the dataset is loading.
    pub const LOADING: Flags = Flags(1 << 7);
    /// Allowed on a replica whose link is down, with `replica-serve-stale-data no`.
    pub const STALE: Flags = Flags(1 << 8);
    /// Not shown to MONITOR.
    pub const SKIP_MONITOR: Flags = Flags(1 << 9);
    /// Not in the slow log.
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 10);
    /// Takes constant or logarithmic time.
    pub const FAST: Flags = Flags(1 << 11);
    /// Allowed without authentication.
    pub const NO_AUTH: Flags = Flags(1 << 12);
    /// May be propagated to replicas although it writes no key (PUBLISH, EVAL ...).
    pub const MAY_REPLICATE: Flags = Flags(1 << 13);
    /// Not allowed in MULTI.
    pub const NO_MULTI: Flags = Flags(1 << 14);
    /// Allowed while a script is busy.
    pub const ALLOW_BUSY: Flags = Flags(1 << 15);
    /// Its keys have no fixed positions among the arguments. COMMAND also derives this from [`Spec::keys`].
    pub const MOVABLE_KEYS: Flags = Flags(1 << 16);
    /// Available only on a Sentinel.
    pub const ONLY_SENTINEL: Flags = Flags(1 << 17);
    /// Available on a Sentinel too.
    pub const SENTINEL: Flags = Flags(1 << 18);
    /// Runs as if the client had sent ASKING before it.
    pub const ASKING: Flags = Flags(1 << 19);
    /// May access keys that are not among its arguments.
    pub const TOUCHES_ARBITRARY_KEYS: Flags = Flags(1 << 20);
    /// Refused during asynchronous loading.
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 21);
    /// Needs exclusive access to the whole keyspace: runs while every other thread is quiet.
    pub const EXCLUSIVE: Flags = Flags(1 << 32);
    /// Walks the keyspace slot by slot, and locks each slot itself.
    pub const WALKS: Flags = Flags(1 << 33);
    /// For communication between servers, or for debugging.
    pub const SYSTEM: Flags = Flags(1 << 35);
    /// Runs a script or a function, which may use any keys.
    pub const SCRIPT: Flags = Flags(1 << 36);
    /// A command of the server that changes nothing but the selected database. So a request with it can be taken back.
    pub const NO_EFFECT: Flags = Flags(1 << 37);
    /// A read whose reply depends on nothing but the data, so a replica may answer it. Cursors and encodings depend on the process,
    /// and the time that a key has left on its clock. HKEYS and HVALS must have one order.
    pub const SAME_AT_REPLICAS: Flags = Flags(1 << 38);
    /// A write that lets a slot migration go on with a large value, whichever of its pieces the target has. It depends on no elements
    /// but those that it names. For a stream, it changes only what later pieces bring: new entries, the first entry, and groups.
    pub const ELEMENTWISE: Flags = Flags(1 << 39);
    /// Redis may log it as it logs an expiry, so only its statistics show that a client has deleted something.
    pub const LOGS_DELETION: Flags = Flags(1 << 40);
    /// A write that doesn't block, and whose reply may have stored values, and so any size.
    pub const RETURNS_VALUES: Flags = Flags(1 << 41);
    /// In the ACL category `dangerous`, although it is not for administrators.
    pub const DANGEROUS: Flags = Flags(1 << 34);

    /// A read in constant or logarithmic time.
    pub const FAST_READ: Flags = Flags::READONLY.and(Flags::FAST);
    /// A write in constant or logarithmic time that needs no more memory.
    pub const FAST_WRITE: Flags = Flags::WRITE.and(Flags::FAST);
    /// A write that may need more memory.
    pub const GROWING: Flags = Flags::WRITE.and(Flags::DENY_OOM);
    /// The same in constant or logarithmic time.
    pub const FAST_GROWING: Flags = Flags::GROWING.and(Flags::FAST);

    /// The flags of both sets.
    pub const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Whether all flags of `other` are set.
    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether any flag of `other` is set.
    #[inline]
    pub const fn any(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }
}

/// The access of a command to a key, as the key specifications of COMMAND report it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access(&'static [&'static str]);

impl Access {
    /// Reads and returns the value.
    pub const READ: Access = Access(&["RO", "access"]);
    /// Reads the existence, the type or the length, but not the value.
    pub const LOOK: Access = Access(&["RO"]);
    /// Overwrites the value.
    pub const OVERWRITE: Access = Access(&["OW", "update"]);
    /// Creates the key if it does not exist.
    pub const CREATE: Access = Access(&["OW", "insert"]);
    /// Adds data, and keeps the existing data.
    pub const INSERT: Access = Access(&["RW", "insert"]);
    /// Changes the value.
    pub const UPDATE: Access = Access(&["RW", "update"]);
    /// Changes and returns the value.
    pub const READ_UPDATE: Access = Access(&["RW", "access", "update"]);
    /// Removes elements from the value.
    pub const DELETE: Access = Access(&["RW", "delete"]);
    /// Removes and returns elements of the value.
    pub const READ_DELETE: Access = Access(&["RW", "access", "delete"]);
    /// Removes the key.
    pub const REMOVE: Access = Access(&["RM", "delete"]);

    /// Any other combination of COMMAND's flags.
    pub const fn of(flags: &'static [&'static str]) -> Access {
        Access(flags)
    }

    /// The flags as COMMAND reports them.
    pub const fn flags(self) -> &'static [&'static str] {
        self.0
    }

    /// Whether the command may write to the key.
    pub fn writes(self) -> bool {
        !self.0.contains(&"RO")
    }

    /// Whether the command needs to know no more than whether the key exists.
    pub fn overwrites(self) -> bool {
        self.0.contains(&"OW")
    }
}

/// The positions of keys among the arguments.
#[derive(Debug, Clone, Copy)]
pub enum Keys {
    At(usize),
    /// From `first` to `last`, every `step`th argument.
    Span {
        /// Index of the first key.
        first: usize,
        /// Index of the last key. A negative one counts from the end; -1 is the last argument.
        last: i32,
        /// Distance from key to key.
        step: usize,
    },
    /// After the argument at `count_at`, which is the number of keys.
    Counted {
        count_at: usize,
    },
    /// After the first argument that equals `word`. Either one key, or the first half of the remaining arguments
    /// (XREAD's STREAMS).
    After {
        /// The word in upper case.
        word: &'static str,
        /// Index at which the search for `word` begins.
        from: usize,
        /// True for half of the remaining arguments, false for one key.
        many: bool,
    },
    /// At the indices that the function pushes.
    Parsed(fn(Args<'_>, &mut Indices)),
}

/// Indices of keys among the arguments.
pub type Indices = SmallVec<usize, 8>;

impl Keys {
    /// Each argument from `first` on.
    pub(crate) const fn all_from(first: usize) -> Keys {
        Keys::Span { first, last: -1, step: 1 }
    }

    /// Pushes the indices of these keys in `args`. Malformed arguments give fewer keys and never a panic; the command
    /// itself then reports the error.
    #[inline]
    pub fn find(self, args: Args<'_>, indices: &mut Indices) {
        match self {
            Keys::At(index) => {
                if index < args.len() {
                    indices.push(index);
                }
            }
            Keys::Span { first, last, step } => {
                let end = if last < 0 { args.len() as i64 + i64::from(last) } else { i64::from(last) };
                let end = usize::try_from(end + 1).unwrap_or(0).min(args.len());
                indices.extend((first..end).step_by(step.max(1)));
            }
            Keys::Counted { count_at } => {
                let count = args.count(count_at).unwrap_or(0);
                let first = count_at + 1;
                if count <= args.len().saturating_sub(first) {
                    indices.extend(first..first + count);
                }
            }
            Keys::After { word, from, many } => {
                let Some(at) = (from..args.len()).find(|&index| args.is(index, word)) else { return };
                let rest = args.len() - at - 1;
                let count = if many { rest / 2 } else { rest.min(1) };
                indices.extend(at + 1..at + 1 + count);
            }
            Keys::Parsed(parse) => parse(args, indices),
        }
    }
}

/// The function of a data command.
type Function = fn(&mut Exec<'_, '_>, Args<'_>) -> Outcome;

/// The implementation of a command.
#[derive(Clone, Copy)]
pub enum Run {
    /// A function that needs only keys.
    Data(Function),
    /// A function of the server, which has it under the same name.
    Server,
    /// None: the command only has subcommands.
    Container,
}

/// The specification of a command or subcommand.
#[derive(Clone, Copy)]
pub struct Spec {
    /// In lower case. For a subcommand, the part after the `|`.
    pub name: &'static str,
    pub group: Group,
    /// For a subcommand, the container's name counts too.
    pub arity: Arity,
    pub flags: Flags,
    /// The positions of its keys, and the access to them.
    pub keys: &'static [(Keys, Access)],
    /// The access for particular arguments, if it depends on them. `keys` then has the widest access.
    pub precisely: Option<fn(Args<'_>) -> Access>,
    /// Whether particular arguments give access to keys that `keys` doesn't find. Such a request runs exclusively.
    pub reaches: Option<fn(Args<'_>) -> bool>,
    /// How it runs if its keys are on several shards.
    pub split: Split,
    pub special: Special,
    pub subcommands: &'static [&'static Spec],
    /// ACL categories beyond those that follow from group and flags, without the `@`.
    pub categories: &'static [&'static str],
    /// Hints for clients and proxies (COMMAND's tips).
    pub tips: &'static [&'static str],
    /// The first version of Redis that has the command.
    pub since: &'static str,
    /// The version that deprecated the command, and the replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Time complexity, for COMMAND DOCS.
    pub complexity: &'static str,
    /// The description for COMMAND DOCS, one sentence in our own words.
    pub summary: &'static str,
    /// The arguments for COMMAND DOCS and the reference, separated by spaces.
    ///
    /// ```text
    /// name                 a string              name( a | b )   one of several
    /// name=type            another type          name{ a b }     several together
    /// name"text"           text for people; otherwise it is the name
    /// #n                   index of the key specification that finds the key
    /// `WORD`               the token before the value; an argument of type token has no value
    /// @version !version    the version that added the argument, and the version that deprecated it
    /// ? * +                optional; may be repeated; each repetition has the token
    /// ```
    pub arguments: &'static str,
    pub run: Run,
}

impl Spec {
    /// Default values for the other fields of a constant.
    pub const BLANK: Spec = Spec {
        name: "",
        group: Group::Generic,
        arity: Arity::AtLeast(1),
        flags: Flags::NONE,
        keys: &[],
        precisely: None,
        reaches: None,
        split: Split::None,
        special: Special::None,
        subcommands: &[],
        categories: &[],
        tips: &[],
        since: "1.0.0",
        deprecated: None,
        complexity: "O(1)",
        summary: "",
        arguments: "",
        run: Run::Container,
    };

    /// A data command with the group of `family`, and with all else that its members share.
    pub(crate) const fn of(family: Spec, name: &'static str, arity: Arity, run: Function) -> Spec {
        Spec { name, arity, run: Run::Data(run), ..family }
    }

    pub(crate) const fn container(family: Spec, name: &'static str, subcommands: &'static [&'static Spec]) -> Spec {
        Spec { name, arity: Arity::AtLeast(2), subcommands, complexity: "Depends on the subcommand", ..family }
    }

    /// The subcommand HELP of a container.
    pub(crate) const fn help(family: Spec, run: Function) -> Spec {
        Spec::of(family, "help", Arity::Exactly(2), run)
            .with_flags(Flags::LOADING.and(Flags::STALE))
            .summary("Lists the subcommands.")
    }

    /// Sets what the command does, and to which keys.
    pub(crate) const fn on_keys(self, flags: Flags, keys: &'static [(Keys, Access)]) -> Spec {
        Spec { flags, keys, ..self }
    }

    pub(crate) const fn with_flags(self, flags: Flags) -> Spec {
        Spec { flags, ..self }
    }

    /// Adds flags to those that it has.
    pub(crate) const fn also(self, flags: Flags) -> Spec {
        Spec { flags: self.flags.and(flags), ..self }
    }

    pub(crate) const fn with_precise_access(self, precisely: fn(Args<'_>) -> Access) -> Spec {
        Spec { precisely: Some(precisely), ..self }
    }

    pub(crate) const fn with_split(self, split: Split) -> Spec {
        Spec { split, ..self }
    }

    pub(crate) const fn since(self, since: &'static str) -> Spec {
        Spec { since, ..self }
    }

    pub(crate) const fn complexity(self, complexity: &'static str) -> Spec {
        Spec { complexity, ..self }
    }

    pub(crate) const fn summary(self, summary: &'static str) -> Spec {
        Spec { summary, ..self }
    }

    pub(crate) const fn arguments(self, arguments: &'static str) -> Spec {
        Spec { arguments, ..self }
    }

    pub const fn with_tips(self, tips: &'static [&'static str]) -> Spec {
        Spec { tips, ..self }
    }

    pub const fn with_special(self, special: Special) -> Spec {
        Spec { special, ..self }
    }

    /// Marks the command as deprecated since a version, and names its replacement.
    pub const fn replaced_by(self, since: &'static str, other: &'static str) -> Spec {
        Spec { deprecated: Some((since, other)), ..self }
    }

    /// The indices of the command's keys among `args`.
    #[inline]
    pub fn key_indices(&self, args: Args<'_>) -> Indices {
        let mut indices = Indices::new();
        for (keys, _) in self.keys {
            keys.find(args, &mut indices);
        }
        indices
    }

    #[inline]
    pub fn keys_of<'a>(&self, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
        self.key_indices(args).into_iter().map(move |index| args.at(index))
    }

    /// Whether it can't change a key, not even a cache within its value.
    pub fn only_reads(&self) -> bool {
        self.flags.has(Flags::READONLY) && self.keys.iter().all(|(_, access)| !access.writes())
    }

    /// Whether it is a write whose reply to these arguments is short, whatever the keys hold.
    pub fn is_write_with_short_reply(&self, args: Args<'_>) -> bool {
        let only_overwrites = || self.precisely.is_some_and(|access_of| access_of(args).overwrites());
        self.flags.has(Flags::WRITE) && (!self.flags.has(Flags::RETURNS_VALUES) || only_overwrites())
    }

    /// Whether a request with these arguments needs exclusive access to the whole keyspace.
    #[inline]
    pub fn needs_exclusive(&self, args: Args<'_>) -> bool {
        self.flags.has(Flags::EXCLUSIVE) || self.reaches.is_some_and(|reaches| reaches(args))
    }

    /// Finds a subcommand by name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().copied().find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }
}

impl std::fmt::Debug for Spec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indices(keys: Keys, line: &str) -> Vec<usize> {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let mut found = Indices::new();
        keys.find(Args::new(&words), &mut found);
        found.to_vec()
    }

    #[test]
    fn keys_are_found_where_the_specification_says() {
        assert_eq!(indices(Keys::At(1), "GET k"), [1]);
        assert_eq!(indices(Keys::Span { first: 1, last: -1, step: 2 }, "MSET a 1 b 2"), [1, 3]);
        assert_eq!(indices(Keys::Span { first: 1, last: -2, step: 1 }, "BLPOP a b 0"), [1, 2]);
        assert_eq!(indices(Keys::Counted { count_at: 2 }, "EVAL s 2 a b c"), [3, 4]);
        assert_eq!(
            indices(Keys::After { word: "STREAMS", from: 1, many: true }, "XREAD COUNT 1 STREAMS a b 0 0"),
            [4, 5]
        );
        assert_eq!(indices(Keys::After { word: "STORE", from: 2, many: false }, "SORT k STORE d"), [3]);
    }

    #[test]
    fn malformed_arguments_yield_no_keys_and_no_panic() {
        assert_eq!(indices(Keys::At(1), "GET"), []);
        assert_eq!(indices(Keys::Counted { count_at: 2 }, "EVAL s 9 a"), []);
        assert_eq!(indices(Keys::Counted { count_at: 2 }, "EVAL s -1 a"), []);
        assert_eq!(indices(Keys::After { word: "STREAMS", from: 1, many: true }, "XREAD STREAMS"), []);
        assert_eq!(indices(Keys::Span { first: 1, last: -2, step: 1 }, "BLPOP"), []);
    }
}
