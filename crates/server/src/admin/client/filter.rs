//! The filters of CLIENT LIST and CLIENT KILL.

use std::mem::discriminant;

use quorate_commands::{Args, CommandError};
use quorate_keyspace::Db;
use quorate_stdx::Now;
use quorate_values::parse_i64;

use crate::admin::reply::error;
use crate::data::clients::client::{Client, Kind, Session};
use crate::data::clients::client_list::describe;
use crate::data::state::Data;

/// The letters of the field `flags` in CLIENT LIST, here or in Valkey.
const FLAGS: &[u8] = b"AbBcdeEiIMNoOPrRStTuUx";

/// The letters of CLIENT CAPA's capabilities.
const CAPABILITIES: &[u8] = b"r";

pub(super) const INVALID_ID: CommandError = CommandError::text("ERR client-id should be greater than 0");

/// Selects connections. All filters must apply. If one is given twice, the last one counts; IDs add up.
#[derive(Debug, Default)]
pub(super) struct Filter<'a> {
    /// Selects only these IDs, if there are any.
    ids: Vec<u64>,
    excluded_ids: Vec<u64>,
    conditions: Vec<Condition<'a>>,
    /// Whether to leave out the connection that asks (SKIPME); `None` if the client didn't say.
    pub(super) skips_me: Option<bool>,
}

#[derive(Debug)]
struct Condition<'a> {
    property: Property<'a>,
    /// Selects the connections without this property (NOT-TYPE, NOT-USER ...).
    is_negated: bool,
}

