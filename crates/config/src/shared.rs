//! The directives and users that all nodes of a deployment share, because a client has changed them on the client port.
//!
//! They form a last-writer-wins map. Nodes may merge their maps in any order and any number of times, and end with the same one.
//!
//! A node also has files of its own, and the later change counts: the one on the client port, or an edit of those files. So each node
//! remembers the values that its files have had, and only a new one is an edit. An earlier value or a missing line is none, because a
//! configuration tool may put an earlier file back at any time.

use std::collections::BTreeMap;
use std::fmt;

use quorate_stdx::UnixMs;

use crate::line::{arguments, quoted};

/// Begins the line with the earlier values of a node's files. Release 0.5.0 takes it for a comment, so a node can go back.
const FILE_VALUES: &[u8] = b"#files ";
/// Most values that a node remembers for one subject.
const FILE_VALUES_MAX: usize = 16;

/// The value that a node's files give a subject. `None` means that they give none.
type FileValue = Option<Vec<u8>>;

/// The directive or user that a setting changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// Under its first name.
    Directive(Vec<u8>),
    User(Vec<u8>),
}

/// Orders the changes. It follows the clock, but is higher than all versions that its node has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    time: u64,
    /// Tells the changes of two nodes apart.
    node: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    pub subject: Subject,
    /// As in CONFIG GET, or the rules of a user. Empty for a deleted user.
    pub value: Vec<u8>,
    version: Version,
}

/// The effect of a setting on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The node has not applied it yet, or could not.
    Waiting,
    /// It is in force, and the node has not read its files since.
    Applied,
    /// It is in force in place of this value.
    Replaces(FileValue),
    /// The node's files have changed later.
    Overridden,
}

/// All shared settings, as one node knows them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SharedSettings {
    /// The ID of the cluster to which they belong.
    cluster: Option<Vec<u8>>,
    entries: BTreeMap<Subject, (Setting, Effect)>,
    /// Each value is there once, and the present one is last. They outlast later changes of their subject.
    file_values: BTreeMap<Subject, Vec<FileValue>>,
    latest: u64,
    digest: u64,
}

impl Subject {
    fn is_default_user(&self) -> bool {
        matches!(self, Subject::User(name) if name == b"default")
    }

    fn words(&self) -> Vec<u8> {
        match self {
            Subject::Directive(name) => [b"directive ", &quoted(name)[..]].concat(),
            Subject::User(name) => [b"user ", &quoted(name)[..]].concat(),
        }
    }

    fn of(kind: &[u8], name: &[u8]) -> Option<Subject> {
        match kind {
            b"directive" => Some(Subject::Directive(name.to_vec())),
            b"user" => Some(Subject::User(name.to_vec())),
            _ => None,
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Directive(name) => write!(f, "the directive {}", name.escape_ascii()),
            Subject::User(name) => write!(f, "the user {}", name.escape_ascii()),
        }
    }
}

impl Version {
    fn hash(self) -> u64 {
        let spread = self.time.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ self.node;
        (spread ^ (spread >> 31)).wrapping_mul(0xBF58_476D_1CE4_E5B9)
    }
}

impl Setting {
    /// Whether the change is older than `time`, by the clock of the node that made it.
    pub fn is_from_before(&self, time: UnixMs) -> bool {
        u64::try_from(time.0).is_ok_and(|time| self.version.time < time)
    }

    /// Whether files with `own` ask for nothing else. `quorate password` writes the newest of the valid passwords into them.
    fn agrees_with(&self, own: &[u8], earlier: &[FileValue]) -> bool {
        if !self.subject.is_default_user() {
            return own == self.value;
        }
        let own = Rules::of(own);
        let shared = Rules::of(&self.value);
        let has_known_rights =
            own.rights == shared.rights || earlier.iter().flatten().any(|value| Rules::of(value).rights == own.rights);
        let is_known = |password: &&[u8]| {
            shared.passwords.contains(password)
                || earlier.iter().flatten().any(|value| Rules::of(value).passwords.contains(password))
        };
        has_known_rights && own.passwords.iter().all(is_known)
    }

