//! A reply to INFO, with its fields as values.

use std::str::FromStr;

use quorate_resp::Reply;
pub use quorate_stdx::info::part;

use crate::Address;

/// The fields of an INFO reply.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Info {
    text: String,
}

impl Info {
    /// Reads a reply. If it is no text, there are no fields.
    pub fn read(reply: &Reply) -> Info {
        match reply {
            Reply::Bulk(_) | Reply::Verbatim(..) => Info { text: reply.text() },
            _ => Info::default(),
        }
    }

    /// Takes a text in the format of INFO.
    pub fn of(text: &str) -> Info {
        Info { text: text.to_owned() }
    }

    /// All fields in their original order.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        quorate_stdx::info::fields(&self.text)
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        quorate_stdx::info::field(&self.text, name)
    }

    /// None if the field is missing, or is no value of this type.
    pub fn parsed<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }

    /// The value of a numeric field. 0 if it is missing, negative or no number.
    pub fn number(&self, name: &str) -> u64 {
        self.parsed::<i64>(name).map_or(0, |number| number.max(0).unsigned_abs())
    }

    pub fn says(&self, name: &str, value: &str) -> bool {
        self.get(name) == Some(value)
    }

    /// Whether a field has the value 1.
    pub fn flag(&self, name: &str) -> bool {
        self.says(name, "1")
    }

    /// The fields whose name is the prefix and a number (`slave0`, `master12`, `db3`), as number and value.
    pub fn numbered<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (u32, &'a str)> {
        self.fields().filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?.parse().ok()?, value)))
    }

    pub fn is_primary(&self) -> bool {
        self.says("role", "master")
    }

    /// The address of a replica's primary.
    pub fn primary(&self) -> Option<Address> {
        Address::of(self.get("master_host")?, self.get("master_port")?)
    }

    /// Whether a replica receives the stream of its primary.
    pub fn is_linked(&self) -> bool {
        self.says("master_link_status", "up")
    }

    /// The replication offset of the server's data, in bytes.
    pub fn offset(&self) -> u64 {
        self.number(if self.primary().is_some() { "slave_repl_offset" } else { "master_repl_offset" })
    }

    /// The bytes that count towards `maxmemory`. Without that limit, all allocated bytes.
    pub fn counted_memory(&self) -> u64 {
        let uncounted = if self.number("maxmemory") > 0 { self.number("mem_not_counted_for_evict") } else { 0 };
        self.number("used_memory").saturating_sub(uncounted)
    }

    /// The number of keys in all databases.
    pub fn keys(&self) -> u64 {
        self.numbered("db").filter_map(|(_, value)| part(value, "keys")?.parse().ok()).fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_by_name_and_number() {
        let info = Info::of(
            "# Server\r\nredis_version:7.0.15\r\n\r\n# Replication\r\nrole:master\r\nslave0:ip=h,port=7,lag=1\r\n\
             slave_x:1\r\nmaster_repl_offset:-1\r\n",
        );
        assert_eq!(info.get("redis_version"), Some("7.0.15"));
        assert_eq!(info.number("master_repl_offset"), 0);
        let slaves: Vec<_> = info.numbered("slave").collect();
        assert_eq!(slaves, [(0, "ip=h,port=7,lag=1")]);
        assert_eq!(
            (part(slaves[0].1, "port"), part(slaves[0].1, "lag"), part(slaves[0].1, "p")),
            (Some("7"), Some("1"), None)
        );
    }

    #[test]
    fn the_fields_of_both_roles_are_read() {
        let read = |text: &str| {
            let info = Info::of(text);
            (info.is_primary(), info.primary(), info.is_linked(), info.offset())
        };
        assert_eq!(read("role:master\r\nmaster_repl_offset:42\r\n"), (true, None, false, 42));
        let replica =
            "role:slave\r\nmaster_host:h\r\nmaster_port:7\r\nmaster_link_status:down\r\nslave_repl_offset:-1\r\n";
        assert_eq!(read(replica), (false, Address::parse("h:7"), false, 0));
        assert_eq!(read(&replica.replace("down", "up").replace("-1", "5")), (false, Address::parse("h:7"), true, 5));
    }
}
