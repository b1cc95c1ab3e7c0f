//! The path of one request: from its name through the gates to its function.

pub mod ahead;
pub mod blocked;
pub mod call;
pub mod dispatch;
pub mod gates;
pub mod guard;
pub mod held_back;
pub mod nested;
pub mod receipts;
pub mod reply_room;
pub mod route;
pub mod script_host;
pub mod shared_replies;
pub mod shares;
pub(crate) mod shown;
pub mod shutdown;
pub mod slow;
pub mod stream;
pub mod trial;
pub mod user_changes;