    /// The form in which it travels between nodes. It has no line break.
    pub fn line(&self) -> Vec<u8> {
        let version = format!("{} {}", self.version.time, self.version.node);
        [self.subject.words(), quoted(&self.value), version.into_bytes()].join(&b' ')
    }

    /// Reads a [`Setting::line`].
    pub fn parse(line: &[u8]) -> Option<Setting> {
        Setting::of(&arguments(line).ok()?)
    }

    fn of(words: &[Vec<u8>]) -> Option<Setting> {
        let [kind, name, value, time, node] = words else { return None };
        let subject = Subject::of(kind, name)?;
        let number = |word: &[u8]| std::str::from_utf8(word).ok()?.parse().ok();
        // Later versions need room above it.
        let time = number(time).filter(|time| *time < u64::MAX / 2)?;
        Some(Setting { subject, value: value.clone(), version: Version { time, node: number(node)? } })
    }
}

/// The words that describe a user.
struct Rules<'r> {
    passwords: Vec<&'r [u8]>,
    rights: Vec<&'r [u8]>,
}

impl Rules<'_> {
    fn of(text: &[u8]) -> Rules<'_> {
        let (passwords, rights) = text.split(|byte| *byte == b' ').partition(|word| word.starts_with(b"#"));
        Rules { passwords, rights }
    }
}

impl Effect {
    fn words(&self) -> Vec<u8> {
        match self {
            Effect::Waiting => b"waiting".to_vec(),
            Effect::Applied => b"applied".to_vec(),
            Effect::Replaces(None) => b"replaces".to_vec(),
            Effect::Replaces(Some(value)) => [b"replaces ", &quoted(value)[..]].concat(),
            Effect::Overridden => b"overridden".to_vec(),
        }
    }

    fn of(words: &[Vec<u8>]) -> Option<Effect> {
        match (&words.first()?[..], &words[1..]) {
            (b"waiting", []) => Some(Effect::Waiting),
            (b"applied", []) => Some(Effect::Applied),
            (b"replaces", [] | [_]) => Some(Effect::Replaces(words.get(1).cloned())),
            (b"overridden", []) => Some(Effect::Overridden),
            _ => None,
        }
    }

    pub fn is_in_force(&self) -> bool {
        matches!(self, Effect::Applied | Effect::Replaces(_))
    }
}

impl SharedSettings {
    /// Records a change that is in force at this node. `node` is a number that no other process has.
    pub fn record(&mut self, subject: Subject, value: Vec<u8>, now: UnixMs, node: u64) -> Setting {
        let time = u64::try_from(now.0).unwrap_or(0).max(self.latest + 1);
        let setting = Setting { subject, value, version: Version { time, node } };
        self.insert(setting.clone(), Effect::Applied);
        setting
    }

    /// Adds another node's setting as [`Effect::Waiting`], unless this node knows it or a later one. Returns whether it was added.
    pub fn merge(&mut self, setting: &Setting) -> bool {
        let is_new = self.lacks(setting);
        if is_new {
            self.insert(setting.clone(), Effect::Waiting);
        }
        is_new
    }

    pub fn lacks(&self, setting: &Setting) -> bool {
        self.entries.get(&setting.subject).is_none_or(|(known, _)| known.version < setting.version)
    }

    fn insert(&mut self, setting: Setting, effect: Effect) {
        self.latest = self.latest.max(setting.version.time);
        self.digest ^= setting.version.hash();
        if let Effect::Replaces(own) = &effect {
            self.note_files(&setting.subject, own.clone());
        }
        if let Some((before, _)) = self.entries.insert(setting.subject.clone(), (setting, effect)) {
            self.digest ^= before.version.hash();
            if before.subject.is_default_user() {
                self.note_former_passwords(before);
            }
        }
    }

