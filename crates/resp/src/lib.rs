//! RESP2 and RESP3: parses requests and writes replies, and does the reverse for Quorate's own clients.
//!
//! Only this crate knows how the protocol's versions differ on the wire
//! (<https://redis.io/docs/latest/develop/reference/protocol-spec/>). It works on byte buffers and knows no socket.

#![forbid(unsafe_code)]

mod framing;
mod inline;
mod lent;
mod reader;
mod reply;
mod request;
mod requests;
mod writer;

pub use framing::{Frame, Framer};
pub use inline::{always_quoted, push_quoted, split_words, take_quoted};
pub use lent::Lent;
pub use reader::ReplyReader;
pub use reply::{Reply, ReplyError, parse_reply};
pub use request::{FEW_WORDS, Limits, Parsed, ProtocolError, RequestParser, Span, encode_request, find_whole};
pub use requests::{Request, Requests};
pub use writer::{Deferred, Protocol, ReplyWriter, push_bulk, push_int, push_multibulk};
