//! Reads and writes the state that must survive a restart: the `sentinel` lines of the configuration.
//!
//! The lines of a primary may precede the line that defines it. Reading the written lines gives the same state.
//! Defaults are not written, so that Redis' Sentinel can read the file, too.
//!
//! A Sentinel that may have forgotten votes about a primary (`newcomer.rs`) writes a `config-epoch` without a
//! `leader-epoch`. So it still knows this after a restart.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate_stdx::{Addr, ReplId, is_host};

use crate::directives;
use crate::event::Level;
use crate::hello::{parse_epoch, parse_name};
use crate::settings::{Globals, Periods, Secret, Watch};

/// The saved state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Saved {
    /// The id of this Sentinel; `None` before the first start.
    pub my_id: Option<ReplId>,
    /// The highest known epoch.
    pub epoch: u64,
    /// The settings for all primaries.
    pub globals: Globals,
    pub primaries: BTreeMap<String, SavedPrimary>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPrimary {
    pub addr: Addr,
    pub watch: Watch,
    /// The epoch of the failover that promoted this primary.
    pub config_epoch: u64,
    /// The epoch of this Sentinel's last vote about this primary; `None` if it may have forgotten votes.
    pub leader_epoch: Option<u64>,
    pub replicas: Vec<Addr>,
    /// The other Sentinels.
    pub peers: Vec<SavedPeer>,
}

/// Another Sentinel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedPeer {
    pub addr: Addr,
    /// Very old files contain no ids.
    pub id: Option<ReplId>,
}

/// The words of a line of the configuration, without `sentinel`. All but names of users and passwords are UTF-8.
pub type Line = Vec<Vec<u8>>;

const RENAME: &str = "rename-command";

/// Parses the lines, which don't include the word `sentinel`.
///
/// # Errors
/// The index of the first wrong line, and the reason.
pub fn parse<L: AsRef<[Vec<u8>]>>(lines: &[L], periods: &Periods) -> Result<Saved, (usize, String)> {
    let mut saved = Saved::default();
    let is_monitor = |line: &[Vec<u8>]| line.first().is_some_and(|first| first.eq_ignore_ascii_case(b"monitor"));
    for monitors in [true, false] {
        for (index, line) in lines.iter().map(L::as_ref).enumerate() {
            if is_monitor(line) == monitors {
                read_line(&mut saved, line, periods).map_err(|why| (index, why.into()))?;
            }
        }
    }
    for (name, primary) in &mut saved.primaries {
        let has = |directive: &[u8]| {
            let is_it = |line: &[Vec<u8>]| line[0].eq_ignore_ascii_case(directive) && line[1] == name.as_bytes();
            lines.iter().map(L::as_ref).any(|line| line.len() > 1 && is_it(line))
        };
        if has(b"config-epoch") && !has(b"leader-epoch") {
            primary.leader_epoch = None;
        }
    }
    Ok(saved)
}

const NO_SUCH: &str = "No such master with specified name.";

