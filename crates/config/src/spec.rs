//! The description of one directive: its names, the type of its value, and the work that a change needs.
//!
//! A [`Spec`] is plain data in a `static` table (`directives/`). It has no default: [`Config::default`] holds all
//! defaults.
//!
//! **Theory.** A value is stored in one of two ways. If this server obeys the directive, the value is a typed field of
//! [`Config`]. The spec has the two functions that read and write this field. If the server only accepts the directive
//! ([`Meaning::Accepted`]), there is no field. Then the text is checked against Redis' type and kept, so that
//! `CONFIG GET` and `CONFIG REWRITE` return the value that was set. So a directive without a field can't claim to be
//! obeyed.

use std::borrow::Cow;

use crate::choice;
use crate::config::Config;
use crate::line;
use crate::quantity::Bounds;
use crate::text::Text;

/// One directive of redis.conf.
#[derive(Debug)]
pub struct Spec {
    /// In lower case. CONFIG REWRITE writes this name.
    pub name: &'static str,
    /// Other names that Redis or Valkey accepts, or that earlier versions of Quorate had.
    pub aliases: &'static [&'static str],
    pub meaning: Meaning,
    /// The work after which a changed value is in force.
    pub apply: Apply,
    pub origin: Origin,
    pub(crate) flags: Flags,
    pub(crate) kind: Kind,
    /// The effect, in sentences. The reference shows only [`Spec::summary`].
    description: &'static str,
    /// The part of the value's description that `kind` lacks: the unit of a decimal number, or the form of a text.
    pub(crate) takes: Option<&'static str>,
    /// Values of later versions of Redis or Valkey, each with the value that it stands for here.
    pub(crate) synonyms: &'static [(&'static str, &'static str)],
}

/// The unit of a number that counts nothing, such as a port or a rank.
pub(crate) const NO_UNIT: &str = "";

/// Whether a directive has an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meaning {
    /// The server obeys it.
    Live,
    /// Accepted, checked and shown, but without effect. The text is the reason: a sentence without its full stop.
    Accepted(&'static str),
    /// Without effect until the server has the part that obeys it. The text is the reason, as for `Accepted`.
    ToCome(&'static str),
}

/// The servers that have a directive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Redis 7.2.
    Redis,
    /// Later versions of Redis, or Valkey.
    Later,
    /// Only Quorate.
    Quorate,
}

/// The work that puts a changed value into force. [`crate::Change`] lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Apply {
    /// Publishing the new configuration is enough.
    Nothing,
    /// Change the working directory.
    Directory,
    /// Listen on other addresses or another port.
    Listen,
    /// Listen on another TLS port.
    ListenTls,
    /// Load the certificates and keys again.
    Tls,
    /// Change the log level.
    Log,
    /// Raise or lower the limit on connections, and with it the limit on open files.
    MaxClients,
    /// Evict keys if the dataset exceeds the new limit.
    MaxMemory,
    /// Disconnect clients if their buffers exceed the new limit.
    ClientMemory,
    /// Resize the replication backlog.
    Backlog,
    /// Recount the good replicas (`min-replicas-to-write`).
    GoodReplicas,
    /// Change the password of the default user.
    DefaultUser,
    /// Start or stop writing the append-only file.
    AppendOnly,
    /// Restart the timers.
    Timers,
    /// Write the out-of-memory score to the kernel.
    OomScore,
    /// Change the title in process lists.
    ProcessTitle,
    /// Install or remove the handlers that report a crash.
    CrashLog,
    /// Announce the new addresses and names to the cluster.
    ClusterAnnounce,
    /// Tell the cluster whether this replica may stand for election.
    ClusterFailover,
}

/// The reason why a value is refused, in Redis' words and without the text around it.
pub type Refusal = Cow<'static, str>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flags(u16);

impl Flags {
    pub(crate) const NONE: Flags = Flags(0);
    /// Only a file or the command line can set it.
    pub(crate) const IMMUTABLE: Flags = Flags(1);
    /// Its value must not appear in logs.
    pub(crate) const SENSITIVE: Flags = Flags(1 << 1);
    /// CONFIG GET answers its exact name; patterns don't find it.
    pub(crate) const HIDDEN: Flags = Flags(1 << 2);
    /// Accepts any number of arguments.
    pub(crate) const MANY: Flags = Flags(1 << 3);
    /// CONFIG SET requires `enable-protected-configs`.
    pub(crate) const PROTECTED: Flags = Flags(1 << 4);
    /// CONFIG SET is refused while the dataset is loading.
    pub(crate) const NOT_WHILE_LOADING: Flags = Flags(1 << 5);
    /// Applied even if the value is unchanged, because the file that it names may have changed.
    pub(crate) const ALWAYS_APPLIED: Flags = Flags(1 << 6);
    /// It concerns the connections of clients, so each proxy follows the value of its hosts.
    pub(crate) const AT_PROXIES: Flags = Flags(1 << 7);
    /// Each node needs its own value. CONFIG SET at the client port reaches all nodes, so it refuses such a directive.
    pub(crate) const ONE_NODE: Flags = Flags(1 << 8);

