//! The rules for arguments that name servers. They go by the name of the value, so a new command gets them by itself.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

/// The value name of a whole deployment.
const TARGET: &str = "TARGET";
/// The value names that take a URL. A command would repeat any other value in its messages.
const WITH_URLS: [&str; 4] = [TARGET, "SERVER", "NODE,...", "COMMAND"];

pub fn is_url(word: &str) -> bool {
    let Some((scheme, _)) = word.trim().split_once("://") else { return false };
    ["redis", "rediss", "valkey", "valkeys"].contains(&scheme.to_lowercase().as_str())
}

fn is_address(word: &OsString) -> bool {
    let word = word.to_str().unwrap_or_default().trim_end_matches(',');
    let has_port = word.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    is_url(word) || (has_port && !word.starts_with('-') && !word.contains('/'))
}

fn value_name(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

/// Each value on the command line, with its argument.
fn values<'c>(command: &'c Command, matches: &ArgMatches) -> Vec<(&'c Arg, String)> {
    let mut all = Vec::new();
    for argument in command.get_arguments() {
        for value in matches.try_get_raw(argument.get_id().as_str()).into_iter().flatten().flatten() {
            all.push((argument, value.to_string_lossy().into_owned()));
        }
    }
    if let Some((name, matches)) = matches.subcommand()
        && let Some(command) = command.find_subcommand(name)
    {
        all.extend(values(command, matches));
    }
    all
}

/// Parses a command line. Addresses that follow each other are one target, if the line is complete that way.
pub(crate) fn matches(command: &Command, words: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let matches = match with_joined_addresses(command, words) {
        Some(matches) => matches,
        None => command.clone().try_get_matches_from(words)?,
    };
    for (argument, value) in values(command, &matches) {
        let name = value_name(argument);
        if is_url(&value) && !WITH_URLS.contains(&name) && !argument.is_trailing_var_arg_set() {
            let text = format!("<{name}> can't be the URL of a server; see --help for the order of the arguments\n");
            return Err(clap::Error::raw(ErrorKind::InvalidValue, text));
        }
    }
    Ok(matches)
}

fn with_joined_addresses(command: &Command, words: &[OsString]) -> Option<ArgMatches> {
    let start = words.windows(2).position(|pair| pair.iter().all(is_address))?;
    let end = start + words[start..].iter().take_while(|word| is_address(word)).count();
    let joined = Vec::from_iter(words[start..end].iter().map(|word| word.to_string_lossy())).join(",");
    let words = [&words[..start], &[joined.as_str().into()], &words[end..]].concat();
    let matches = command.clone().try_get_matches_from(words).ok()?;
    let is_target =
        values(command, &matches).iter().any(|(argument, value)| value_name(argument) == TARGET && *value == joined);
    is_target.then_some(matches)
}

/// Hides the logins of the URLs among `words` in a text, also if those URLs have mistakes.
pub fn without_passwords(text: &str, words: &[OsString]) -> String {
    let mut text = text.to_owned();
    for word in words {
        for (index, piece) in word.to_string_lossy().split("://").enumerate() {
            match piece.rsplit_once('@') {
                Some((login, _)) if index > 0 || login.contains(':') => {
                    let login = if login.starts_with("--") {
                        login.split_once('=').map_or(login, |(_, rest)| rest)
                    } else {
                        login
                    };
                    text = text.replace(&format!("{login}@"), "***@");
                }
                None if index > 0 && piece.contains(':') => text = text.replace(&format!("://{piece}"), "://***"),
                _ => {}
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<String, String> {
        let target = Arg::new("target").value_name(TARGET).required(true);
        let command = Command::new("tool").arg(target).arg(Arg::new("place").value_name("PLACE").required(true));
        let words = Vec::from_iter(line.split(' ').map(OsString::from));
        match matches(&command, &words) {
            Ok(matches) => Ok(matches.get_one::<String>("target").unwrap().clone()),
            Err(error) => Err(without_passwords(&error.to_string(), &words)),
        }
    }

    #[test]
    fn addresses_are_joined_unless_another_argument_needs_one() {
        assert_eq!(read("tool a:1 b:2 c:3 s3://bucket").unwrap(), "a:1,b:2,c:3");
        assert_eq!(read("tool a:1 b:2").unwrap(), "a:1");
    }

    #[test]
    fn a_url_in_the_wrong_place_is_refused_without_its_password() {
        for line in
            ["tool a redis://:hush@b", "tool a b rediss://u:x@hush@c", "tool a b u:hush@c", "tool a b redis://u:hush"]
        {
            assert!(!read(line).unwrap_err().contains("hush"), "{line}");
        }
    }
}
