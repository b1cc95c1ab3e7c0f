//! Operators' commands: CLUSTER MEET, ADDSLOTS, SETSLOT, REPLICATE and so on, with the error texts of Redis.

mod perform;
mod slots;

use crate::{Address, Epoch, NodeId, Slots, Steering, TransferId};

/// The client that waits for an answer. The server numbers its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u64);

/// A CLUSTER command of an operator, with the facts that the machine can't know itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    Meet {
        address: Address,
    },
    Forget(NodeId),
    Replicate {
        primary: NodeId,
        /// Whether this node has no keys.
        is_empty: bool,
    },
    /// REJOIN: a replica that keeps its data sets them aside, and loads those of its primary.
    Rejoin,
    /// REJOIN NEWCLUSTER: this node does the same in a second cluster that its seeds have founded.
    JoinSecondCluster,
    /// REPLICATE NO ONE: a replica becomes a primary without keys and slots, and stays in the cluster.
    Detach,
    Reset {
        /// HARD: the node also gets a new ID, and its epochs start at 0 again.
        hard: bool,
        /// Whether this node has no keys.
        is_empty: bool,
    },
    /// ADDSLOTS or ADDSLOTSRANGE.
    AddSlots(Slots),
    /// DELSLOTS or DELSLOTSRANGE.
    DelSlots(Slots),
    FlushSlots {
        /// Whether this node has no keys.
        is_empty: bool,
    },
    SetSlot {
        slot: u16,
        order: SlotOrder,
        /// Whether this node has no keys in the slot.
        is_empty: bool,
    },
    SetConfigEpoch(i64),
    BumpEpoch,
    SaveConfig,
    Failover,
    FailoverForce,
    FailoverTakeover,
    /// CLUSTER FAILOVER UNCLEAN: a takeover that gives up durable writes, too.
    FailoverUnclean,
    /// MIGRATESLOTS: sets of slots, each with its target.
    ExportSlots(Vec<(Slots, NodeId)>),
    /// CANCELSLOTMIGRATIONS.
    CancelExports,
    /// MIGRATION IMPORT. The word of the answer is the ID.
    RequestImport(Slots),
    /// MIGRATION CANCEL, with `None` for ALL. The word of the answer is a number.
    CancelTransfers(Option<TransferId>),
    /// SETBALANCE and LEAVE.
    Steer(Steering),
    /// SYNCSLOTS ESTABLISH: a source wants to send the keys of its slots.
    ImportSlots {
        id: TransferId,
        /// The source.
        from: NodeId,
        slots: Slots,
        /// Whether this node has no keys in the slots.
        is_empty: bool,
    },
    /// SYNCSLOTS TAKE: the source has sent everything. If this node takes the slots, its claim on the bus is the answer.
    Granted {
        id: TransferId,
        /// The epoch for the claim.
        epoch: Epoch,
    },
    /// SYNCSLOTS VERDICT: asks whether this node has taken the slots. If not, it never will.
    Verdict {
        id: TransferId,
        /// The source, which asks.
        from: NodeId,
        slots: Slots,
    },
    /// DEBUG CLUSTERLINK KILL.
    KillLinks {
        /// The node at the other end.
        node: NodeId,
        /// Close the link that this node made.
        to: bool,
        /// Close the links that `node` made.
        from: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotOrder {
    Migrating(NodeId),
    Importing(NodeId),
    Node(NodeId),
    Stable,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The order is carried out, or has begun.
    Ok,
    /// Like `Ok`, with another text.
    Word(String),
    /// The order is refused, because its epoch is not greater than this one.
    Outdated(Epoch),
    /// The order is refused. The text of the error lacks `ERR`.
    Refused(String),
}

impl<T: Into<String>> From<Result<(), T>> for Answer {
    fn from(result: Result<(), T>) -> Answer {
        match result {
            Ok(()) => Answer::Ok,
            Err(why) => Answer::Refused(why.into()),
        }
    }
}