    pub(crate) const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    pub(crate) const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }
}

/// Whether arguments replace a value or add to it. Only `save` makes a difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum How {
    /// CONFIG SET, and the directive's first line in a file.
    Replace,
    /// A further line in a file.
    Add,
}

/// The type of a value, with the functions that read and write it.
#[derive(Debug)]
pub(crate) enum Kind {
    Switch { get: fn(&Config) -> bool, set: fn(&mut Config, bool) },
    Number { bounds: Bounds, get: fn(&Config) -> i128, set: fn(&mut Config, i128) },
    Choice { words: Words, get: fn(&Config) -> &'static str, set: fn(&mut Config, &str) },
    Text { get: fn(&Config) -> &[u8], set: fn(&mut Config, &[u8]), check: Check },
    Special { get: fn(&Config) -> Vec<u8>, set: SetSpecial, lines: Lines },
    Kept { form: Form, default: &'static str },
}

/// Returns the words of a choice.
pub(crate) type Words = fn() -> Vec<&'static str>;

/// Checks a text before it is stored.
pub(crate) type Check = fn(&[u8]) -> Result<(), Refusal>;

pub(crate) type SetSpecial = fn(&mut Config, &[&[u8]], How) -> Result<(), Refusal>;

/// How CONFIG REWRITE writes a value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Lines {
    /// One line, with one argument for each word that CONFIG GET shows. If CONFIG GET shows nothing, the argument is
    /// empty.
    Words,
    /// The arguments of each line, from this function, without the directive's name.
    As(fn(&Config) -> Vec<Vec<Vec<u8>>>),
}

/// The type of a value that is kept without effect.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Form {
    Switch,
    Number(Bounds),
    Choice(&'static [&'static str]),
    Text,
    /// Any number of arguments, for directives with [`Flags::MANY`].
    Words,
    /// Only the empty text, because any other would be dangerous to ignore.
    Empty,
}

