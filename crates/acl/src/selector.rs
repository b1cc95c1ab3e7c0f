//! A selector: commands, keys and channels that are allowed together.

use std::collections::{BTreeMap, BTreeSet};

use quorate_values::{Case, glob_matches};

use crate::absent::is_absent;
use crate::rule::{RuleError, is_torn};
use crate::{Catalog, Channel, CommandId, Denied, Key, Need, Request, Terms};

/// Commands, keys and channels that are allowed together. The text of the crate explains the bits and the rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    /// One bit for each command of the catalog.
    allowed: Box<[u64]>,
    /// Commands that are allowed only with one of these first arguments, which are in lower case.
    first_arguments: BTreeMap<CommandId, BTreeSet<Box<[u8]>>>,
    /// Whether the rules about commands begin with `+@all`, and not with `-@all`.
    from_all: bool,
    /// The other rules about commands, in order.
    said: Vec<Said>,
    /// The subjects of `said`.
    subjects: BTreeSet<Box<[u8]>>,
    all_keys: bool,
    keys: Vec<KeyPattern>,
    /// The index of each pattern in `keys`.
    key_places: BTreeMap<Box<[u8]>, usize>,
    all_channels: bool,
    channels: Vec<Box<[u8]>>,
    /// The same patterns, to find a repeated one.
    channel_set: BTreeSet<Box<[u8]>>,
}

/// A rule about commands.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Said {
    allows: bool,
    /// `@category`, `command`, `container|subcommand` or `command|word`.
    about: Box<[u8]>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct KeyPattern {
    pattern: Box<[u8]>,
    allows: Need,
}

impl Selector {
    /// A selector that allows nothing, except for all channels if `terms` says so.
    pub(crate) fn new(terms: Terms<'_>) -> Selector {
        Selector {
            allowed: vec![0; terms.catalog.len().div_ceil(64)].into(),
            first_arguments: BTreeMap::new(),
            from_all: false,
            said: Vec::new(),
            subjects: BTreeSet::new(),
            all_keys: false,
            keys: Vec::new(),
            key_places: BTreeMap::new(),
            all_channels: terms.all_channels,
            channels: Vec::new(),
            channel_set: BTreeSet::new(),
        }
    }

