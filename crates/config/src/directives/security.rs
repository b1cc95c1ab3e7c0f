//! Passwords and ACLs. `user` and `rename-command` lines are not here: they are kept for the server (`parse.rs`).

use crate::choice::Choice;
use crate::declaration::directives;
use crate::quantity::{LONG, decimal};
use crate::spec::{Apply, Flags};
use crate::text::{Secret, Text};

directives! {
    pub struct Security in Config.security;

    /// The password of the user `default`.
    pub password: Option<Secret> = None,
        text("requirepass").is(Flags::SENSITIVE).applies(Apply::DefaultUser).takes("password");

    /// The file with the users, for ACL LOAD and ACL SAVE. It excludes `user` lines.
    ///
    /// Empty for none.
    pub acl_file: Text = "".into(),
        text("aclfile").is(Flags::IMMUTABLE).takes("path");

    /// The channels that a new user may use: all or none.
    pub channels: DefaultChannels = DefaultChannels::None,
        choice("acl-pubsub-default");

    /// The length of ACL LOG.
    pub acl_log_len_max: u64 = 128,
        number("acllog-max-len", decimal(0, LONG)).takes("entries");
}

/// The channels of users without a rule for channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DefaultChannels {
    /// `allchannels`.
    All,
    /// `resetchannels`.
    None,
}

impl Choice for DefaultChannels {
    const WORDS: &'static [(&'static str, DefaultChannels)] =
        &[("allchannels", DefaultChannels::All), ("resetchannels", DefaultChannels::None)];
}
