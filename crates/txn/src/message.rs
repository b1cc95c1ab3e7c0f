//! The requests to a participant, and its responses. Requests may be lost and may overtake each other, but none arrives twice.

use quorate_stdx::codec::Wire;
use quorate_stdx::wire;

/// A hash slot: the unit of locking, and the address of the shard that owns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slot(pub u16);

impl Slot {
    pub const COUNT: u16 = 16384;
}

impl Wire for Slot {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Slot> {
        u16::take(input).filter(|number| *number < Slot::COUNT).map(Slot)
    }
}

/// One attempt of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId {
    /// A random number of the coordinator's process.
    pub process: u64,
    pub serial: u64,
}

/// The priority in a conflict: the lower value is older, and wins. All attempts of a request have the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age {
    pub unix_ms: i64,
    pub tie: TxnId,
}

/// A write for one slot. Only the host understands the bytes. Without any, it only keeps the slot locked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    pub slot: Slot,
    pub bytes: Vec<u8>,
}

/// A step for the shard that owns all these slots. There is at least one. Only the host understands the bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Query {
    pub slots: Vec<Slot>,
    pub bytes: Vec<u8>,
}

/// The conditions of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Terms {
    pub age: Age,
    /// Its locks last at least this long without a sign of its coordinator.
    pub timeout_ms: u32,
    /// False if it only reads, and has the result confirmed.
    pub takes_locks: bool,
    /// For the host. Only the attempt's first request has it.
    pub context: Vec<u8>,
}

/// The other participants that are asked for their votes together with their steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Voters {
    /// The attempt has all its other locks.
    Alone,
    /// The attempt may still lack locks elsewhere. So the participant waits for no lock, and frees none with its vote.
    Several,
}

/// A commit for the owner of `slot`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    pub id: TxnId,
    pub slot: Slot,
}

/// The moment at which a participant answers a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Receipt {
    Applied,
    Replicated,
}

/// A `token` proves that the participant has kept the locks since it first granted some.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Locks the slots of the queries, and answers these. `token` is `None` in the attempt's first request.
    Run { id: TxnId, token: Option<u64>, terms: Terms, queries: Vec<Query> },
    /// The attempt's only `Run` here, and its `Prepare`. One of several voters that has no writes answers as to `Run`.
    Vote { id: TxnId, terms: Terms, queries: Vec<Query>, decider: Slot, voters: Voters },
    /// These attempts go on.
    Renew { ids: Vec<TxnId> },
    /// Asks for a vote. Without writes, the participant releases its locks and is done.
    Prepare { id: TxnId, token: u64, decider: Slot },
    /// Asks for the decision. `participants` has a slot of each other shard that has prepared writes.
    Commit { id: TxnId, token: u64, participants: Vec<Slot> },
    /// The attempt will never commit.
    Abort { id: TxnId },
    /// From the decider: these attempts are committed.
    Deliver { deliveries: Vec<Delivery>, receipt: Receipt },
    /// The same for one attempt, with [`Receipt::Replicated`]. It repeats a delivery, also for a node of 0.5.0.
    Apply { id: TxnId, slot: Slot },
    /// From a participant to the owner of `slot`, the decider: asks for the outcome.
    Ask { id: TxnId, slot: Slot },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    Answered {
        token: u64,
        answers: Vec<Vec<u8>>,
        /// A slot for which the attempt has writes by now.
        written: Option<Slot>,
    },
    /// The same with a vote for the commit.
    Voted { answers: Vec<Vec<u8>>, written: Option<Slot> },
    /// A vote for the commit; the commit itself; or a confirmation that the writes are applied.
    Yes,
    /// The attempt is aborted here. Its locks were revoked, or never existed.
    Aborted,
    /// Nothing was done, and a later request may succeed, perhaps at another node.
    Unavailable,
    /// Nothing was done, because an operator has paused the clients. They wait without a limit.
    Paused,
    /// Nothing was done, and the client gets this reply.
    Refused { reply: Vec<u8> },
    /// The participant stopped leading before its replicas had the result.
    Unknown,
}

wire!(struct TxnId { process, serial });
wire!(struct Age { unix_ms, tie });
wire!(struct Piece { slot, bytes });
wire!(struct Query { slots, bytes });
wire!(struct Terms { age, timeout_ms, takes_locks, context });
wire!(enum Voters { 1 => Alone {}, 2 => Several {} });
wire!(struct Delivery { id, slot });
wire!(enum Receipt { 1 => Applied {}, 2 => Replicated {} });
// A node answers `Unavailable` to a message that it doesn't know.
// Nodes of 0.1.0 use the numbers that are missing here for other messages. They still share the end of open votes with ours.
wire!(enum Request {
    4 => Abort { id },
    5 => Apply { id, slot },
    6 => Ask { id, slot },
    7 => Run { id, token, terms, queries },
    8 => Renew { ids },
    9 => Prepare { id, token, decider },
    10 => Commit { id, token, participants },
    11 => Vote { id, terms, queries, decider, voters },
    12 => Deliver { deliveries, receipt },
});
wire!(enum Response {
    2 => Yes {},
    3 => Aborted {},
    4 => Unavailable {},
    6 => Unknown {},
    7 => Answered { token, answers, written },
    8 => Paused {},
    9 => Refused { reply },
    10 => Voted { answers, written },
});

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    #[test]
    fn a_request_comes_back_from_its_bytes_and_damage_causes_no_panic() {
        let id = TxnId { process: 7, serial: 9 };
        let queries = vec![Query { slots: vec![Slot(16383), Slot(0)], bytes: b"abc".to_vec() }];
        let terms = Terms { age: Age { unix_ms: -1, tie: id }, timeout_ms: 50, takes_locks: true, context: vec![1] };
        let voters = Voters::Several;
        let requests = [
            Request::Vote { id, terms: terms.clone(), queries: queries.clone(), decider: Slot(5), voters },
            Request::Deliver { deliveries: vec![Delivery { id, slot: Slot(5) }], receipt: Receipt::Applied },
            Request::Run { id, token: Some(3), terms, queries },
            Request::Renew { ids: vec![id] },
            Request::Prepare { id, token: 3, decider: Slot(5) },
            Request::Commit { id, token: 3, participants: vec![Slot(1), Slot(2)] },
            Request::Ask { id, slot: Slot(5) },
        ];
        let mut rng = Rng::new(1);
        for request in requests {
            let bytes = request.encode();
            assert_eq!(Request::decode(&bytes), Some(request));
            assert!((0..bytes.len()).all(|end| Request::decode(&bytes[..end]).is_none()));
            for _ in 0..2000 {
                let mut damaged = bytes.clone();
                damaged[rng.below(bytes.len() as u64) as usize] = rng.next_u64() as u8;
                assert!(Request::decode(&damaged).is_none_or(|other| other.encode() == damaged));
            }
        }
    }
}