    /// `quorate password` writes each password into the files of the deployment, and a node may get those at any later time.
    fn note_former_passwords(&mut self, former: Setting) {
        let Some(values) = self.file_values.get(&former.subject) else { return };
        let present = values.last().cloned();
        let subject = former.subject;
        self.note_files(&subject, Some(former.value));
        if let Some(present) = present {
            self.note_files(&subject, present);
        }
    }

    /// Nodes with the same digest have the same settings.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The directives come before the users.
    pub fn iter(&self) -> impl Iterator<Item = &(Setting, Effect)> {
        self.entries.values()
    }

    /// The settings for other nodes. One that our files override is outdated: at a new node, it could revive an ended password.
    pub fn offered(&self) -> impl Iterator<Item = &Setting> {
        self.iter().filter(|(_, effect)| *effect != Effect::Overridden).map(|(setting, _)| setting)
    }

    pub fn get(&self, subject: &Subject) -> Option<&(Setting, Effect)> {
        self.entries.get(subject)
    }

    pub fn set_effect(&mut self, subject: &Subject, effect: Effect) {
        if let Effect::Replaces(own) = &effect {
            self.note_files(subject, own.clone());
        }
        if let Some((_, stored)) = self.entries.get_mut(subject) {
            *stored = effect;
        }
    }

    /// Notes the present value of the node's files.
    pub fn note_files(&mut self, subject: &Subject, own: FileValue) {
        let values = self.file_values.entry(subject.clone()).or_default();
        values.retain(|value| *value != own);
        if values.len() >= FILE_VALUES_MAX {
            // The first one is that of the original file.
            values.remove(1);
        }
        values.push(own);
    }

    /// Decides the effect of a setting at the start of a node whose files give `own`, and returns it.
    pub fn on_start(&mut self, subject: &Subject, own: FileValue) -> Option<Effect> {
        let (setting, before) = self.entries.get(subject)?;
        let earlier = self.file_values.get(subject).map_or(&[][..], Vec::as_slice);
        let is_earlier = earlier.contains(&own);
        let is_edit = !is_earlier && own.as_ref().is_some_and(|own| !setting.agrees_with(own, earlier));
        let is_put_back = is_earlier && earlier.last() != Some(&own);
        let effect = match before {
            Effect::Waiting => Effect::Waiting,
            Effect::Replaces(_) if is_edit => Effect::Overridden,
            Effect::Overridden if !is_put_back => Effect::Overridden,
            Effect::Applied | Effect::Replaces(_) | Effect::Overridden => Effect::Replaces(own.clone()),
        };
        self.note_files(subject, own);
        self.set_effect(subject, effect.clone());
        Some(effect)
    }

    /// Notes the node's cluster, and returns whether that is news. A node must not bring the passwords of one cluster into another,
    /// so it then forgets all settings.
    pub fn belong_to(&mut self, cluster: &[u8]) -> bool {
        if self.cluster.as_deref() == Some(cluster) {
            return false;
        }
        if self.cluster.is_some() {
            *self = SharedSettings::default();
        }
        self.cluster = Some(cluster.to_vec());
        true
    }

    /// The lines of one setting in the node's file. They replace earlier lines about that subject.
    pub fn stored_lines(&self, subject: &Subject) -> Vec<u8> {
        let Some((setting, effect)) = self.entries.get(subject) else { return Vec::new() };
        let mut text = Vec::new();
        if let Some(values) = self.file_values.get(subject) {
            text = [FILE_VALUES, &subject.words()].concat();
            for value in values {
                text.push(b' ');
                match value {
                    Some(value) => text.extend(quoted(&[b"=", &value[..]].concat())),
                    None => text.push(b'-'),
                }
            }
            text.push(b'\n');
        }
        [&text[..], &setting.line(), b" ", &effect.words(), b"\n"].concat()
    }

