//! The `sentinel` lines of a Sentinel's file, with their texts for the reference. `saved.rs` reads only the lines of this table.

/// One kind of line.
#[derive(Debug)]
pub struct Directive {
    /// The word after `sentinel`, and then other names for it.
    pub names: &'static [&'static str],
    pub scope: Scope,
    /// The words after the directive and, if it belongs to a primary, after that primary's name.
    pub value: Value,
    /// Empty if there is none.
    pub default: &'static str,
    pub summary: &'static str,
    /// Redis and Valkey lack it, and refuse a file that has it.
    pub is_ours: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// A setting of the primary that the line names.
    Primary,
    /// A setting of the whole Sentinel.
    Global,
    /// State that the Sentinel writes itself. Its form includes the primary's name, if it has one.
    State,
}

#[derive(Debug, Clone, Copy)]
pub enum Value {
    /// The range includes both ends.
    Number {
        low: u32,
        high: u32,
        unit: &'static str,
    },
    Choice(&'static [&'static str]),
    /// The form, for people.
    Text(&'static str),
}

const SWITCH: Value = Value::Choice(&["yes", "no"]);

const fn at_least(low: u32, unit: &'static str) -> Value {
    Value::Number { low, high: u32::MAX, unit }
}

const fn primary(names: &'static [&'static str], value: Value, default: &'static str) -> Directive {
    Directive { names, scope: Scope::Primary, value, default, summary: "", is_ours: false }
}

const fn global(names: &'static [&'static str], value: Value, default: &'static str) -> Directive {
    Directive { scope: Scope::Global, ..primary(names, value, default) }
}

const fn state(names: &'static [&'static str], form: &'static str) -> Directive {
    Directive { scope: Scope::State, ..primary(names, Value::Text(form), "") }
}

impl Directive {
    const fn means(self, summary: &'static str) -> Directive {
        Directive { summary, ..self }
    }

    const fn ours(self) -> Directive {
        Directive { is_ours: true, ..self }
    }
}