impl Spec {
    /// Whether `name` is the directive's name or an alias, in any case.
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.names().any(|own| own.as_bytes().eq_ignore_ascii_case(name))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        [self.name].into_iter().chain(self.aliases.iter().copied())
    }

    /// The text of the reference: the first paragraph of the description, in one line. For a directive without an
    /// effect, the reference shows the reason in `meaning` instead.
    pub(crate) fn summary(&self) -> String {
        let lines = self.description.lines().map(str::trim);
        lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join(" ")
    }

    /// Whether patterns of CONFIG GET skip the directive.
    pub fn is_hidden(&self) -> bool {
        self.flags.has(Flags::HIDDEN)
    }

    /// Whether only a file or the command line can set it.
    pub fn is_immutable(&self) -> bool {
        self.flags.has(Flags::IMMUTABLE)
    }

    /// Whether each proxy follows the value of its hosts.
    pub fn applies_at_proxies(&self) -> bool {
        self.flags.has(Flags::AT_PROXIES)
    }

    /// Whether the nodes need different values.
    pub fn is_about_one_node(&self) -> bool {
        self.flags.has(Flags::ONE_NODE)
    }

    /// Whether its value must be kept out of logs.
    pub fn is_sensitive(&self) -> bool {
        self.flags.has(Flags::SENSITIVE)
    }

    /// The value as CONFIG GET shows it.
    pub fn get(&self, config: &Config) -> Vec<u8> {
        match &self.kind {
            Kind::Switch { get, .. } => yes_or_no(get(config)).into(),
            Kind::Number { bounds, get, .. } => bounds.show(get(config)).into_bytes(),
            Kind::Choice { get, .. } => get(config).into(),
            Kind::Text { get, .. } => get(config).to_vec(),
            Kind::Special { get, .. } => get(config),
            Kind::Kept { default, .. } => match config.accepted.get(self.name) {
                Some(text) => text.as_bytes().to_vec(),
                None => default.as_bytes().to_vec(),
            },
        }
    }

    /// The default configuration with a value that CONFIG GET has shown, even if only a file may set the directive.
    ///
    /// # Errors
    /// The value is invalid.
    pub fn try_value(&self, value: &[u8]) -> Result<Config, Refusal> {
        let mut config = Config::default();
        self.set(&mut config, &self.arguments_of(value), How::Replace).map(|()| config)
    }

    /// The arguments in a value of CONFIG GET or SET.
    pub(crate) fn arguments_of<'v>(&self, value: &'v [u8]) -> Vec<&'v [u8]> {
        value.split(|&byte| byte == b' ' && self.flags.has(Flags::MANY)).collect()
    }

    /// Reads `arguments` as the value. After an error, discard `config`: it may have changed in part.
    pub(crate) fn set(&self, config: &mut Config, arguments: &[&[u8]], how: How) -> Result<(), Refusal> {
        if let [argument] = arguments
            && let Some((_, ours)) =
                self.synonyms.iter().find(|(word, _)| word.as_bytes().eq_ignore_ascii_case(argument))
        {
            return self.set(config, &[ours.as_bytes()], how);
        }
        match (&self.kind, arguments) {
            (Kind::Special { set, .. }, _) => set(config, arguments, how)?,
            (Kind::Kept { form, default }, _) => match form.canonical(arguments)? {
                text if text == default.as_bytes() => _ = config.accepted.remove(self.name),
                text => _ = config.accepted.insert(self.name, Text::from(&*text)),
            },
            (Kind::Switch { set, .. }, [argument]) => set(config, parse_yes_or_no(argument)?),
            (Kind::Number { bounds, set, .. }, [argument]) => set(config, bounds.parse(&self.without_unit(argument)?)?),
            (Kind::Choice { words, set, .. }, [argument]) => set(config, choice::find(&words(), argument)?),
            (Kind::Text { set, check, .. }, [argument]) => {
                check(argument)?;
                set(config, argument);
            }
            // Redis reports `a b` as an unknown word only for choices of several words, which `shutdown.rs` has.
            _ => return Err("wrong number of arguments".into()),
        }
        Ok(())
    }

    /// Our own durations also take a unit. Those of Redis refuse one, as they do there.
    fn without_unit(&self, argument: &[u8]) -> Result<Vec<u8>, Refusal> {
        let millis = crate::quantity::parse_time(argument).filter(|_| self.origin == Origin::Quorate);
        let number = match (millis, self.takes) {
            (Some(millis), Some("milliseconds")) => millis,
            (Some(millis), Some("seconds")) if millis.is_multiple_of(1000) => millis / 1000,
            (Some(_), Some("seconds")) => return Err("argument must be whole seconds".into()),
            _ => return Ok(argument.to_vec()),
        };
        Ok(number.to_string().into_bytes())
    }

    /// The line that cancels earlier lines, if the value's own lines don't do so.
    pub(crate) fn reset(&self) -> Option<&'static [u8]> {
        match self.name {
            "save" => Some(b"save \"\""),
            "replicaof" => Some(b"replicaof no one"),
            _ => None,
        }
    }

    /// The lines that CONFIG REWRITE writes for the value; may be empty.
    pub(crate) fn lines(&self, config: &Config) -> Vec<Vec<u8>> {
        // A line with this default would mean more than the default does.
        if self.name == "replica-refuse-empty-primary" && config.replication.refuse_empty_primary.is_none() {
            return Vec::new();
        }
        let written = match &self.kind {
            Kind::Number { bounds, get, .. } => vec![vec![bounds.write(get(config)).into_bytes()]],
            Kind::Kept { form: Form::Number(bounds), .. } => {
                let value = bounds.parse(&self.get(config)).expect("only valid values are kept");
                vec![vec![bounds.write(value).into_bytes()]]
            }
            Kind::Special { lines: Lines::Words, .. } => {
                vec![self.get(config).split(|&byte| byte == b' ').map(<[u8]>::to_vec).collect()]
            }
            Kind::Special { lines: Lines::As(lines), .. } => lines(config),
            _ => vec![vec![self.get(config)]],
        };
        let with_name = |mut arguments: Vec<Vec<u8>>| {
            arguments.insert(0, self.name.into());
            line::joined(&arguments)
        };
        written.into_iter().map(with_name).collect()
    }
}

