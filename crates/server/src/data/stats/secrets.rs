//! Tells which arguments of a request are secret. MONITOR, the slow log and FUNCTION STATS don't show them.

use quorate_commands::Args;
use quorate_config::directives;

/// Index of the first option of MIGRATE.
pub const FIRST_MIGRATE_OPTION: usize = 6;

/// Whether the argument at `index` is a secret, such as a password. `command` is a full name, such as `config|set`.
pub fn is_secret(command: &str, args: Args<'_>, index: usize) -> bool {
    match command {
        "auth" => index > 0,
        "hello" => {
            let credentials = (2..args.len()).find(|&at| args.is(at, "AUTH"));
            credentials.is_some_and(|at| index == at + 1 || index == at + 2)
        }
        "config|set" => {
            index >= 3
                && index % 2 == 1
                && directives::find(args.at(index - 1)).is_some_and(|directive| directive.is_sensitive())
        }
        "acl|setuser" | "acl|getuser" | "acl|deluser" => index > 1,
        "migrate" => is_migrate_secret(args, index),
        _ => false,
    }
}

/// Number of arguments that belong to the option of MIGRATE at `at`, if it contains credentials; otherwise 0.
pub fn credentials_len(args: Args<'_>, at: usize) -> usize {
    if args.is(at, "AUTH") {
        1
    } else if args.is(at, "AUTH2") {
        2
    } else {
        0
    }
}

/// Whether the argument at `index` of MIGRATE is part of the credentials.
fn is_migrate_secret(args: Args<'_>, index: usize) -> bool {
    let mut at = FIRST_MIGRATE_OPTION;
    while at < index {
        let len = credentials_len(args, at);
        if args.is(at, "KEYS") {
            return false;
        }
        if index <= at + len {
            return true;
        }
        at += 1 + len;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::request::dispatch::resolve;

    fn shown(line: &str) -> String {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let args = Args::new(&words);
        let command = resolve(args).unwrap_or_else(|error| panic!("{line}: {error}"));
        let word = |index: usize| {
            if is_secret(&command.full_name, args, index) { "*" } else { line.split(' ').nth(index).unwrap() }
        };
        (0..words.len()).map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn passwords_are_shown_nowhere() {
        assert_eq!(shown("AUTH secret"), "AUTH *");
        assert_eq!(shown("AUTH user secret"), "AUTH * *");
        assert_eq!(shown("HELLO 3 SETNAME a AUTH user secret"), "HELLO 3 SETNAME a AUTH * *");
        assert_eq!(shown("HELLO 3 AUTH user secret SETNAME a"), "HELLO 3 AUTH * * SETNAME a");
        assert_eq!(shown("ACL SETUSER user on >secret"), "ACL SETUSER * * *");
        assert_eq!(shown("ACL DELUSER a b"), "ACL DELUSER * *");
        assert_eq!(shown("CONFIG SET port 1 MasterAuth secret"), "CONFIG SET port 1 MasterAuth *");
        assert_eq!(shown("CONFIG SET primaryauth secret requirepass x"), "CONFIG SET primaryauth * requirepass *");
        assert_eq!(shown("SET auth secret"), "SET auth secret");
    }

    #[test]
    fn names_and_passwords_are_secret() {
        let secret = |line: &str| -> Vec<usize> {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            (0..words.len()).filter(|&index| is_migrate_secret(Args::new(&words), index)).collect()
        };
        assert_eq!(secret("MIGRATE h 1 k 0 1 COPY AUTH secret REPLACE"), [8]);
        assert_eq!(secret("MIGRATE h 1 '' 0 1 AUTH2 user secret KEYS AUTH a"), [7, 8]);
        assert!(secret("MIGRATE auth auth2 auth 0 1").is_empty());
    }
}
