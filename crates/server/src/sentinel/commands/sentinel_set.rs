//! SENTINEL SET and SENTINEL CONFIG.

use std::os::unix::fs::PermissionsExt as _;

use quorate_config::{Config, Spec, directives};
use quorate_sentinel::saved::{NotSet, set_global, set_watch};
use quorate_sentinel::settings::{Globals, Periods, Watch};
use quorate_sentinel::{Change, Order};
use quorate_values::{Case, glob_matches};

use super::sentinel::{known, order};
use super::{Cx, Outcome};
use crate::admin::reply::Compound;
use crate::os::log;

/// Whether a script exists and is executable.
pub(crate) fn is_executable(path: &str) -> bool {
    std::fs::metadata(path).is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

pub(super) fn set(cx: &mut Cx<'_>) -> Outcome {
    let name = known(cx, 2)?;
    // Check all values before any is set.
    let mut trial = Watch::new(1, &Periods::default());
    let mut changes = Vec::new();
    let mut at = 3;
    while at < cx.words.len() {
        let option = cx.text(at).to_lowercase();
        let left = cx.words.len() - at - 1;
        let unknown = || format!("ERR Unknown option or number of arguments for SENTINEL SET '{}'", cx.text(at));
        if option == "rename-command" && left >= 2 {
            let from = cx.text(at + 1);
            let to = cx.text(at + 2);
            if from.is_empty() || to.is_empty() || [&from, &to].iter().any(|word| word.chars().any(char::is_control)) {
                return Err(format!("ERR Invalid argument '{from}' for SENTINEL SET '{option}'"));
            }
            changes.push(Change::Rename { from: from.to_uppercase(), to });
            at += 3;
            continue;
        }
        if left < 1 {
            return Err(unknown());
        }
        let value = cx.text(at + 1);
        let invalid =
            || format!("ERR Invalid argument '{}' for SENTINEL SET '{option}'", value.replace(['\r', '\n'], " "));
        match set_watch(&mut trial, &option, cx.word(at + 1)) {
            Ok(()) => {}
            Err(NotSet::Unknown) => return Err(unknown()),
            Err(NotSet::Invalid | NotSet::Time) => return Err(invalid()),
        }
        if option.ends_with("-script") {
            if !cx.shell.machine.globals().scripts_reconfigurable {
                return Err("ERR Reconfiguration of scripts path is denied for security reasons. Check the \
                            deny-scripts-reconfig configuration directive in your Sentinel configuration"
                    .to_owned());
            }
            if !value.is_empty() && !is_executable(&value) {
                let what = if option == "notification-script" { "Notification" } else { "Client reconfiguration" };
                return Err(format!("ERR {what} script seems non existing or non executable"));
            }
        }
        changes.push(Change::Directive { name: option, value: cx.word(at + 1).to_vec() });
        at += 2;
    }
    order(cx, Order::Watch { name, changes })
}

/// The parameters of SENTINEL CONFIG, with their values.
fn parameters(globals: &Globals, config: &Config) -> [(&'static str, Vec<u8>); 8] {
    let yes_no = |value: bool| if value { "yes" } else { "no" }.into();
    let text = |value: &Option<String>| value.clone().unwrap_or_default().into_bytes();
    [
        ("resolve-hostnames", yes_no(globals.resolve_hostnames)),
        ("announce-hostnames", yes_no(globals.announce_hostnames)),
        ("announce-ip", text(&globals.announce_ip)),
        ("announce-port", globals.announce_port.unwrap_or(0).to_string().into()),
        ("sentinel-user", globals.user.clone().unwrap_or_default()),
        ("sentinel-pass", globals.password.as_ref().map(|secret| secret.0.clone()).unwrap_or_default()),
        ("loglevel", log_level().get(config)),
        ("forget-after", globals.forget_after.map_or(0, |age| age.as_secs()).to_string().into()),
    ]
}

fn log_level() -> &'static Spec {
    directives::find(b"loglevel").expect("it is a directive")
}

pub(super) fn config(cx: &mut Cx<'_>) -> Outcome {
    match (cx.text(2).to_lowercase().as_str(), cx.words.len()) {
        ("get", 4..) => get(cx),
        ("set", 5..) if cx.words.len() % 2 == 1 => set_globals(cx),
        _ => Err(
            "ERR Only SENTINEL CONFIG GET <param> [<param> <param> ...] / SET <param> <value> [<param> <value> ...] \
                  are supported."
                .to_owned(),
        ),
    }
}

fn get(cx: &mut Cx<'_>) -> Outcome {
    let patterns = &cx.words[3..];
    let is_asked =
        |name: &str| patterns.iter().any(|pattern| glob_matches(pattern, name.as_bytes(), Case::Insensitive));
    let all = parameters(cx.shell.machine.globals(), &cx.shell.context.config);
    cx.reply().pairs(&Vec::from_iter(all.into_iter().filter(|(name, _)| is_asked(name))));
    Ok(())
}

fn set_globals(cx: &mut Cx<'_>) -> Outcome {
    let mut globals = cx.shell.machine.globals().clone();
    let mut level = None;
    let mut seen = Vec::new();
    for at in (3..cx.words.len()).step_by(2) {
        let name = cx.text(at).to_lowercase();
        let value = cx.text(at + 1);
        if seen.contains(&name) {
            return Err(format!("ERR Duplicate argument '{name}' to SENTINEL CONFIG SET"));
        }
        if !parameters(&globals, &cx.shell.context.config).iter().any(|(known, _)| *known == name) {
            return Err(format!("ERR Invalid argument '{}' to SENTINEL CONFIG SET", cx.text(at)));
        }
        let invalid =
            || format!("ERR Invalid value '{}' to SENTINEL CONFIG SET '{name}'", value.replace(['\r', '\n'], " "));
        if name == "loglevel" {
            level = Some(log_level().try_value(cx.word(at + 1)).map_err(|_| invalid())?.general.log_level);
        } else {
            set_global(&mut globals, &name, cx.word(at + 1)).map_err(|_| invalid())?;
        }
        seen.push(name);
    }
    if let Some(level) = level {
        cx.shell.context.config.general.log_level = level;
        log::set_level(level);
    }
    order(cx, Order::Globals(Box::new(globals)))
}