    /// Whether it allows everything.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.allows_all_commands() && self.all_keys && self.all_channels
    }

    fn allows_all_commands(&self) -> bool {
        self.from_all && self.said.iter().all(|said| said.allows)
    }

    /// Parses a selector in parentheses.
    pub(crate) fn parse(text: &[u8], terms: Terms<'_>) -> Result<Selector, RuleError> {
        let inner = text.strip_prefix(b"(").and_then(|rest| rest.strip_suffix(b")")).ok_or(RuleError::Syntax)?;
        let mut selector = Selector::new(terms);
        for rule in inner.split(|&byte| byte == b' ') {
            // In a selector of several words, this `)` would end the selector.
            if rule.ends_with(b")") {
                return Err(RuleError::Syntax);
            }
            selector.apply(rule, terms)?;
        }
        Ok(selector)
    }

    /// Applies a rule about commands, keys or channels.
    pub(crate) fn apply(&mut self, rule: &[u8], terms: Terms<'_>) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            // `alldbs` and the refused rules are of Valkey 9.1.
            b"" | b"alldbs" => {}
            b"resetdbs" => return Err(RuleError::Databases),
            rule if rule.starts_with(b"db=") => return Err(RuleError::Databases),
            rule @ (b"allkeys" | b"~*" | b"resetkeys") => {
                self.all_keys = rule != b"resetkeys";
                self.keys.clear();
                self.key_places.clear();
            }
            rule @ (b"allchannels" | b"&*" | b"resetchannels") => {
                self.all_channels = rule != b"resetchannels";
                self.channels.clear();
                self.channel_set.clear();
            }
            b"allcommands" | b"+@all" => self.set_all_commands(true),
            b"nocommands" | b"-@all" => self.set_all_commands(false),
            _ => match rule[0] {
                b'~' => self.add_keys(&rule[1..], Need { read: true, write: true })?,
                b'%' => {
                    let (pattern, need) = split_permissions(&rule[1..])?;
                    self.add_keys(pattern, need)?;
                }
                b'&' => self.add_channels(&rule[1..])?,
                b'+' => self.say(true, &rule[1..], terms)?,
                b'-' => self.say(false, &rule[1..], terms)?,
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn set_all_commands(&mut self, allowed: bool) {
        self.from_all = allowed;
        self.said.clear();
        self.subjects.clear();
        self.first_arguments.clear();
        self.allowed.fill(if allowed { u64::MAX } else { 0 });
    }

    fn add_keys(&mut self, pattern: &[u8], allows: Need) -> Result<(), RuleError> {
        if self.all_keys {
            return Err(RuleError::AllKeysAlready);
        }
        if is_torn(pattern) {
            return Err(RuleError::Syntax);
        }
        let place = *self.key_places.entry(pattern.into()).or_insert(self.keys.len());
        match self.keys.get_mut(place) {
            Some(known) => {
                known.allows.read |= allows.read;
                known.allows.write |= allows.write;
            }
            None => self.keys.push(KeyPattern { pattern: pattern.into(), allows }),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.all_channels {
            return Err(RuleError::AllChannelsAlready);
        }
        if is_torn(pattern) {
            return Err(RuleError::Syntax);
        }
        if self.channel_set.insert(pattern.into()) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    /// Applies a rule about a command or a category.
    fn say(&mut self, allows: bool, about: &[u8], terms: Terms<'_>) -> Result<(), RuleError> {
        if is_absent(about) {
            // The rule is only kept.
        } else if let Some(category) = about.strip_prefix(b"@") {
            let bit = terms.catalog.category(category).ok_or(RuleError::Unknown)?;
            for id in terms.catalog.of_category(bit) {
                self.set_command(id, allows, terms);
            }
        } else if let Some(id) = terms.catalog.find(about) {
            self.set_command(id, allows, terms);
        } else {
            let (id, word) = split_first_argument(about, allows, terms.catalog)?;
            if !self.has_bit(id) {
                self.first_arguments.entry(id).or_default().insert(word);
            }
        }
        self.note(allows, about.to_ascii_lowercase().into());
        Ok(())
    }

    /// Adds a rule about commands. It replaces earlier ones about the same command or category, and those about
    /// subcommands and first arguments of the command.
    fn note(&mut self, allows: bool, about: Box<[u8]>) {
        let is_replaced = |said: &Said| {
            let rest = said.about.strip_prefix(&*about);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"|"))
        };
        let below: Box<[u8]> = [&*about, b"|"].concat().into();
        let has_rules_below = self.subjects.range(below.clone()..).next().is_some_and(|next| next.starts_with(&below));
        if has_rules_below || self.subjects.contains(&about) {
            for replaced in self.said.extract_if(.., |said| is_replaced(said)) {
                self.subjects.remove(&replaced.about);
            }
        }
        self.subjects.insert(about.clone());
        self.said.push(Said { allows, about });
    }

    fn set_command(&mut self, id: CommandId, allowed: bool, terms: Terms<'_>) {
        self.set_bit(id, allowed);
        for subcommand in terms.catalog.subcommands(id) {
            self.set_bit(*subcommand, allowed);
        }
    }

    fn set_bit(&mut self, CommandId(index): CommandId, allowed: bool) {
        let word = &mut self.allowed[index / 64];
        let bit = 1 << (index % 64);
        *word = if allowed { *word | bit } else { *word & !bit };
        self.first_arguments.remove(&CommandId(index));
    }

    /// Checks a request. The error names the first part that is not allowed.
    pub(crate) fn check(&self, request: &Request<'_>) -> Result<(), Denied> {
        if !request.is_free && !self.allows_command(request.command, request.first_argument) {
            return Err(Denied::Command);
        }
        if let Some(key) = request.keys.iter().find(|key| !self.allows_key(key)) {
            return Err(Denied::Key(key.index));
        }
        match request.channels.iter().find(|channel| !self.allows_channel(channel)) {
            Some(channel) => Err(Denied::Channel(channel.index)),
            None => Ok(()),
        }
    }

    pub(crate) fn allows_command(&self, id: CommandId, first_argument: Option<&[u8]>) -> bool {
        self.has_bit(id)
            || first_argument.is_some_and(|argument| {
                let words = self.first_arguments.get(&id);
                words.is_some_and(|words| words.iter().any(|word| word.eq_ignore_ascii_case(argument)))
            })
    }

    fn has_bit(&self, CommandId(index): CommandId) -> bool {
        self.allowed.get(index / 64).is_some_and(|word| word & (1 << (index % 64)) != 0)
    }

    fn allows_key(&self, key: &Key<'_>) -> bool {
        let Need { read, write } = key.need;
        self.all_keys
            || self.keys.iter().any(|known| {
                (known.allows.read || !read)
                    && (known.allows.write || !write)
                    && glob_matches(&known.pattern, key.name, Case::Sensitive)
            })
    }

    /// Whether it allows reading every key.
    pub(crate) fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|known| known.allows.read && *known.pattern == *b"*")
    }

    pub(crate) fn allows_channel(&self, channel: &Channel<'_>) -> bool {
        self.all_channels
            || self.channels.iter().any(|known| {
                if channel.is_pattern {
                    **known == *channel.name
                } else {
                    glob_matches(known, channel.name, Case::Sensitive)
                }
            })
    }

    /// The rules about commands, which begin with `+@all` or `-@all`.
    pub fn command_rules(&self) -> Vec<u8> {
        let mut text = if self.from_all { b"+@all".to_vec() } else { b"-@all".to_vec() };
        for said in &self.said {
            text.extend_from_slice(if said.allows { b" +" } else { b" -" });
            text.extend_from_slice(&said.about);
        }
        text
    }

    /// The rules about keys.
    pub fn key_rules(&self) -> Vec<u8> {
        if self.all_keys {
            return b"~*".to_vec();
        }
        let last = self.keys.len().saturating_sub(1);
        let rule = |(index, key): (usize, &KeyPattern)| {
            let sign: &[u8] = match key.allows {
                Need { read: true, write: false } => b"%R~",
                Need { read: false, write: true } => b"%W~",
                // No other pattern may follow `~*`, so this one is written as `%RW~*`.
                Need { .. } if *key.pattern == *b"*" && index < last => b"%RW~",
                Need { .. } => b"~",
            };
            [sign, &key.pattern].concat()
        };
        self.keys.iter().enumerate().map(rule).collect::<Vec<_>>().join(&b' ')
    }

    /// The rules about channels. They assume that no channel is allowed before them.
    pub fn channel_rules(&self) -> Vec<u8> {
        if self.all_channels {
            return b"&*".to_vec();
        }
        self.channels.iter().map(|channel| [b"&", &**channel].concat()).collect::<Vec<_>>().join(&b' ')
    }

    /// All rules, without parentheses.
    pub(crate) fn rules(&self) -> Vec<u8> {
        let mut parts = vec![self.key_rules()];
        if !self.all_channels {
            parts.push(b"resetchannels".to_vec());
        }
        parts.push(self.channel_rules());
        parts.push(self.command_rules());
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

/// Splits the subject `command|word` into the command and its first argument, in lower case.
fn split_first_argument(about: &[u8], allows: bool, catalog: &Catalog) -> Result<(CommandId, Box<[u8]>), RuleError> {
    let Some(bar) = about.iter().rposition(|&byte| byte == b'|') else { return Err(RuleError::Unknown) };
    let name = &about[..bar];
    let word = &about[bar + 1..];
    let id = catalog.find(name).filter(|_| allows).ok_or(RuleError::Unknown)?;
    if catalog.is_subcommand(id) {
        return Err(RuleError::FirstArgumentOfSubcommand);
    }
    if !catalog.subcommands(id).is_empty() {
        return Err(RuleError::Unknown);
    }
    if word.is_empty() || is_torn(word) {
        return Err(RuleError::Syntax);
    }
    Ok((id, word.to_ascii_lowercase().into()))
}

/// Splits a rule such as `%R~pattern`, given without the `%`, into its pattern and the access. As in Redis, the `~` and
/// the pattern may be missing.
fn split_permissions(rule: &[u8]) -> Result<(&[u8], Need), RuleError> {
    let mut need = Need::default();
    let mut at = 0;
    while let Some(letter) = rule.get(at).filter(|letter| **letter != b'~') {
        match letter {
            b'r' | b'R' => need.read = true,
            b'w' | b'W' => need.write = true,
            _ => return Err(RuleError::Syntax),
        }
        at += 1;
    }
    if need == Need::default() {
        return Err(RuleError::Syntax);
    }
    Ok((rule.get(at + 1..).unwrap_or_default(), need))
}
