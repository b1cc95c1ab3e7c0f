//! The program above the server and its tools: the command line, the manual, and the parts that need both sides. `main.rs` runs it.

pub mod command_line;
mod dashboard;
pub mod manual;
pub mod migration;
mod overview;
pub mod proxy;
#[cfg(test)]
mod reference;

use quorate_server::executable::{self, Executable};

/// The commit from which this program was compiled, with `-modified` if the sources differed from it, or `unknown`. See `build.rs`.
const COMMIT: &str = env!("QUORATE_COMMIT");

/// The profile of the build: `dev`, `release` or `dist`.
const PROFILE: &str = env!("QUORATE_PROFILE");

/// Passes in the parts that the server's layers can't import. Call it before any other function of the server.
pub fn assemble_server() {
    quorate_server::data::request::call::functions::set_server_commands(quorate_server::admin::table());
    executable::set(Executable {
        commit: COMMIT,
        profile: PROFILE,
        start_dashboard: dashboard::start,
        step_down: quorate_console::step_down,
    });
}