fn read_line(saved: &mut Saved, line: &[Vec<u8>], periods: &Periods) -> Result<(), &'static str> {
    let texts: Vec<Cow<'_, str>> = line.iter().map(|word| String::from_utf8_lossy(word)).collect();
    let words: Vec<&str> = texts.iter().map(|text| &**text).collect();
    let Some((directive, rest)) = words.split_first() else {
        return Err("Unrecognized sentinel configuration statement.");
    };
    let directive = directive.to_ascii_lowercase();
    // The table is the reference's source, so no directive works without its text.
    directives::find(&directive).ok_or("Unrecognized sentinel configuration statement.")?;
    match (directive.as_str(), rest) {
        ("monitor", [name, host, port, quorum]) => return monitor(saved, name, [host, port, quorum], periods),
        ("monitor", _) => return Err("Unrecognized sentinel configuration statement."),
        ("myid", [id]) => {
            saved.my_id = Some(ReplId::parse(id.as_bytes()).ok_or("Malformed Sentinel id in myid option.")?)
        }
        ("current-epoch", [epoch]) => saved.epoch = saved.epoch.max(epoch_of(epoch)?),
        ("known-slave" | "known-replica", [name, host, port]) => {
            let addr = Addr::checked(host.as_bytes(), port.as_bytes()).ok_or("Wrong hostname or port for replica.")?;
            let primary = saved.primaries.get_mut(*name).ok_or(NO_SUCH)?;
            if !primary.replicas.contains(&addr) {
                primary.replicas.push(addr);
            }
        }
        ("known-sentinel", [name, host, port, id @ ..]) if id.len() <= 1 => {
            let addr = Addr::checked(host.as_bytes(), port.as_bytes()).ok_or("Wrong hostname or port for sentinel.")?;
            let id = match id {
                [id] => Some(ReplId::parse(id.as_bytes()).ok_or("Malformed Sentinel id.")?),
                _ => None,
            };
            let primary = saved.primaries.get_mut(*name).ok_or(NO_SUCH)?;
            let is_known = primary.peers.iter().any(|known| known.addr == addr || (id.is_some() && known.id == id));
            if !is_known {
                primary.peers.push(SavedPeer { addr, id });
            }
        }
        ("config-epoch" | "leader-epoch", [name, epoch]) => {
            let epoch = epoch_of(epoch)?;
            let primary = saved.primaries.get_mut(*name).ok_or(NO_SUCH)?;
            match directive.as_str() {
                "config-epoch" => primary.config_epoch = epoch,
                _ => primary.leader_epoch = Some(epoch),
            }
            // The current epoch can't be lower than the epoch of a past event.
            saved.epoch = saved.epoch.max(epoch);
        }
        (RENAME, [name, from, to]) => {
            let watch = &mut saved.primaries.get_mut(*name).ok_or(NO_SUCH)?.watch;
            watch.renames.insert(from.to_ascii_uppercase(), (*to).to_owned());
        }
        (_, [_]) => return set_global(&mut saved.globals, &directive, &line[1]),
        (_, [name, _]) => {
            let watch = &mut saved.primaries.get_mut(*name).ok_or(NO_SUCH)?.watch;
            return set_watch(watch, &directive, &line[2]).map_err(|refusal| match refusal {
                NotSet::Unknown => "Unrecognized sentinel configuration statement.",
                NotSet::Invalid => "Invalid value.",
                NotSet::Time => "negative or zero time parameter.",
            });
        }
        _ => return Err("Unrecognized sentinel configuration statement."),
    }
    Ok(())
}

fn epoch_of(text: &str) -> Result<u64, &'static str> {
    parse_epoch(text.as_bytes()).ok_or("An epoch must be a number below 2^62.")
}

fn monitor(saved: &mut Saved, name: &str, rest: [&str; 3], periods: &Periods) -> Result<(), &'static str> {
    let [host, port, quorum] = rest;
    let name =
        parse_name(name.as_bytes()).ok_or("A master's name is made of letters, digits and the characters .-_")?;
    let addr = Addr::checked(host.as_bytes(), port.as_bytes()).ok_or("Can't resolve instance hostname.")?;
    let quorum = quorum.parse().ok().filter(|&quorum| quorum > 0).ok_or("Quorum must be 1 or greater.")?;
    if saved.primaries.contains_key(&name) {
        return Err("Duplicate master name.");
    }
    saved.primaries.insert(name, SavedPrimary::new(addr, Watch::new(quorum, periods)));
    Ok(())
}

impl SavedPrimary {
    /// A primary of which only the address is known.
    pub fn new(addr: Addr, watch: Watch) -> SavedPrimary {
        SavedPrimary { addr, watch, config_epoch: 0, leader_epoch: Some(0), replicas: vec![], peers: vec![] }
    }
}

fn yes_no(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "yes" => Some(true),
        "no" => Some(false),
        _ => None,
    }
}

fn optional(value: &str) -> Option<String> {
    (!value.is_empty()).then(|| value.to_owned())
}

fn bytes_of(value: &[u8]) -> Option<Vec<u8>> {
    (!value.is_empty()).then(|| value.to_vec())
}

fn secret(value: &[u8]) -> Option<Secret> {
    bytes_of(value).map(Secret)
}

/// Whether a text can be written to a line of the configuration and read back unchanged.
fn is_clean(text: &str) -> bool {
    !text.chars().any(char::is_control)
}

