//! The part of a session that the relay to a new primary needs; see `data/request/route/relay.rs`.

use quorate_keyspace::Db;
use quorate_resp::Protocol;
use quorate_stdx::Mono;

/// The state of a client that has been relayed.
#[derive(Debug)]
pub struct RelayState {
    /// Identifies the handover that the rest belongs to: the end of its `failover-relay-time`.
    pub relays_until: Mono,
    /// The new primary has not accepted the client, so this server answers it like any replica.
    pub is_refused: bool,
    /// The number of a request (`Session::command_count`) that runs here, because the new primary has done its part.
    pub local_request_number: Option<u64>,
    /// The batch that the new primary is running.
    pub batch_under_way: Option<UnderWay>,
}

/// The changes to a session when the new primary has answered a batch. Until then its requests stay in the input, so a
/// refusal changes nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct UnderWay {
    /// Bytes of the input that the batch answers; 0 if its request also runs here.
    pub input_len: usize,
    /// The batch is the client's transaction.
    pub is_transaction: bool,
    /// The database that this transaction selects.
    pub selected_db: Option<Db>,
}

/// What the relay does with a reply of the new primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyUse {
    /// The client gets it.
    Pass,
    Drop,
    /// Like `Drop`, but an error means that the client can't be relayed.
    Check,
    /// It is the reply to ROLE. The batch ends when this server has reached the offset in it.
    CatchUp,
}

/// The settings of a connection on which replies depend, or by which operators recognize it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionSettings {
    /// Its user is that of replication. Otherwise it is the default user.
    pub is_replication_user: bool,
    pub protocol: Protocol,
    pub db: Db,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT SYNC-REPLICATION.
    pub waits_for_replicas: Option<bool>,
    /// CLIENT SETNAME.
    pub name: Vec<u8>,
}

impl ConnectionSettings {
    /// The settings of a new connection.
    pub const FRESH: ConnectionSettings = ConnectionSettings {
        is_replication_user: true,
        protocol: Protocol::Resp2,
        db: Db(0),
        no_touch: false,
        waits_for_replicas: None,
        name: Vec::new(),
    };

    /// Whether requests lead from these settings to `next`. None takes CLIENT SYNC-REPLICATION back, as RESET does.
    pub fn can_change_to(&self, next: &ConnectionSettings) -> bool {
        self.is_replication_user == next.is_replication_user
            && (self.waits_for_replicas.is_none() || next.waits_for_replicas.is_some())
    }

    /// Passes the requests that lead from these settings to `next`, each with the use of its reply.
    pub fn change_to(&self, next: &ConnectionSettings, mut ask: impl FnMut(&[&[u8]], ReplyUse)) {
        if self.protocol != next.protocol {
            let version = if next.protocol == Protocol::Resp3 { b"3" } else { b"2" };
            ask(&[b"HELLO", version], ReplyUse::Check);
        }
        if self.db != next.db {
            ask(&[b"SELECT", next.db.0.to_string().as_bytes()], ReplyUse::Check);
        }
        if self.no_touch != next.no_touch {
            ask(&[b"CLIENT", b"NO-TOUCH", on_or_off(next.no_touch)], ReplyUse::Drop);
        }
        if self.waits_for_replicas != next.waits_for_replicas
            && let Some(waits) = next.waits_for_replicas
        {
            // A client that relies on durable replies must not lose them.
            let reply = if waits { ReplyUse::Check } else { ReplyUse::Drop };
            ask(&[b"CLIENT", b"SYNC-REPLICATION", on_or_off(waits)], reply);
        }
        if self.name != next.name {
            ask(&[b"CLIENT", b"SETNAME", &next.name], ReplyUse::Drop);
        }
    }
}

fn on_or_off(is_on: bool) -> &'static [u8] {
    if is_on { b"ON" } else { b"OFF" }
}
