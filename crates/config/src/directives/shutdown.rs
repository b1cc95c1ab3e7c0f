//! The directives of a shutdown, and of the signals that request one.

use std::time::Duration;

use crate::choice;
use crate::declaration::directives;
use crate::quantity::INT;
use crate::spec::{Flags, Lines, Refusal};
use crate::text::{Secret, Text};

directives! {
    pub struct Shutdown in Config.shutdown;

    /// At a shutdown, wait this long for replicas that lack writes. 0 does not wait.
    pub timeout: Duration = Duration::from_secs(10),
        seconds("shutdown-timeout", 0, INT);

    /// At a shutdown, a replica has this time to take over. 0 stops a primary without a handover.
    pub handover_timeout: Duration = Duration::from_secs(10),
        seconds("shutdown-handover-timeout", 0, INT).ours();

    /// The user as which this server asks Sentinels for a failover or a vote, if its own logins don't work there.
    pub sentinel_user: Option<Text> = None,
        text("sentinel-login-user").is(Flags::SENSITIVE).ours().takes("user name");

    /// The password of that user.
    pub sentinel_password: Option<Secret> = None,
        text("sentinel-login-pass").is(Flags::SENSITIVE).ours().takes("password");

    /// The options of SHUTDOWN with which SIGINT stops the server.
    pub on_sigint: ShutdownOptions = ShutdownOptions::default(),
        special(
            "shutdown-on-sigint",
            |c| show(c.shutdown.on_sigint),
            |c, arguments, _| parse(arguments).map(|options| c.shutdown.on_sigint = options),
            Lines::Words,
        )
        .is(Flags::MANY)
        .takes("`default`, or some of `save` `nosave` `now` `force` `safe` `failover`");

    /// The options of SHUTDOWN with which SIGTERM stops the server. With `failover`, every primary hands over first.
    pub on_sigterm: ShutdownOptions = ShutdownOptions::default(),
        special(
            "shutdown-on-sigterm",
            |c| show(c.shutdown.on_sigterm),
            |c, arguments, _| parse(arguments).map(|options| c.shutdown.on_sigterm = options),
            Lines::Words,
        )
        .is(Flags::MANY)
        .takes("`default`, or some of `save` `nosave` `now` `force` `safe` `failover`");
}

/// The options of SHUTDOWN.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShutdownOptions {
    pub save: Saving,
    /// Don't wait for replicas that lag behind.
    pub now: bool,
    /// Shut down even after an error.
    pub force: bool,
    /// `safe` of Valkey: a primary that owns slots refuses SHUTDOWN. It never refuses a signal, since SIGKILL would follow.
    pub safe: bool,
    /// A replica takes over first.
    pub failover: bool,
}

/// Whether a shutdown saves the dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Saving {
    /// Yes, if there are `save` rules.
    #[default]
    IfConfigured,
    Always,
    Never,
}

const WORDS: &[&str] = &["default", "save", "nosave", "now", "force", "safe", "failover"];

fn parse(arguments: &[&[u8]]) -> Result<ShutdownOptions, Refusal> {
    let mut options = ShutdownOptions::default();
    let mut save = false;
    let mut nosave = false;
    if arguments.is_empty() {
        return Err(choice::none_of(WORDS));
    }
    for argument in arguments {
        match choice::find(WORDS, argument)? {
            "save" => save = true,
            "nosave" => nosave = true,
            "now" => options.now = true,
            "force" => options.force = true,
            "safe" => options.safe = true,
            "failover" => options.failover = true,
            _ => {}
        }
    }
    options.save = match (save, nosave) {
        (true, true) => return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into()),
        (true, false) => Saving::Always,
        (false, true) => Saving::Never,
        (false, false) => Saving::IfConfigured,
    };
    Ok(options)
}

fn show(options: ShutdownOptions) -> Vec<u8> {
    let save = match options.save {
        Saving::IfConfigured => None,
        Saving::Always => Some("save"),
        Saving::Never => Some("nosave"),
    };
    let others =
        [(options.now, "now"), (options.force, "force"), (options.safe, "safe"), (options.failover, "failover")];
    let others = others.into_iter().filter(|(is_set, _)| *is_set).map(|(_, word)| word);
    let words: Vec<&str> = save.into_iter().chain(others).collect();
    if words.is_empty() { b"default".to_vec() } else { words.join(" ").into_bytes() }
}