/// Changes a setting for all primaries.
///
/// # Errors
/// The directive does not exist, or the value is invalid.
pub fn set_global(globals: &mut Globals, directive: &str, value: impl AsRef<[u8]>) -> Result<(), &'static str> {
    const BAD: &str = "Please specify yes or no for this option.";
    let bytes = value.as_ref();
    let text = String::from_utf8_lossy(bytes);
    let value = &*text;
    if !is_clean(value) {
        return Err("Control characters are not allowed.");
    }
    match directive {
        "announce-ip" if value.is_empty() => globals.announce_ip = None,
        "announce-ip" => {
            globals.announce_ip = Some(value.to_owned()).filter(|host| is_host(host));
            return if globals.announce_ip.is_some() { Ok(()) } else { Err("Invalid host.") };
        }
        "announce-port" => {
            let port: u16 = value.parse().map_err(|_| "Invalid port.")?;
            globals.announce_port = (port != 0).then_some(port);
        }
        "resolve-hostnames" => globals.resolve_hostnames = yes_no(value).ok_or(BAD)?,
        "announce-hostnames" => globals.announce_hostnames = yes_no(value).ok_or(BAD)?,
        "sentinel-user" => globals.user = bytes_of(bytes),
        "sentinel-pass" => globals.password = secret(bytes),
        "deny-scripts-reconfig" => globals.scripts_reconfigurable = !yes_no(value).ok_or(BAD)?,
        "forget-after" => {
            let seconds: u32 = value.parse().map_err(|_| "Invalid number of seconds.")?;
            globals.forget_after = (seconds != 0).then(|| Duration::from_secs(seconds.into()));
        }
        _ => return Err("Unrecognized sentinel configuration statement."),
    }
    Ok(())
}

/// The reason why a value is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotSet {
    /// The directive does not exist.
    Unknown,
    /// The value is invalid.
    Invalid,
    /// The value is not a valid number of milliseconds.
    Time,
}

/// Changes a setting of one primary.
///
/// # Errors
/// See [`NotSet`].
pub fn set_watch(watch: &mut Watch, directive: &str, value: impl AsRef<[u8]>) -> Result<(), NotSet> {
    let bytes = value.as_ref();
    let text = String::from_utf8_lossy(bytes);
    let value = &*text;
    if !is_clean(value) {
        return Err(NotSet::Invalid);
    }
    let positive = || value.parse::<u32>().ok().filter(|&number| number > 0);
    let time = || positive().map(|millis| Duration::from_millis(millis.into())).ok_or(NotSet::Time);
    match directive {
        "down-after-milliseconds" => watch.down_after = time()?,
        "failover-timeout" => watch.failover_timeout = time()?,
        "parallel-syncs" => watch.parallel_syncs = positive().ok_or(NotSet::Invalid)?,
        "quorum" => watch.quorum = positive().ok_or(NotSet::Invalid)?,
        "auth-user" => watch.user = bytes_of(bytes),
        "auth-pass" => watch.password = secret(bytes),
        "notification-script" => watch.notification_script = optional(value),
        "client-reconfig-script" => watch.reconfig_script = optional(value),
        "master-reboot-down-after-period" | "primary-reboot-down-after-period" => {
            let millis: u32 = value.parse().map_err(|_| NotSet::Time)?;
            watch.reboot_down_after = Duration::from_millis(millis.into());
        }
        "webhook" => {
            let rest = value.strip_prefix("http://").or_else(|| value.strip_prefix("https://"));
            let is_url = rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(' '));
            watch.webhook = is_url.then(|| value.to_owned());
            if !is_url && !value.is_empty() {
                return Err(NotSet::Invalid);
            }
        }
        "webhook-level" => {
            watch.webhook_level = match value {
                "verbose" => Level::Verbose,
                "notice" => Level::Notice,
                "warning" => Level::Warning,
                _ => return Err(NotSet::Invalid),
            };
        }
        "compare-copies" => watch.compares_copies = yes_no(value).ok_or(NotSet::Invalid)?,
        "crash-evidence" => watch.crash_evidence = yes_no(value).ok_or(NotSet::Invalid)?,
        _ => return Err(NotSet::Unknown),
    }
    Ok(())
}

#[derive(Default)]
struct Lines(Vec<Line>);

impl Lines {
    fn add(&mut self, words: &[&str]) {
        self.0.push(words.iter().map(|word| word.as_bytes().to_vec()).collect());
    }

    /// Adds a line that ends with the name of a user or with a password. `None` adds no line.
    fn add_bytes(&mut self, words: &[&str], last: Option<&[u8]>) {
        if let Some(last) = last {
            let words = words.iter().map(|word| word.as_bytes());
            self.0.push(words.chain([last]).map(<[u8]>::to_vec).collect());
        }
    }
}

