//! The questions that tools ask a server, with their answers as values.

use anyhow::{Result, bail};
use quorate_client::Reply;
use quorate_topology::Info;

use crate::connection::{Connection, text};

impl Connection {
    /// As [`Connection::call`], for a request without spaces in its arguments; the reply as text.
    pub fn say(&mut self, line: &str) -> Result<String> {
        let words: Vec<&str> = line.split(' ').collect();
        Ok(text(&self.call(&words)?))
    }

    /// As [`Connection::say`], for a reply in the form of INFO.
    pub fn info(&mut self, line: &str) -> Result<Info> {
        Ok(Info::of(&self.say(line)?))
    }

    pub fn is_primary(&mut self) -> Result<bool> {
        Ok(self.info("INFO replication")?.is_primary())
    }

    pub fn sees_working_cluster(&mut self) -> Result<bool> {
        Ok(self.info("CLUSTER INFO")?.says("cluster_state", "ok"))
    }

    /// The number of keys in all databases. A durable primary that may not lead refuses DBSIZE, but not INFO.
    pub fn count_keys(&mut self) -> Result<u64> {
        Ok(self.info("INFO keyspace")?.keys())
    }

    /// The databases that have keys. A cluster node of Valkey 9 may have several.
    pub fn databases(&mut self) -> Result<Vec<u32>> {
        Ok(self.info("INFO keyspace")?.numbered("db").map(|(number, _)| number).collect())
    }

    /// Calls `work` with a database selected, and then returns to database 0.
    pub fn in_database<T>(&mut self, db: u32, work: impl FnOnce(&mut Connection) -> Result<T>) -> Result<T> {
        if db == 0 {
            return work(self);
        }
        self.say(&format!("SELECT {db}"))?;
        let result = work(self);
        let back = self.say("SELECT 0");
        result.and_then(|result| back.map(|_| result))
    }

    /// The number of keys in each of these slots, in all databases together.
    pub fn count_in_slots(&mut self, slots: &[u16]) -> Result<Vec<i64>> {
        let mut sums = vec![0; slots.len()];
        for db in self.databases()? {
            let counts = self.count_in_database(db, slots)?;
            for (sum, count) in sums.iter_mut().zip(counts) {
                *sum += count;
            }
        }
        Ok(sums)
    }

    /// The number of keys that a database has in each of these slots.
    pub fn count_in_database(&mut self, db: u32, slots: &[u16]) -> Result<Vec<i64>> {
        let ask = |slot: &u16| vec![b"CLUSTER".to_vec(), b"COUNTKEYSINSLOT".to_vec(), slot.to_string().into_bytes()];
        let replies = self.in_database(db, |node| node.call_all(&slots.iter().map(ask).collect::<Vec<_>>()))?;
        let count = |(slot, reply): (&u16, Reply)| match reply {
            Reply::Int(count) => Ok(count),
            other => bail!("{} does not count the keys of slot {slot}: {}", self.address, text(&other)),
        };
        slots.iter().zip(replies).map(count).collect()
    }

    /// The problems that a Quorate node reports about itself in its cluster. The sentences have no subject.
    pub fn problems(&mut self) -> Result<Vec<String>> {
        let is_text = |name: &str| name.starts_with("cluster_problem") || name.starts_with("cluster_warning");
        let info = self.info("INFO cluster")?;
        Ok(info.fields().filter(|(name, _)| is_text(name)).map(|(_, text)| text.to_owned()).collect())
    }

    /// Sends a request whose reply is a list of names and values.
    pub fn fields(&mut self, words: &[&str]) -> Result<Info> {
        let Reply::Array(items) = self.call(words)? else {
            bail!("{} has no answer to {} yet", self.address, words[0])
        };
        let line = |pair: &[Reply; 2]| format!("{}:{}\n", text(&pair[0]), text(&pair[1]).replace('\n', " "));
        Ok(Info::of(&items.as_chunks::<2>().0.iter().map(line).collect::<String>()))
    }

    pub fn has_durable_writes(&mut self) -> Result<bool> {
        Ok(self.fields(&["CONFIG", "GET", "sync-replication"])?.says("sync-replication", "yes"))
    }
}
