//! The commands of a Sentinel: SENTINEL, SYNCSET, and those that client libraries need.

mod acl;
mod client;
mod connection;
mod describe;
mod info;
mod pubsub;
mod sentinel;
mod sentinel_set;
mod sentinel_show;
mod syncset;

use std::time::Instant;

use quorate_acl::Listed;
use quorate_commands::{Arity, Spec, categories};
use quorate_resp::ReplyWriter;

use self::pubsub::Kind;
pub(super) use self::sentinel_set::is_executable;
use super::clients::Client;
use super::shell::Shell;
use super::users::catalog;
use crate::admin::reply::Compound;
use crate::data::request::gates;
use crate::data::table::table;

/// A request, and the state that it can access.
struct Cx<'a> {
    shell: &'a mut Shell,
    /// The id of the client.
    id: u64,
    words: &'a [&'a [u8]],
}

/// The text of an error begins with its code.
type Outcome = Result<(), String>;

impl<'a> Cx<'a> {
    fn client(&mut self) -> &mut Client {
        self.shell.clients.get_mut(self.id).expect("a client that asks is there")
    }

    fn reply(&mut self) -> ReplyWriter<'_> {
        self.client().reply()
    }

    fn word(&self, index: usize) -> &'a [u8] {
        self.words.get(index).copied().unwrap_or_default()
    }

    fn text(&self, index: usize) -> String {
        String::from_utf8_lossy(self.word(index)).into_owned()
    }

    fn is(&self, index: usize, word: &str) -> bool {
        self.word(index).eq_ignore_ascii_case(word.as_bytes())
    }

    fn int<T: std::str::FromStr>(&self, index: usize) -> Result<T, String> {
        let text = std::str::from_utf8(self.word(index)).ok();
        text.and_then(|text| text.parse().ok()).ok_or_else(|| "ERR value is not an integer or out of range".to_owned())
    }

    fn bulk(&mut self, text: impl AsRef<[u8]>) -> Outcome {
        self.reply().bulk(text.as_ref());
        Ok(())
    }

    fn count(&mut self, count: usize) -> Outcome {
        self.reply().count(count);
        Ok(())
    }

    fn ok(&mut self) -> Outcome {
        self.reply().ok();
        Ok(())
    }

    fn lines(&mut self, lines: &[impl AsRef<[u8]>]) -> Outcome {
        self.reply().strings(lines);
        Ok(())
    }
}

/// A command. `is_first` allows it before AUTH.
struct Command {
    name: &'static str,
    arity: Arity,
    is_first: bool,
    run: fn(&mut Cx<'_>) -> Outcome,
}

const fn command(name: &'static str, arity: Arity, run: fn(&mut Cx<'_>) -> Outcome) -> Command {
    Command { name, arity, is_first: false, run }
}

const fn first(name: &'static str, arity: Arity, run: fn(&mut Cx<'_>) -> Outcome) -> Command {
    Command { name, arity, is_first: true, run }
}

static COMMANDS: [Command; 19] = [
    command("acl", Arity::AtLeast(2), acl::acl),
    first("auth", Arity::AtLeast(2), connection::auth),
    command("client", Arity::AtLeast(2), client::client),
    command("command", Arity::AtLeast(1), describe::command),
    command("debug", Arity::AtLeast(2), connection::debug),
    first("hello", Arity::AtLeast(1), connection::hello),
    command("info", Arity::AtLeast(1), info::info),
    command("ping", Arity::AtLeast(1), connection::ping),
    command("psubscribe", Arity::AtLeast(2), |cx| pubsub::begin(cx, Kind::Pattern)),
    command("publish", Arity::Exactly(3), pubsub::publish),
    command("punsubscribe", Arity::AtLeast(1), |cx| pubsub::end(cx, Kind::Pattern)),
    first("quit", Arity::AtLeast(1), connection::quit),
    first("reset", Arity::Exactly(1), connection::reset),
    command("role", Arity::Exactly(1), info::role),
    command("sentinel", Arity::AtLeast(2), sentinel::sentinel),
    command("shutdown", Arity::AtLeast(1), connection::shutdown),
    command("subscribe", Arity::AtLeast(2), |cx| pubsub::begin(cx, Kind::Channel)),
    command("syncset", Arity::AtLeast(2), syncset::syncset),
    command("unsubscribe", Arity::AtLeast(1), |cx| pubsub::end(cx, Kind::Channel)),
];

