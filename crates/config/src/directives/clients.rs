//! The limits for clients: their number, the size of requests, and the size of unread replies.

use std::time::Duration;

use crate::config::Config;
use crate::declaration::directives;
use crate::quantity::{LONG, decimal, memory, memory_or_percent, parse_memory};
use crate::spec::{Apply, Flags, Form, How, Lines, Refusal, kept};

directives! {
    pub struct Clients in Config.clients;

    /// Refuse further clients. The server lowers the value if it can't open enough files.
    ///
    /// The most clients that are connected at a time.
    pub max: u32 = 10000,
        number("maxclients", decimal(1, u32::MAX as i128)).applies(Apply::MaxClients).takes("connections");

    /// Close the largest client while the buffers of all clients need more. With a profile, let clients wait instead. 0 is no limit.
    pub memory_max: ClientMemory = ClientMemory::Unlimited,
        number("maxmemory-clients", memory_or_percent(LONG), get_client_memory, set_client_memory)
            .applies(Apply::ClientMemory);

    /// Close a client whose unprocessed requests need more.
    ///
    /// In bytes.
    pub query_buffer_max: u64 = 1 << 30,
        number("client-query-buffer-limit", memory(MEGABYTE, LONG)).is(Flags::AT_PROXIES);

    /// The largest argument of a request, and the longest string value.
    ///
    /// In bytes.
    pub bulk_len_max: u64 = 512 << 20,
        number("proto-max-bulk-len", memory(MEGABYTE, LONG)).is(Flags::AT_PROXIES);

    /// Close a client whose unread replies exceed HARD bytes, or SOFT bytes for SECONDS. The classes are `normal`,
    /// `replica` and `pubsub`. 0 is no limit.
    pub output_buffer: OutputBufferLimits = OutputBufferLimits::default(),
        special("client-output-buffer-limit", get_output_buffer, set_output_buffer, Lines::As(output_buffer_lines))
            .is(Flags::MANY.and(Flags::AT_PROXIES))
            .takes("`CLASS HARD SOFT SECONDS` ...");

    /// The most keys that CLIENT TRACKING remembers. Beyond that, it invalidates some. 0 is no limit.
    pub tracked_keys_max: u64 = 1_000_000,
        number("tracking-table-max-keys", decimal(0, LONG)).takes("keys");

    kept("priority-subnets", Form::Words, "", ALL_ALIKE).is(Flags::MANY).later();
    kept("maxclients-reserved", Form::Number(decimal(0, LONG)), "0", ALL_ALIKE).later();
    kept(
        "priority-preemptive-poll-interval-us",
        Form::Number(decimal(0, LONG)),
        "2000",
        "the cluster bus has a thread of its own",
    )
    .later();
}

/// The limit of the memory that all clients together use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientMemory {
    /// No limit.
    Unlimited,
    /// In bytes, at least 1.
    Bytes(u64),
    /// In percent of `maxmemory`, 1 to 100.
    Percent(u8),
}

impl ClientMemory {
    /// The limit in bytes; `None` if there is no limit. A percentage has no effect without `maxmemory`.
    pub fn bytes(self, maxmemory: u64) -> Option<u64> {
        match self {
            ClientMemory::Unlimited => None,
            ClientMemory::Bytes(bytes) => Some(bytes),
            ClientMemory::Percent(_) if maxmemory == 0 => None,
            ClientMemory::Percent(percent) => Some((u128::from(maxmemory) * u128::from(percent) / 100) as u64),
        }
    }
}

/// The limits of unread output for each class of clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputBufferLimits {
    /// Clients that are neither replicas nor subscribers.
    pub normal: OutputBufferLimit,
    pub replica: OutputBufferLimit,
    /// Clients that subscribe to channels or patterns.
    pub pubsub: OutputBufferLimit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutputBufferLimit {
    /// Unread bytes that disconnect the client at once; 0 is no limit.
    pub hard: u64,
    /// Unread bytes that disconnect the client after `soft_time`; 0 is no limit.
    pub soft: u64,
    /// In whole seconds.
    pub soft_time: Duration,
}

impl Default for OutputBufferLimits {
    fn default() -> OutputBufferLimits {
        let limit = |hard, soft, seconds| OutputBufferLimit { hard, soft, soft_time: Duration::from_secs(seconds) };
        OutputBufferLimits {
            normal: limit(0, 0, 0),
            replica: limit(256 << 20, 64 << 20, 60),
            pubsub: limit(32 << 20, 8 << 20, 60),
        }
    }
}