impl Saved {
    /// The lines. `periods` determines the defaults, which are left out.
    pub fn lines(&self, periods: &Periods) -> Vec<Line> {
        let mut lines = Lines::default();
        if let Some(id) = self.my_id {
            lines.add(&["myid", id.as_str()]);
        }
        let globals = &self.globals;
        for (directive, value) in [
            ("deny-scripts-reconfig", globals.scripts_reconfigurable.then(|| "no".to_owned())),
            ("resolve-hostnames", globals.resolve_hostnames.then(|| "yes".to_owned())),
            ("announce-hostnames", globals.announce_hostnames.then(|| "yes".to_owned())),
            ("announce-ip", globals.announce_ip.clone()),
            ("announce-port", globals.announce_port.map(|port| port.to_string())),
            ("forget-after", globals.forget_after.map(|age| age.as_secs().to_string())),
        ] {
            if let Some(value) = value {
                lines.add(&[directive, &value]);
            }
        }
        lines.add_bytes(&["sentinel-user"], globals.user.as_deref());
        lines.add_bytes(&["sentinel-pass"], globals.password.as_ref().map(|Secret(bytes)| bytes.as_slice()));
        for (name, primary) in &self.primaries {
            primary.lines(name, periods, &mut lines);
        }
        lines.add(&["current-epoch", &self.epoch.to_string()]);
        lines.0
    }
}

