//! Tests the commands, figures and advice for operators, and the days and runbooks in which they are used.

mod advice;
mod command_line;
mod days;
mod events;
mod handover;
mod jepsen;
mod maintenance;
mod metrics;
mod runbooks;
mod states;
mod status;
mod stored_text;