    fn read_file_values(&mut self, line: &[u8]) -> Option<()> {
        let words = arguments(line).ok()?;
        let [kind, name, values @ ..] = &words[..] else { return None };
        let values = values.iter().map(|word| word.strip_prefix(b"=").map(<[u8]>::to_vec));
        self.file_values.insert(Subject::of(kind, name)?, values.collect());
        Some(())
    }

    /// The node's whole file.
    pub fn text(&self) -> Vec<u8> {
        let mut text = b"# Changes on the client port. The server writes this file.\n".to_vec();
        text.extend(self.cluster.iter().flat_map(|id| [b"cluster ", &quoted(id)[..], b"\n"].concat()));
        text.extend(self.entries.keys().flat_map(|subject| self.stored_lines(subject)));
        text
    }

    /// Reads a node's file. A crash may have cut off its last line, which is then left out.
    ///
    /// # Errors
    /// The number of the first invalid line.
    pub fn parse(text: &[u8]) -> Result<SharedSettings, usize> {
        let mut all = SharedSettings::default();
        let lines = text.split_inclusive(|byte| *byte == b'\n').filter(|line| line.ends_with(b"\n"));
        for (line, number) in lines.map(<[u8]>::trim_ascii).zip(1_usize..) {
            if let Some(rest) = line.strip_prefix(FILE_VALUES) {
                all.read_file_values(rest).ok_or(number)?;
            }
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            match &arguments(line).map_err(|_| number)?[..] {
                [word, id] if word == b"cluster" => all.cluster = Some(id.clone()),
                words => {
                    let (setting, effect) = words.split_at_checked(5).ok_or(number)?;
                    all.insert(Setting::of(setting).ok_or(number)?, Effect::of(effect).ok_or(number)?);
                }
            }
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    fn bytes(rng: &mut Rng) -> Vec<u8> {
        Vec::from_iter((0..rng.below(4)).map(|_| b"a \"\n\\#\xff'"[rng.below(8) as usize]))
    }

    fn change(node: &mut SharedSettings, number: u64, rng: &mut Rng) -> Setting {
        let name = vec![b'a' + rng.below(3) as u8];
        let subject = if rng.below(2) == 0 { Subject::Directive(name) } else { Subject::User(name) };
        // The clocks of the nodes jump in both directions.
        node.record(subject, bytes(rng), UnixMs(rng.below(50) as _), number)
    }

    fn settings(node: &SharedSettings) -> Vec<Setting> {
        node.iter().map(|(setting, _)| Setting::parse(&setting.line()).unwrap()).collect()
    }

    #[test]
    fn nodes_agree_after_exchanges_in_any_order_and_a_change_wins_over_all_that_its_node_has_seen() {
        for seed in 0..500 {
            let mut rng = Rng::new(seed);
            let mut nodes = vec![SharedSettings::default(); 3];
            for _ in 0..30 {
                let from = rng.below(3) as usize;
                let to = rng.below(3) as usize;
                let mut before = nodes[from].clone();
                if from == to {
                    assert!(before.merge(&change(&mut nodes[from], from as u64, &mut rng)), "seed {seed}");
                }
                for setting in &settings(&before) {
                    nodes[to].merge(setting);
                }
                let are_equal = settings(&nodes[from]) == settings(&nodes[to]);
                assert_eq!(nodes[from].digest() == nodes[to].digest(), are_equal, "seed {seed}");
            }
            for (from, to) in [(0, 1), (1, 2), (2, 0), (2, 1)] {
                for setting in &settings(&nodes[from]) {
                    nodes[to].merge(setting);
                }
            }
            assert!(nodes.iter().all(|node| settings(node) == settings(&nodes[0])), "seed {seed}");
        }
    }

    #[test]
    fn a_file_that_is_cut_anywhere_gives_the_state_after_its_last_whole_line() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let mut node = SharedSettings::default();
            node.belong_to(b"c1");
            let mut text = node.text();
            for _ in 0..10 {
                let before = node.clone();
                let subject = change(&mut node, 7, &mut rng).subject;
                let replaces = [Effect::Replaces(None), Effect::Replaces(Some(bytes(&mut rng)))];
                let effects = [&[Effect::Waiting, Effect::Applied, Effect::Overridden][..], &replaces].concat();
                node.set_effect(&subject, effects[rng.below(5) as usize].clone());
                let line = node.stored_lines(&subject);
                let cut = rng.below(line.len() as u64) as usize;
                let read = SharedSettings::parse(&[&text, &line[..cut]].concat()).unwrap();
                assert_eq!(read.entries, before.entries, "seed {seed}");
                text.extend(line);
                assert_eq!(SharedSettings::parse(&text).as_ref(), Ok(&node), "seed {seed}");
            }
            assert_eq!(SharedSettings::parse(&node.text()), Ok(node));
        }
        assert_eq!(SharedSettings::parse(b"cluster a\r\n\r\nuser a on 1 x applied\r\n"), Err(3));
    }