/// The commands that are allowed in RESP2 while the client has subscriptions.
const OF_SUBSCRIBERS: [&str; 7] = ["psubscribe", "subscribe", "unsubscribe", "punsubscribe", "quit", "ping", "reset"];

/// Runs a request and writes its reply, unless the machine answers it.
pub(super) fn run(shell: &mut Shell, id: u64, words: &[Vec<u8>]) {
    let mut cx = Cx { shell, id, words: &Vec::from_iter(words.iter().map(Vec::as_slice)) };
    if let Err(error) = answer(&mut cx) {
        cx.shell.clients.counts.error_replies += 1;
        cx.reply().error(error.as_bytes());
    }
}

fn answer(cx: &mut Cx<'_>) -> Outcome {
    let Some(command) = find(cx.word(0)) else { return refuse_unknown(cx) };
    if !command.arity.accepts(cx.words.len()) {
        return Err(wrong_number(command.name));
    }
    let needs_auth = cx.shell.context.doors.need_auth();
    let full_name = catalog().name(acl::identify(command, cx.words.get(1).copied()));
    let client = cx.client();
    client.command = full_name;
    let is_for_anybody = full_name == "syncset|locate";
    if needs_auth && !client.is_authenticated && !command.is_first && !is_for_anybody {
        return Err("NOAUTH Authentication required.".to_owned());
    }
    if !is_for_anybody {
        acl::permit(cx, command)?;
    }
    let client = cx.client();
    let listens = client.subscriptions() > 0 && client.protocol == quorate_resp::Protocol::Resp2;
    if listens && !OF_SUBSCRIBERS.contains(&command.name) {
        return Err(format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            command.name
        ));
    }
    let began = Instant::now();
    let outcome = (command.run)(cx);
    cx.client().commands += 1;
    let counts = &mut cx.shell.clients.counts;
    counts.commands += 1;
    counts.in_commands += began.elapsed();
    outcome
}

pub use {sentinel::all_subcommands as subcommands, sentinel_show::HELP};

/// The names of all commands.
pub fn commands() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|command| command.name)
}

/// Finds a command by its name, ignoring case.
fn find(name: &[u8]) -> Option<&'static Command> {
    COMMANDS.iter().find(|command| command.name.as_bytes().eq_ignore_ascii_case(name))
}

/// All commands and subcommands, with their names and categories in ACL rules.
pub(super) fn listed_for_rules() -> Vec<Listed> {
    let mut list: Vec<Listed> = Vec::new();
    for command in &COMMANDS {
        let container = list.len();
        let own = table().find(command.name.as_bytes());
        let of = |spec: Option<&Spec>| spec.map_or_else(|| vec!["admin", "slow", "dangerous"], categories);
        let categories = of(own.map(|own| own.spec));
        list.push(Listed { name: command.name.to_owned(), container: None, categories });
        let mut add = |sub: &str, spec: Option<&Spec>| {
            let name = format!("{}|{sub}", command.name);
            list.push(Listed { name, container: Some(container), categories: of(spec) });
        };
        match own {
            Some(own) => {
                for sub in &own.subcommands {
                    add(sub.spec.name, Some(sub.spec));
                }
            }
            None => {
                for sub in sentinel::all_subcommands() {
                    add(sub, None);
                }
            }
        }
    }
    list
}

/// Refuses an unknown command. An HTTP request also ends the connection.
fn refuse_unknown(cx: &mut Cx<'_>) -> Outcome {
    if !gates::is_http(cx.word(0)) {
        return Err(unknown(cx));
    }
    let client = cx.client();
    gates::warn_of_http(&client.remote.to_string());
    client.is_closing = true;
    Ok(())
}

fn unknown(cx: &Cx<'_>) -> String {
    const SHOWN_MAX: usize = 128;
    let name: String = cx.text(0).chars().take(SHOWN_MAX).collect();
    let mut arguments = String::new();
    for index in 1..cx.words.len() {
        if arguments.len() >= SHOWN_MAX {
            break;
        }
        let left = SHOWN_MAX - arguments.len();
        arguments.extend(format!("'{}' ", cx.text(index).chars().take(left).collect::<String>()).chars());
    }
    format!("ERR unknown command '{name}', with args beginning with: {arguments}")
}

fn wrong_number(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

fn unknown_subcommand(cx: &Cx<'_>) -> String {
    let subcommand: String = cx.text(1).chars().take(128).collect();
    format!("ERR unknown subcommand '{subcommand}'. Try {} HELP.", cx.text(0).to_uppercase())
}