/// A property of a connection.
#[derive(Debug, Clone, Copy)]
enum Property<'a> {
    Type(Type),
    User(&'a [u8]),
    /// The client's address with its port.
    Address(&'a [u8]),
    /// Our address, in the same form.
    LocalAddress(&'a [u8]),
    /// The client's address without the port.
    Ip(&'a [u8]),
    Name(&'a [u8]),
    LibraryName(&'a [u8]),
    LibraryVersion(&'a [u8]),
    /// All of these letters of [`FLAGS`].
    Flags(&'a [u8]),
    /// All of these letters of [`CAPABILITIES`].
    Capabilities(&'a [u8]),
    Database(Db),
    /// It has existed for at least this number of seconds.
    Age(u64),
    /// Its last request came at least this number of seconds ago.
    Idle(u64),
}

/// The connection types of the TYPE filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Type {
    Normal,
    Primary,
    Replica,
    PubSub,
}

impl<'a> Filter<'a> {
    /// Selects the connection from this address.
    pub(super) fn of_address(address: &'a [u8]) -> Filter<'a> {
        let condition = Condition { property: Property::Address(address), is_negated: false };
        Filter { conditions: vec![condition], ..Filter::default() }
    }

    /// Parses the arguments behind the subcommand. `not_a_number` is the error for an ID that is no integer.
    pub(super) fn parse(data: &Data, args: Args<'a>, not_a_number: &CommandError) -> Result<Filter<'a>, CommandError> {
        let mut filter = Filter::default();
        let mut at = 2;
        while at < args.len() {
            let value = args.get(at + 1).ok_or(CommandError::Syntax)?;
            let word = args.at(at).to_ascii_uppercase();
            let (name, is_negated) = match word.strip_prefix(b"NOT-") {
                Some(name) => (name, true),
                None => (&*word, false),
            };
            match name {
                b"ID" => {
                    let given = ids(args, at + 1, not_a_number)?;
                    at += given.len() - 1;
                    let all = if is_negated { &mut filter.excluded_ids } else { &mut filter.ids };
                    all.extend(given);
                }
                b"SKIPME" if !is_negated => {
                    let skips = args.choice(at + 1, &[("YES", true), ("NO", false)]);
                    filter.skips_me = Some(skips.ok_or(CommandError::Syntax)?);
                }
                _ => filter.add(Condition { property: Property::parse(data, name, value, is_negated)?, is_negated }),
            }
            at += 2;
        }
        Ok(filter)
    }

    fn add(&mut self, condition: Condition<'a>) {
        let kind = discriminant(&condition.property);
        self.conditions
            .retain(|known| known.is_negated != condition.is_negated || discriminant(&known.property) != kind);
        self.conditions.push(condition);
    }

    /// Whether it selects this connection. SKIPME is left to the caller.
    pub(super) fn applies(&self, client: &Client, session: &Session, now: Now) -> bool {
        let is_met = |condition: &Condition<'_>| condition.property.holds(client, session, now) != condition.is_negated;
        (self.ids.is_empty() || self.ids.contains(&client.id.0))
            && !self.excluded_ids.contains(&client.id.0)
            && self.conditions.iter().all(is_met)
    }
}

impl<'a> Property<'a> {
    /// Parses a filter. `name` is in upper case and without NOT-.
    fn parse(data: &Data, name: &[u8], value: &'a [u8], is_negated: bool) -> Result<Property<'a>, CommandError> {
        Ok(match name {
            b"TYPE" => Property::Type(Type::parse(value)?),
            b"USER" if !data.is_proxy() && data.published().users.get(value).is_none() => {
                return Err(CommandError::Bytes([b"ERR No such user '", value, b"'"].concat()));
            }
            b"USER" => Property::User(value),
            b"ADDR" => Property::Address(value),
            b"LADDR" => Property::LocalAddress(value),
            b"IP" => Property::Ip(value),
            b"NAME" => Property::Name(value),
            b"LIB-NAME" => Property::LibraryName(value),
            b"LIB-VER" => Property::LibraryVersion(value),
            b"FLAGS" => Property::Flags(letters(value, FLAGS, "flags", "NOT-FLAGS", is_negated)?),
            b"CAPA" => Property::Capabilities(letters(value, CAPABILITIES, "capa", "NOT-CAPA", is_negated)?),
            b"DB" => Property::Database(database(data, value, if is_negated { "NOT-DB" } else { "DB" })?),
            b"MAXAGE" if !is_negated => Property::Age(seconds(value, "maxage")?),
            b"IDLE" if !is_negated => Property::Idle(seconds(value, "idle")?),
            _ => return Err(CommandError::Syntax),
        })
    }

    fn holds(self, client: &Client, session: &Session, now: Now) -> bool {
        // These filters go by what CLIENT LIST shows.
        let shown = |name: &str| {
            let line = describe(client, session, now, 0);
            let value = line.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
            value.unwrap_or_default().to_owned()
        };
        match self {
            Property::Type(wanted) => Type::of(session) == wanted,
            Property::User(name) => session.user_name() == name,
            Property::Address(address) => session.peer.remote().as_bytes() == address,
            Property::LocalAddress(address) => session.peer.local().as_bytes() == address,
            Property::Ip(ip) => session.peer.host().as_bytes() == ip,
            Property::Name(name) => session.name == name,
            Property::LibraryName(name) => session.library.name == name,
            Property::LibraryVersion(version) => session.library.version == version,
            Property::Flags(wanted) => {
                let flags = shown("flags");
                wanted.iter().all(|letter| flags.as_bytes().contains(letter))
            }
            Property::Capabilities(wanted) => wanted.is_empty() || session.routing.redirect,
            Property::Database(db) => session.db == db,
            Property::Age(seconds) => now.mono.since(session.connected_at).as_secs() >= seconds,
            Property::Idle(seconds) => shown("idle").parse::<u64>().is_ok_and(|idle| idle >= seconds),
        }
    }
}

impl Type {
    fn parse(name: &[u8]) -> Result<Type, CommandError> {
        Ok(match name.to_ascii_lowercase().as_slice() {
            b"normal" => Type::Normal,
            b"master" | b"primary" => Type::Primary,
            b"slave" | b"replica" => Type::Replica,
            b"pubsub" => Type::PubSub,
            _ => return Err(CommandError::Bytes([b"ERR Unknown client type '", name, b"'"].concat())),
        })
    }

    fn of(session: &Session) -> Type {
        match session.kind {
            Kind::Replica => Type::Replica,
            Kind::Primary => Type::Primary,
            _ if session.is_subscriber() => Type::PubSub,
            _ => Type::Normal,
        }
    }
}

/// Parses one or more IDs.
fn ids(args: Args<'_>, from: usize, not_a_number: &CommandError) -> Result<Vec<u64>, CommandError> {
    let mut ids = Vec::new();
    while let Ok(id) = args.int(from + ids.len()) {
        ids.push(u64::try_from(id).ok().filter(|id| *id > 0).ok_or(INVALID_ID)?);
    }
    if ids.is_empty() { Err(not_a_number.clone()) } else { Ok(ids) }
}

fn seconds(value: &[u8], name: &str) -> Result<u64, CommandError> {
    let seconds = parse_i64(value).ok_or_else(|| error(format_args!("{name} is not an integer or out of range")))?;
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0);
    seconds.ok_or_else(|| error(format_args!("{name} should be greater than 0")))
}

fn database(data: &Data, value: &[u8], name: &str) -> Result<Db, CommandError> {
    let number = parse_i64(value).ok_or_else(|| error(format_args!("{name} is not an integer or out of range")))?;
    let count = data.space.databases();
    let number = u16::try_from(number).ok().filter(|number| usize::from(*number) < count);
    number.map(Db).ok_or_else(|| error(format_args!("{name} number should be between 0 and {}", count - 1)))
}

/// Checks that `value` consists of `known` letters. The error calls them `noun`, and names the filter only if it is negated.
fn letters<'a>(
    value: &'a [u8],
    known: &[u8],
    noun: &str,
    negated_name: &str,
    is_negated: bool,
) -> Result<&'a [u8], CommandError> {
    if value.iter().all(|letter| known.contains(letter)) {
        return Ok(value);
    }
    let filter = if is_negated { negated_name } else { "provided" };
    let start = format!("ERR Unknown {noun} found in the {filter} filter: ");
    Err(CommandError::Bytes([start.as_bytes(), value].concat()))
}