/// All directives in reading order.
pub static TABLE: &[Directive] = &[
    primary(&["monitor"], Value::Text("`HOST PORT QUORUM`"), "")
        .means("Watch this primary and its replicas under NAME, which consists of letters, digits and `.-_`."),
    primary(&["quorum"], at_least(1, "Sentinels"), "").means(
        "The Sentinels that must find the primary down. A failover also needs the votes of a majority. The Sentinel \
         saves this value in the line `monitor`.",
    ),
    primary(&["down-after-milliseconds"], at_least(1, "milliseconds"), "30000")
        .means("A server or Sentinel is down if it gives no valid answer for this time."),
    primary(&["crash-evidence"], SWITCH, "yes")
        .means("A server is down at once if it closes its connection and refuses a new one.")
        .ours(),
    primary(&["compare-copies"], SWITCH, "yes")
        .means("A replica with other data or none gives way to one with the data. With durable writes, it always does.")
        .ours(),
    primary(&["failover-timeout"], at_least(1, "milliseconds"), "180000")
        .means("The time that a failover has to promote a replica, and then to let the other replicas follow."),
    primary(&["parallel-syncs"], at_least(1, "replicas"), "1")
        .means("The replicas that change to the new primary at the same time."),
    primary(&["master-reboot-down-after-period", "primary-reboot-down-after-period"], at_least(0, "milliseconds"), "0")
        .means("A primary that has restarted is down if it has not answered PONG within this time. 0 is off."),
    primary(&["auth-user"], Value::Text("user name"), "")
        .means("The user as which the Sentinel logs in to the servers."),
    primary(&["auth-pass"], Value::Text("password"), "").means("The password for that login."),
    primary(&["rename-command"], Value::Text("`OLD NEW`"), "").means("The servers know this command by another name."),
    primary(&["notification-script"], Value::Text("path"), "")
        .means("Run this program for each warning, with the type and the text of the event as arguments."),
    primary(&["client-reconfig-script"], Value::Text("path"), "")
        .means("Run this program after a failover, with the old and the new address among its arguments."),
    primary(&["webhook"], Value::Text("`http` or `https` URL"), "")
        .means("Post events as JSON to this URL, from a queue of 256, with at most three attempts each.")
        .ours(),
    primary(&["webhook-level"], Value::Choice(&["verbose", "notice", "warning"]), "warning")
        .means("The least important events that are posted.")
        .ours(),
    global(&["announce-ip"], Value::Text("address or name"), "")
        .means("The address at which others reach this Sentinel, for example behind NAT."),
    global(&["announce-port"], Value::Number { low: 0, high: 65535, unit: "" }, "0")
        .means("The port at which others reach this Sentinel. 0 is the one that it listens on."),
    global(&["resolve-hostnames"], SWITCH, "no").means("Accept host names in the place of IP addresses."),
    global(&["announce-hostnames"], SWITCH, "no")
        .means("Tell clients and Sentinels such names, and not their addresses."),
    global(&["sentinel-user"], Value::Text("user name"), "")
        .means("The user as which this Sentinel logs in to the others."),
    global(&["sentinel-pass"], Value::Text("password"), "")
        .means("The password for that login. Without one, the Sentinel uses its own `requirepass`."),
    global(&["deny-scripts-reconfig"], SWITCH, "yes").means("SENTINEL SET can't change the scripts."),
    global(&["forget-after"], at_least(0, "seconds"), "0")
        .means("Forget replicas and Sentinels that have been down for this time. 0 is never.")
        .ours(),
    state(&["myid"], "`ID`").means("The ID of this Sentinel, 40 hexadecimal digits. Never copy it to another one."),
    state(&["current-epoch"], "`EPOCH`").means("The highest known epoch. All epochs are below 2⁶²."),
    state(&["config-epoch"], "`NAME EPOCH`").means("The epoch of the failover that has promoted this primary."),
    state(&["leader-epoch"], "`NAME EPOCH`").means("The epoch of this Sentinel's last vote."),
    state(&["known-replica", "known-slave"], "`NAME HOST PORT`").means("A replica that the Sentinel has found."),
    state(&["known-sentinel"], "`NAME HOST PORT [ID]`").means("Another Sentinel that watches this primary."),
];

/// Finds a directive by one of its names, in lower case.
pub(crate) fn find(name: &str) -> Option<&'static Directive> {
    TABLE.iter().find(|directive| directive.names.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::saved::{Line, Saved, parse};
    use crate::settings::Periods;

    /// The state after a line that defines a primary, and then `line`.
    fn read(line: &str) -> Option<Saved> {
        let words = |line: &str| line.split(' ').map(|word| word.as_bytes().to_vec()).collect::<Line>();
        let lines: Vec<Line> = format!("monitor m 127.0.0.1 6379 2\n{line}").lines().map(words).collect();
        parse(&lines, &Periods::default()).ok()
    }

    #[test]
    fn the_parser_has_the_defaults_and_the_ranges_of_the_table() {
        for (directive, name) in TABLE.iter().flat_map(|it| it.names.iter().map(move |name| (it, name))) {
            assert!(directive.summary.ends_with('.'), "{name} needs .means() with a sentence");
            let primary = if directive.scope == Scope::Primary { " m" } else { "" };
            let with = |value: &dyn std::fmt::Display| read(&format!("{name}{primary} {value}"));
            if !directive.default.is_empty() {
                assert_eq!(with(&directive.default), read(""), "{name} has another default");
            }
            match directive.value {
                Value::Number { low, high, .. } => {
                    let low = i64::from(low);
                    let high = i64::from(high);
                    let accepted = [low - 1, low, high, high + 1].map(|value| with(&value).is_some());
                    assert_eq!(accepted, [false, true, true, false], "{name} has another range");
                }
                Value::Choice(words) => assert!(words.iter().all(|word| with(word).is_some()), "{name}"),
                Value::Text(form) => assert!(!form.is_empty(), "{name}"),
            }
        }
    }
}
