//! Decides whether a standby could serve the applications of its source.

use quorate_stdx::wire;

/// The directives that applications notice, and that no link carries.
pub const SETTINGS: [&str; 7] = [
    "maxmemory-policy",
    "notify-keyspace-events",
    "databases",
    "timeout",
    "proto-max-bulk-len",
    "appendonly",
    "appendfsync",
];

/// A site, as its link sees it.
#[derive(Debug, Clone, Default)]
pub struct Outline {
    pub primaries: Vec<Memory>,
    /// The names and values of those [`SETTINGS`] that the link may read.
    pub settings: Vec<(String, String)>,
    /// The rules of the user `default`, as ACL LIST has them.
    pub default_user: Vec<String>,
    pub has_tls: bool,
    /// A digest of each certificate in `--cacert`.
    pub authorities: Vec<u64>,
    /// Findings that need no comparison.
    pub notes: Vec<String>,
}

wire!(struct Outline { primaries, settings, default_user, has_tls, authorities, notes });

#[derive(Debug, Clone)]
pub struct Memory {
    pub address: String,
    /// The bytes that count for `maxmemory`.
    pub used_bytes: u64,
    /// `None` without a limit.
    pub max_bytes: Option<u64>,
}

wire!(struct Memory { address, used_bytes, max_bytes });

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// A switch would lose keys, or lock the applications out.
    pub blockers: Vec<String>,
    pub notes: Vec<String>,
}

wire!(struct Findings { blockers, notes });

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The applications change only their address.
    Standby,
    /// They also get a new login.
    Migration,
}

impl Outline {
    fn max_bytes(&self) -> u64 {
        self.primaries.iter().map(|primary| primary.max_bytes.unwrap_or(u64::MAX)).fold(0, u64::saturating_add)
    }

    fn setting(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn has_rule(&self, rule: &str) -> bool {
        self.default_user.iter().any(|known| known == rule)
    }
}

impl Memory {
    /// A source also needs room for its backlog, so the last twentieth counts as used.
    fn is_full(&self) -> bool {
        self.max_bytes.is_some_and(|max| self.used_bytes > max - max / 20)
    }
}

pub fn compare(source: &Outline, standby: &Outline, purpose: Purpose) -> Findings {
    let mut findings = Findings { blockers: Vec::new(), notes: [&source.notes[..], &standby.notes].concat() };
    // A full cache is as full at both sites.
    let is_no_worse = standby.max_bytes() >= source.max_bytes() && source.primaries.iter().any(Memory::is_full);
    for Memory { address, used_bytes, .. } in standby.primaries.iter().filter(|it| it.is_full() && !is_no_worse) {
        let megabytes = used_bytes.div_ceil(1 << 20);
        findings.blockers.push(format!(
            "{address} has too little memory for its {megabytes} MiB, and would evict keys or refuse writes. Raise its maxmemory"
        ));
    }
    match purpose {
        Purpose::Standby => findings.blockers.extend(login_differences(source, standby)),
        Purpose::Migration => findings.notes.extend(login_differences(source, standby)),
    }
    if source.has_tls != standby.has_tls {
        findings
            .notes
            .push("only one side is reached with TLS. Check that the applications can connect to both".to_owned());
    }
    let mut unread = Vec::new();
    for name in SETTINGS {
        match (source.setting(name), standby.setting(name)) {
            (Some(old), Some(new)) if old == new => {}
            (Some(old), Some(new)) => {
                findings.notes.push(format!("{name} is {old:?} at the source, and {new:?} at the standby"))
            }
            _ => unread.push(name),
        }
    }
    if !unread.is_empty() {
        findings.notes.push(format!("CONFIG GET is refused, so compare these yourself: {}", unread.join(", ")));
    }
    findings
}

fn login_differences(source: &Outline, standby: &Outline) -> Vec<String> {
    let mut differences = Vec::new();
    let mut passwords = source.default_user.iter().filter(|rule| rule.starts_with('#') || *rule == "nopass");
    let takes_passwords = standby.has_rule("nopass") || passwords.all(|password| standby.has_rule(password));
    let takes_login = standby.has_rule("on") && takes_passwords;
    if source.has_rule("on") && !takes_login {
        let remedy = "Give both the same password, or give the applications the standby's";
        differences.push(format!("the standby refuses a login of the user default that the source accepts. {remedy}"));
    }
    let are_known = !source.authorities.is_empty() && !standby.authorities.is_empty();
    if are_known && !standby.authorities.iter().any(|authority| source.authorities.contains(authority)) {
        let remedy = "Use one CA, or let the applications and the links trust both";
        differences.push(format!("the certificates of the standby have another CA than those of the source. {remedy}"));
    }
    differences
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(max_bytes: u64, rules: &str, authority: u64) -> Outline {
        Outline {
            primaries: vec![Memory { address: "a:1".to_owned(), used_bytes: 100, max_bytes: Some(max_bytes) }],
            default_user: rules.split(' ').map(str::to_owned).collect(),
            authorities: vec![authority],
            ..Outline::default()
        }
    }

    #[test]
    fn a_standby_is_blocked_only_where_it_is_worse_than_its_source() {
        for (source, standby, word) in [
            (site(100, "on #a", 1), site(100, "on #a #b", 1), ""),
            (site(900, "off", 1), site(200, "on #b", 1), ""),
            (site(200, "on #a", 1), site(100, "on #a", 1), "memory"),
            (site(200, "on #a #b", 1), site(200, "on #a", 1), "password"),
            (site(200, "on nopass", 1), site(200, "on #a", 1), "password"),
            (site(200, "on #a", 1), site(200, "on #a", 2), "CA"),
        ] {
            let text = compare(&source, &standby, Purpose::Standby).blockers.concat();
            assert!(text.contains(word) && text.is_empty() == word.is_empty(), "{word}: {text}");
            assert_eq!(compare(&source, &standby, Purpose::Migration).blockers.is_empty(), word != "memory");
        }
    }
}