    /// A number is a start with this value in the files, `-` one without a value, and `=NUMBER` a change on the client port.
    fn is_in_force_after(subject: &Subject, steps: &str) -> bool {
        let mut node = SharedSettings::default();
        for step in steps.split(", ") {
            match step.strip_prefix('=') {
                Some(value) => _ = node.record(subject.clone(), value.into(), UnixMs(0), 1),
                None => _ = node.on_start(subject, (step != "-").then(|| step.into())),
            }
            node = SharedSettings::parse(&node.text()).unwrap();
        }
        node.get(subject).unwrap().1.is_in_force()
    }

    #[test]
    fn files_win_only_with_a_value_that_they_have_never_had() {
        let subject = Subject::Directive(b"hz".to_vec());
        for (steps, is_in_force) in [
            ("=2, 1, 1", true),
            ("=2, 1, 3", false),
            ("=2, 1, 3, 3", false),
            ("=2, 1, 3, -", false),
            ("=2, 1, 3, 1", true),
            ("=2, 1, 2, 1", true),
            ("=2, 2, -", true),
            ("=2, 1, 2, =3, 2, 1", true),
            ("=2, 1, 9, =3, 9, 1", true),
        ] {
            assert_eq!(is_in_force_after(&subject, steps), is_in_force, "{steps}");
        }
        let rewrites = String::from_iter((2..99).map(|value| format!("={value}, {value}, ")));
        assert!(is_in_force_after(&subject, &format!("=0, 1, {rewrites}1")));
    }

    #[test]
    fn a_file_with_the_newest_password_does_not_end_the_older_one() {
        let subject = Subject::User(b"default".to_vec());
        for (files, is_in_force) in [("on #new +@all", true), ("on #other +@all", false), ("off #new +@all", false)] {
            let steps = format!("=on #old #new +@all -keys, on #old +@all, {files}");
            assert_eq!(is_in_force_after(&subject, &steps), is_in_force, "{files}");
        }
    }

    #[test]
    fn a_file_with_a_former_password_does_not_bring_it_back() {
        let subject = Subject::User(b"default".to_vec());
        let mut node = SharedSettings::default();
        for value in ["on #a #b", "on #b #c", "on #c"] {
            node.record(subject.clone(), value.into(), UnixMs(0), 1);
            node.set_effect(&subject, Effect::Replaces(Some("on #a".into())));
        }
        assert!(node.on_start(&subject, Some("on #b".into())).unwrap().is_in_force());
    }

    #[test]
    fn the_settings_of_one_cluster_never_reach_another() {
        let mut node = SharedSettings::default();
        change(&mut node, 1, &mut Rng::new(1));
        assert_eq!([node.belong_to(b"first"), node.belong_to(b"first"), node.is_empty()], [true, false, false]);
        assert!(node.belong_to(b"second") && node.is_empty() && node.digest() == 0);
    }
}
