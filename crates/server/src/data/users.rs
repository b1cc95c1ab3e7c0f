//! The users of a running server: where they are defined, and where they are stored.

use std::path::PathBuf;

use quorate_acl::{Terms, User, Users};
use quorate_config::{Config, DefaultChannels, Kept, ParseError, UserLines, replace};

use crate::data::table::table;
use crate::os::process::plain;

/// The context of ACL rules on this server.
pub fn terms(config: &Config) -> Terms<'static> {
    Terms { catalog: table().catalog(), all_channels: config.security.channels == DefaultChannels::All }
}

/// The users of a server for which none are configured.
pub fn of(config: &Config, terms: Terms<'_>) -> Users {
    let mut users = Users::new(terms);
    if let Some(password) = &config.security.password {
        set_password(&mut users, Some(password.reveal()));
    }
    users
}

/// The users at the start, from the configuration or from the ACL file.
///
/// # Errors
/// A line or the ACL file is invalid, or both exist.
pub fn configured(config: &Config, lines: &[Kept], terms: Terms<'_>) -> Result<Users, String> {
    let mut users = of(config, terms);
    if !have_file(config) {
        read_lines(&mut users, lines, terms).map_err(|error| error.to_string())?;
        return Ok(users);
    }
    if !lines.is_empty() {
        return Err(
            "Configuring Redis with users defined in redis.conf and at the same setting an ACL file path is invalid. This \
             setup is very likely to lead to configuration errors and security holes, please define either an ACL file or \
             declare users directly in your redis.conf, but not both."
                .to_owned(),
        );
    }
    load(config, terms).map_err(|why| format!("Aborting Redis startup because of ACL errors: {why}"))
}

/// Replaces all passwords of the default user (`requirepass`).
pub fn set_password(users: &mut Users, password: Option<&[u8]>) {
    let mut user = User::clone(users.default_user());
    user.set_password(password);
    users.insert(user);
}

/// Adds the `user` lines of a configuration to `users`.
///
/// # Errors
/// The first invalid line.
pub fn read_lines(users: &mut Users, lines: &[Kept], terms: Terms<'_>) -> Result<(), ParseError> {
    for line in lines {
        let (name, words) = line.arguments.split_first().expect("the line has a name, or it would have been refused");
        let show = String::from_utf8_lossy;
        let at = |why: String| {
            ParseError::at(line.place.clone(), format!("Error in user declaration '{}': {why}", show(name)))
        };
        if !quorate_acl::is_valid_name(name) {
            return Err(ParseError::at(line.place.clone(), "Spaces not allowed in ACL usernames"));
        }
        let rules =
            quorate_acl::merge(words).map_err(|_| at("Unmatched parenthesis in selector definition.".to_owned()))?;
        let user = User::new(name, terms);
        users.insert(
            user.with(&rules, terms)
                .map_err(|(rule, error)| at(format!("{error}, at '{}'", quorate_acl::shown(rule))))?,
        );
    }
    Ok(())
}

/// The path of the ACL file, and its name in errors; `None` if there is no such file.
fn file(config: &Config) -> Option<(PathBuf, String)> {
    let name = &config.security.acl_file;
    (!name.is_empty()).then(|| (name.as_path().to_owned(), name.to_string()))
}

/// Whether the users are stored in an ACL file.
pub fn have_file(config: &Config) -> bool {
    file(config).is_some()
}

/// Whether `user` lines define exactly the users in force.
type AreDefinedBy<'a> = dyn Fn(&[Kept]) -> bool + 'a;

/// The users as lines of the configuration file.
pub struct KeptLines<'a> {
    lines: Vec<Vec<u8>>,
    are_defined_by: Box<AreDefinedBy<'a>>,
}

impl<'a> KeptLines<'a> {
    /// The lines of `users`; none if there is an ACL file.
    pub fn of(config: &'a Config, users: &'a Users, terms: Terms<'a>) -> KeptLines<'a> {
        if have_file(config) {
            return KeptLines { lines: Vec::new(), are_defined_by: Box::new(<[Kept]>::is_empty) };
        }
        let are_defined_by = move |lines: &[Kept]| {
            let mut defined = of(config, terms);
            read_lines(&mut defined, lines, terms).is_ok() && defined == *users
        };
        KeptLines { lines: users.lines(), are_defined_by: Box::new(are_defined_by) }
    }

    /// Adds lines that await a restart.
    pub fn with_added(mut self, added: Vec<Kept>) -> KeptLines<'a> {
        for line in &added {
            self.lines.push([b"user ", &line.arguments.join(&b' ')[..]].concat());
        }
        let are_defined_by = move |lines: &[Kept]| {
            let is_added = |line: &Kept| added.iter().any(|other| other.arguments == line.arguments);
            let others = Vec::from_iter(lines.iter().filter(|line| !is_added(line)).cloned());
            lines.len() == others.len() + added.len() && (self.are_defined_by)(&others)
        };
        KeptLines { lines: self.lines, are_defined_by: Box::new(are_defined_by) }
    }

    /// The lines for the function that rewrites the file.
    pub fn lines(&self) -> UserLines<'_> {
        UserLines { lines: &self.lines, are_defined_by: &*self.are_defined_by }
    }
}

/// Reads the ACL file.
///
/// # Errors
/// The file can't be read or is invalid. The text is the reply to ACL LOAD.
pub fn load(config: &Config, terms: Terms<'_>) -> Result<Users, String> {
    let Some((path, name)) = file(config) else { return Err("no ACL file is configured".to_owned()) };
    let text = replace::read(&path)
        .map_err(|error| format!("Error loading ACLs, opening file '{name}': {}", plain(&error)))?;
    quorate_acl::parse_file(&text, &name, terms).map_err(|error| error.to_string())
}

/// Writes the ACL file.
///
/// # Errors
/// The file can't be written. It still has its old text.
pub fn save(config: &Config, users: &Users) -> std::io::Result<()> {
    let Some((path, _)) = file(config) else { return Ok(()) };
    replace::write(&path, &quorate_acl::file_text(users))
}

#[cfg(test)]
pub(crate) mod tests;