impl Form {
    /// The canonical spelling of a value.
    fn canonical(self, arguments: &[&[u8]]) -> Result<Vec<u8>, Refusal> {
        match (self, arguments) {
            (Form::Words, words) => Ok(words.join(&b' ')),
            (Form::Switch, &[argument]) => Ok(yes_or_no(parse_yes_or_no(argument)?).into()),
            (Form::Number(bounds), &[argument]) => Ok(bounds.show(bounds.parse(argument)?).into_bytes()),
            (Form::Choice(words), &[argument]) => Ok(choice::find(words, argument)?.into()),
            (Form::Text, &[argument]) | (Form::Empty, &[argument @ []]) => Ok(argument.to_vec()),
            (Form::Empty, [_]) => {
                Err("Quorate lacks this feature, and can't ignore it safely. Remove the directive".into())
            }
            _ => Err("wrong number of arguments".into()),
        }
    }
}

fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

pub(crate) fn parse_yes_or_no(argument: &[u8]) -> Result<bool, Refusal> {
    if argument.eq_ignore_ascii_case(b"yes") {
        Ok(true)
    } else if argument.eq_ignore_ascii_case(b"no") {
        Ok(false)
    } else {
        Err("argument must be 'yes' or 'no'".into())
    }
}

// Constructors for the tables: one for each type of value, then modifiers.

const fn spec(name: &'static str, kind: Kind) -> Spec {
    Spec {
        name,
        aliases: &[],
        meaning: Meaning::Live,
        apply: Apply::Nothing,
        origin: Origin::Redis,
        flags: Flags::NONE,
        kind,
        description: "",
        takes: None,
        synonyms: &[],
    }
}

pub(crate) const fn switch(name: &'static str, get: fn(&Config) -> bool, set: fn(&mut Config, bool)) -> Spec {
    spec(name, Kind::Switch { get, set })
}

pub(crate) const fn number(
    name: &'static str,
    bounds: Bounds,
    get: fn(&Config) -> i128,
    set: fn(&mut Config, i128),
) -> Spec {
    spec(name, Kind::Number { bounds, get, set })
}

pub(crate) const fn choice(
    name: &'static str,
    words: Words,
    get: fn(&Config) -> &'static str,
    set: fn(&mut Config, &str),
) -> Spec {
    spec(name, Kind::Choice { words, get, set })
}

pub(crate) const fn text(name: &'static str, get: fn(&Config) -> &[u8], set: fn(&mut Config, &[u8])) -> Spec {
    checked_text(name, |_| Ok(()), get, set)
}

pub(crate) const fn checked_text(
    name: &'static str,
    check: Check,
    get: fn(&Config) -> &[u8],
    set: fn(&mut Config, &[u8]),
) -> Spec {
    spec(name, Kind::Text { get, set, check })
}

pub(crate) const fn special(name: &'static str, get: fn(&Config) -> Vec<u8>, set: SetSpecial, lines: Lines) -> Spec {
    spec(name, Kind::Special { get, set, lines })
}

/// A directive that is accepted without effect, for the reason `why`.
pub(crate) const fn kept(name: &'static str, form: Form, default: &'static str, why: &'static str) -> Spec {
    Spec { meaning: Meaning::Accepted(why), ..spec(name, Kind::Kept { form, default }) }
}

/// As [`kept`], for a directive that a later version will obey.
pub(crate) const fn to_come(name: &'static str, form: Form, default: &'static str, why: &'static str) -> Spec {
    spec(name, Kind::Kept { form, default }).not_yet(why)
}

impl Spec {
    pub(crate) const fn also(self, aliases: &'static [&'static str]) -> Spec {
        Spec { aliases, ..self }
    }

    pub(crate) const fn means(self, description: &'static str) -> Spec {
        Spec { description, ..self }
    }

    pub(crate) const fn takes(self, unit_or_form: &'static str) -> Spec {
        Spec { takes: Some(unit_or_form), ..self }
    }

    pub(crate) const fn reads(self, synonyms: &'static [(&'static str, &'static str)]) -> Spec {
        Spec { synonyms, ..self }
    }

    pub(crate) const fn applies(self, apply: Apply) -> Spec {
        Spec { apply, ..self }
    }

    pub(crate) const fn is(self, flags: Flags) -> Spec {
        Spec { flags: self.flags.and(flags), ..self }
    }

    pub(crate) const fn later(self) -> Spec {
        Spec { origin: Origin::Later, ..self }
    }

    /// Marks a directive that the server does not obey yet.
    pub(crate) const fn not_yet(self, why: &'static str) -> Spec {
        Spec { meaning: Meaning::ToCome(why), ..self }
    }

    pub(crate) const fn ours(self) -> Spec {
        Spec { origin: Origin::Quorate, ..self }
    }
}
