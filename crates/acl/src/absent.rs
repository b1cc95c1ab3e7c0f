//! Commands and categories that Redis, Valkey or their modules have, and Quorate lacks.
//!
//! A rule may name them, so that the users of such a server load here. The rule has no effect, but it is kept and
//! shown, because it matters again after a migration back. Any other unknown name is an error: a misspelled `-flushal`
//! would allow what it was meant to forbid.

const CATEGORIES: &str = "array bloom cms cuckoo json ratelimit search tdigest timeseries topk vectorset";

const COMMANDS: &str = "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget \
                        armset arnext arop arring arscan arseek arset gcra gcrasetvalue sflush vadd vcard vdim vemb \
                        vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim cluster|migration";

/// The names of the commands of the common modules begin with one of these and a dot.
const MODULES: &str = "_ft bf cf cms ft json search tdigest timeseries topk ts";

/// Whether a rule about commands, without its sign, names something that only other servers have.
pub(crate) fn is_absent(about: &[u8]) -> bool {
    let is_in = |list: &str, name: &[u8]| list.split(' ').any(|own| own.as_bytes().eq_ignore_ascii_case(name));
    if let Some(category) = about.strip_prefix(b"@") {
        return is_in(CATEGORIES, category);
    }
    match about.iter().position(|&byte| byte == b'.') {
        Some(dot) => is_in(MODULES, &about[..dot]) && about.iter().all(|&byte| is_of_a_name(byte)),
        None => is_in(COMMANDS, about),
    }
}

fn is_of_a_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"._|-".contains(&byte)
}

#[cfg(test)]
mod tests {
    use crate::testing::{terms, user};
    use crate::{RuleError, User};

    #[test]
    fn a_rule_about_what_only_other_servers_have_is_kept() {
        let rules = user("-@all +get +ARGET -@array +JSON.GET +ft.config|get").rules();
        assert!(rules.ends_with(b"-@all +get +arget -@array +json.get +ft.config|get"), "{}", rules.escape_ascii());
    }

    #[test]
    fn a_misspelled_name_is_still_an_error() {
        for rule in ["-gett", "-@arrays", "-config.set", "+json.a(b"] {
            let applied = User::new(b"u", terms()).apply(rule.as_bytes(), terms());
            assert_eq!(applied, Err(RuleError::Unknown), "{rule}");
        }
    }
}