impl SavedPrimary {
    fn lines(&self, name: &str, periods: &Periods, lines: &mut Lines) {
        let watch = &self.watch;
        let default = Watch::new(self.watch.quorum, periods);
        lines.add(&["monitor", name, &self.addr.host, &self.addr.port.to_string(), &watch.quorum.to_string()]);
        let millis = |new: Duration, old: Duration| (new != old).then(|| new.as_millis().to_string());
        let level = match watch.webhook_level {
            Level::Debug | Level::Warning => None,
            Level::Verbose => Some("verbose"),
            Level::Notice => Some("notice"),
        };
        let parallel = (watch.parallel_syncs != 1).then(|| watch.parallel_syncs.to_string());
        for (directive, value) in [
            ("down-after-milliseconds", millis(watch.down_after, default.down_after)),
            ("failover-timeout", millis(watch.failover_timeout, default.failover_timeout)),
            ("parallel-syncs", parallel),
            ("notification-script", watch.notification_script.clone()),
            ("client-reconfig-script", watch.reconfig_script.clone()),
            ("master-reboot-down-after-period", millis(watch.reboot_down_after, Duration::ZERO)),
            ("webhook", watch.webhook.clone()),
            ("webhook-level", level.map(str::to_owned)),
            ("compare-copies", (!watch.compares_copies).then(|| "no".to_owned())),
            ("crash-evidence", (!watch.crash_evidence).then(|| "no".to_owned())),
        ] {
            if let Some(value) = value {
                lines.add(&[directive, name, &value]);
            }
        }
        lines.add_bytes(&["auth-user", name], watch.user.as_deref());
        lines.add_bytes(&["auth-pass", name], watch.password.as_ref().map(|Secret(bytes)| bytes.as_slice()));
        for (from, to) in &watch.renames {
            lines.add(&[RENAME, name, from, to]);
        }
        lines.add(&["config-epoch", name, &self.config_epoch.to_string()]);
        if let Some(epoch) = self.leader_epoch {
            lines.add(&["leader-epoch", name, &epoch.to_string()]);
        }
        for replica in &self.replicas {
            lines.add(&["known-replica", name, &replica.host, &replica.port.to_string()]);
        }
        for SavedPeer { addr, id } in &self.peers {
            let port = addr.port.to_string();
            match id {
                Some(id) => lines.add(&["known-sentinel", name, &addr.host, &port, id.as_str()]),
                None => lines.add(&["known-sentinel", name, &addr.host, &port]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Saved, (usize, String)> {
        let lines: Vec<Vec<Vec<u8>>> =
            text.lines().map(|line| line.split(' ').map(|word| word.as_bytes().to_vec()).collect()).collect();
        parse(&lines, &Periods::default())
    }

    const ID: &str = "0123456789012345678901234567890123456789";

    #[test]
    fn what_is_written_reads_the_same() {
        let text = format!(
            "down-after-milliseconds m 1000\nmyid {ID}\nmonitor m 10.0.0.1 6379 2\nparallel-syncs m 3\nauth-pass m s\n\
             rename-command m config x\nconfig-epoch m 4\nleader-epoch m 5\nknown-replica m 10.0.0.2 6379\n\
             known-slave m 10.0.0.3 6379\nknown-sentinel m 10.0.0.4 26379 {ID}\nannounce-ip 9.9.9.9\ncurrent-epoch 5\n\
             crash-evidence m no\nforget-after 60\nresolve-hostnames yes\nmaster-reboot-down-after-period m 7\n\
             webhook m http://h/x\nwebhook-level m notice"
        );
        let saved = read(&text).unwrap();
        let primary = &saved.primaries["m"];
        assert_eq!(primary.watch.down_after, Duration::from_secs(1));
        assert_eq!((primary.replicas.len(), primary.peers.len(), saved.epoch), (2, 1, 5));
        assert!(!primary.watch.crash_evidence);
        let line = |words: &Line| String::from_utf8(words.join(&b' ')).unwrap();
        let lines: Vec<String> = saved.lines(&Periods::default()).iter().map(line).collect();
        assert_eq!(read(&lines.join("\n")), Ok(saved));
        let monitor = lines.iter().position(|line| line.starts_with("monitor")).unwrap();
        let of_m = lines.iter().position(|line| line.contains(" m ")).unwrap();
        assert_eq!(monitor, of_m, "a real Sentinel reads what belongs to a primary after its monitor line");
    }

    #[test]
    fn names_of_users_and_passwords_need_not_be_utf_8() {
        let text = ["monitor m 1.1.1.1 1 1", "auth-pass m x", "sentinel-pass x", "auth-user m x", "sentinel-user x"];
        let mut lines = text.map(|line| line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Line>());
        for line in &mut lines[1..] {
            *line.last_mut().unwrap() = b"caf\xe9".to_vec();
        }
        let saved = parse(&lines, &Periods::default()).unwrap();
        let name = Some(b"caf\xe9".to_vec());
        let password = Some(Secret(b"caf\xe9".to_vec()));
        let watch = &saved.primaries["m"].watch;
        assert!(saved.globals.password == password && watch.password == password);
        assert!(saved.globals.user == name && watch.user == name);
        assert_eq!(parse(&saved.lines(&Periods::default()), &Periods::default()), Ok(saved));
    }

    #[test]
    fn a_line_that_makes_no_sense_is_named() {
        let bad = [
            ("monitor m h 6379 0", "Quorum"),
            ("monitor m h 0 1", "resolve"),
            ("monitor m h", "Unrecognized"),
            ("known-replica m 1.1.1.1 1", "No such master"),
            ("myid abc", "Malformed"),
            ("current-epoch 18446744073709551615", "epoch"),
            ("current-epoch", "Unrecognized"),
            ("auth-pass m secret", "No such master"),
            ("what is this", "Unrecognized"),
        ];
        for (line, why) in bad {
            let (index, text) = read(&format!("announce-port 5\n{line}")).unwrap_err();
            assert_eq!(index, 1, "{line}");
            assert!(text.contains(why), "{line}: {text}");
        }
        let twice = read("monitor m 1.1.1.1 1 1\nmonitor m 1.1.1.1 1 1").unwrap_err();
        assert_eq!(twice, (1, "Duplicate master name.".to_owned()));
        let time = read("monitor m 1.1.1.1 1 1\ndown-after-milliseconds m 0").unwrap_err();
        assert_eq!(time, (1, "negative or zero time parameter.".to_owned()));
    }

    #[test]
    fn a_file_without_the_epoch_of_the_last_vote_shows_that_votes_may_be_missing() {
        let monitor = "monitor m 1.1.1.1 1 1";
        let votes = |lines: &str| read(&format!("{lines}\n{monitor}")).unwrap().primaries["m"].leader_epoch;
        assert_eq!(votes("myid 0123456789012345678901234567890123456789"), Some(0), "an operator has written it");
        assert_eq!(votes("leader-epoch m 2\nconfig-epoch m 3"), Some(2));
        assert_eq!(votes("config-epoch m 3"), None);
        let saved = read(&format!("{monitor}\nconfig-epoch m 3")).unwrap();
        assert_eq!(parse(&saved.lines(&Periods::default()), &Periods::default()), Ok(saved));
    }

    #[test]
    fn an_epoch_of_a_primary_is_never_beyond_the_current_one() {
        assert_eq!(read("monitor m 1.1.1.1 1 1\nleader-epoch m 9").unwrap().epoch, 9);
    }

    #[test]
    fn values_that_could_break_out_of_their_line_are_refused() {
        let mut watch = Watch::new(1, &Periods::default());
        assert_eq!(set_watch(&mut watch, "auth-pass", "a\nsentinel myid x"), Err(NotSet::Invalid));
        assert_eq!(set_watch(&mut watch, "webhook", "https://h/"), Ok(()));
        for url in ["ftp://h/", "https://", "http://", "http://h/ x", "h"] {
            assert_eq!(set_watch(&mut watch, "webhook", url), Err(NotSet::Invalid), "{url}");
        }
        assert!(set_global(&mut Globals::default(), "sentinel-user", "a\rb").is_err());
    }
}
