//! The path of one request: from its name through the gates to its function.

pub mod ahead;
pub mod blocked;
pub mod call;
pub mod dispatch;
mod exemptions;
pub mod gates;
pub mod guard;
pub mod held_back;
pub mod migrations;
pub mod nested;
pub mod route;
pub mod shutdown;
pub mod table;
pub mod trial;
