//! The part of a session that only the connection to our primary has; see `request/stream.rs`.

use quorate_replication::LinkId;
use quorate_stdx::{Mono, Offset};

use crate::data::clients::apply_buffer::ApplyBuffer;

pub struct Upstream {
    /// ID of the link in the replication machine.
    pub link: LinkId,
    /// Requests of an incomplete transaction. They enter the replication log together with the rest, because a broken
    /// link resumes at the log's end.
    pub held: Vec<u8>,
    /// Offsets of the SELECT requests in `held`.
    pub selects: Vec<usize>,
    /// When the replication machine last heard that the primary is alive.
    pub noted_at: Mono,
    /// Bytes of the stream that were read and not applied yet.
    pub unapplied: ApplyBuffer,
    /// The primary has closed the connection: no more bytes come.
    pub ended: bool,
    /// The last offset that was acknowledged for `sync-replication`.
    pub acked: Offset,
}

impl Upstream {
    /// `early` is the beginning of the stream, which has been read already.
    pub fn new(link: LinkId, now: Mono, early: Vec<u8>) -> Box<Upstream> {
        Box::new(Upstream {
            link,
            held: Vec::new(),
            selects: Vec::new(),
            noted_at: now,
            unapplied: ApplyBuffer::new(early),
            ended: false,
            acked: Offset(0),
        })
    }
}
