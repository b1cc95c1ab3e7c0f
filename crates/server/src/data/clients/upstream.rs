//! The part of a session that only the connection to our primary has; see `request/stream.rs`.

use quorate_replication::LinkId;
use quorate_stdx::{Mono, Offset};

use crate::data::clients::apply_buffer::ApplyBuffer;

pub struct Upstream {
    /// ID of the link in the replication machine.
    pub link: LinkId,
    /// Requests of an incomplete transaction. They enter the replication log together with the rest, because a broken
    /// link resumes at the log's end.
    pub open_transaction: Vec<u8>,
    /// Offsets of the SELECT requests in `open_transaction`.
    pub select_offsets: Vec<usize>,
    /// When the replication machine last heard that the primary is alive.
    pub reported_alive_at: Mono,
    /// Bytes of the stream that were read and not applied yet.
    pub unapplied: ApplyBuffer,
    /// The primary has closed the connection: no more bytes come.
    pub has_ended: bool,
    /// The last offset that was acknowledged for `sync-replication`.
    pub acked_offset: Offset,
}

impl Upstream {
    /// `early` is the beginning of the stream, which has been read already.
    pub fn new(link: LinkId, now: Mono, early: Vec<u8>) -> Box<Upstream> {
        Box::new(Upstream {
            link,
            open_transaction: Vec::new(),
            select_offsets: Vec::new(),
            reported_alive_at: now,
            unapplied: ApplyBuffer::new(early),
            has_ended: false,
            acked_offset: Offset(0),
        })
    }
}
