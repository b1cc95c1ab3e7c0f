//! Divides `memory-limit` among keys, clients and replicas, so that together they stay below it.
//!
//! | use | part of the limit |
//! | --- | --- |
//! | keys | 60 % |
//! | buffers of clients | 15 % |
//! | the backlog, and data that replicas have not read | all that keys and clients leave of their parts, and at least a twelfth |
//! | messages for other nodes | a 32nd |
//! | the program, fragmentation and the kernel | the rest |

const KEYS_PERCENT: u64 = 60;
const CLIENTS_PERCENT: u64 = 15;
/// Each replica may lag by this part, which holds the largest request that fits the buffers of clients.
const LAG_DIVISOR: u64 = 12;
const BUS_DIVISOR: u64 = 32;
/// A network thread takes 2 MiB by itself, and three copies of a reply of 4 MiB that has reserved no room. That is a ninth of these bytes.
const BYTES_FOR_THREAD: u64 = 128 << 20;

/// The parts of `memory-limit`. All sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryBudget {
    limit: u64,
}

impl MemoryBudget {
    /// `None` for 0, which is no limit.
    pub fn of(limit: u64) -> Option<MemoryBudget> {
        (limit > 0).then_some(MemoryBudget { limit })
    }

    pub fn keys(self) -> u64 {
        self.part(KEYS_PERCENT)
    }

    pub fn clients(self) -> u64 {
        self.part(CLIENTS_PERCENT)
    }

    pub fn bus(self) -> u64 {
        self.limit / BUS_DIVISOR
    }

    /// The most network threads that the server starts by itself.
    pub fn threads(self) -> usize {
        (self.limit / BYTES_FOR_THREAD).max(1) as usize
    }

    /// Whether a server that uses `used` bytes in all can keep `unread` of them for a replica.
    pub fn has_room_for_replica(self, unread: u64, used: u64) -> bool {
        unread <= self.limit / LAG_DIVISOR || used <= self.keys() + self.clients()
    }

    /// The longest reply that a command may give a script at a server that uses `used` bytes. Lua needs up to three times as much again.
    pub fn reply_for_script(self, used: u64) -> u64 {
        (self.limit.saturating_sub(used) / 4).max(self.limit / 16)
    }

    /// Keys of more bytes leave no room for the copies of clients' buffers, so these get only half of their part.
    pub fn nearly_full(self) -> u64 {
        self.keys() - self.clients() / 2
    }

    fn part(self, percent: u64) -> u64 {
        self.limit / 100 * percent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_server_has_few_threads() {
        let threads = |megabytes: u64| MemoryBudget::of(megabytes << 20).unwrap().threads();
        assert_eq!([10, 256, 4096].map(threads), [1, 2, 32]);
    }

    #[test]
    fn a_replica_may_take_what_keys_and_clients_leave() {
        let budget = MemoryBudget::of(1200).unwrap();
        let longest_lag = |others: u64| (0..1200).rfind(|unread| budget.has_room_for_replica(*unread, others + unread));
        assert_eq!(longest_lag(0), Some(900));
        assert_eq!(longest_lag(budget.keys()), Some(180));
        assert_eq!(longest_lag(budget.keys() + budget.clients()), Some(100));
        assert_eq!(longest_lag(5000), Some(100));
    }
}