const MEGABYTE: i128 = 1 << 20;

const ALL_ALIKE: &str = "all clients have the same priority";

fn get_client_memory(config: &Config) -> i128 {
    match config.clients.memory_max {
        ClientMemory::Unlimited => 0,
        ClientMemory::Bytes(bytes) => bytes.into(),
        ClientMemory::Percent(percent) => -i128::from(percent),
    }
}

fn set_client_memory(config: &mut Config, value: i128) {
    config.clients.memory_max = match value {
        0 => ClientMemory::Unlimited,
        bytes @ 1.. => ClientMemory::Bytes(bytes as u64),
        percent => ClientMemory::Percent(-percent as u8),
    };
}

impl OutputBufferLimits {
    /// Each class with its name in CONFIG GET and its name in CONFIG REWRITE.
    fn classes(&self) -> [(&'static str, &'static str, OutputBufferLimit); 3] {
        [("normal", "normal", self.normal), ("slave", "replica", self.replica), ("pubsub", "pubsub", self.pubsub)]
    }

    fn class_mut(&mut self, name: &[u8]) -> Option<&mut OutputBufferLimit> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Some(&mut self.normal),
            b"slave" | b"replica" => Some(&mut self.replica),
            b"pubsub" => Some(&mut self.pubsub),
            _ => None,
        }
    }
}

fn get_output_buffer(config: &Config) -> Vec<u8> {
    let classes = config.clients.output_buffer.classes();
    let show = |(name, _, limit): &(&str, &str, OutputBufferLimit)| {
        format!("{name} {} {} {}", limit.hard, limit.soft, limit.soft_time.as_secs())
    };
    classes.iter().map(show).collect::<Vec<_>>().join(" ").into_bytes()
}

/// Expects groups of class, hard limit, soft limit and seconds. Classes that are not named keep their limits.
fn set_output_buffer(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    if arguments == [b""] {
        return Ok(());
    }
    let (groups, rest) = arguments.as_chunks::<4>();
    if !rest.is_empty() {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    for [class, hard, soft, seconds] in groups {
        let Some(limit) = config.clients.output_buffer.class_mut(class) else {
            return Err("Invalid client class specified in buffer limit configuration.".into());
        };
        let (Some(hard), Some(soft), Some(seconds)) =
            (parse_memory(hard), parse_memory(soft), parse_lenient_seconds(seconds))
        else {
            return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.".into());
        };
        *limit = OutputBufferLimit { hard, soft, soft_time: Duration::from_secs(seconds) };
    }
    Ok(())
}

/// A number of seconds. A leading `+` and leading zeros are allowed.
fn parse_lenient_seconds(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|&seconds| seconds <= i64::MAX as u64)
}

fn output_buffer_lines(config: &Config) -> Vec<Vec<Vec<u8>>> {
    let size = memory(0, i128::from(u64::MAX));
    let line = |(_, name, limit): &(&str, &str, OutputBufferLimit)| {
        let hard = size.write(limit.hard.into());
        let soft = size.write(limit.soft.into());
        [(*name).to_owned(), hard, soft, limit.soft_time.as_secs().to_string()].map(String::into_bytes).to_vec()
    };
    config.clients.output_buffer.classes().iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentage_of_client_memory_needs_a_limit_to_be_of() {
        assert_eq!(ClientMemory::Percent(20).bytes(1000), Some(200));
        assert_eq!(ClientMemory::Percent(20).bytes(0), None);
        assert_eq!(ClientMemory::Percent(100).bytes(u64::MAX), Some(u64::MAX));
        assert_eq!(ClientMemory::Bytes(5).bytes(0), Some(5));
        assert_eq!(ClientMemory::Unlimited.bytes(1000), None);
    }

    #[test]
    fn soft_seconds_may_have_a_plus_and_zeros_and_nothing_else() {
        for (text, seconds) in [("60", 60), ("+3", 3), ("03", 3), ("0", 0), ("000", 0)] {
            assert_eq!(parse_lenient_seconds(text.as_bytes()), Some(seconds), "{text}");
        }
        for text in ["", "+", "-1", "60s", " 1", "18446744073709551615"] {
            assert_eq!(parse_lenient_seconds(text.as_bytes()), None, "{text}");
        }
    }
}
