//! `cargo xtask days`: plays deployments and the steps of their operators, which are drawn from a seed.
//! docs/internals/days.md is the manual.
//!
//! | file | job |
//! | --- | --- |
//! | `day.rs`, `draw.rs` | what a day consists of, and how a seed chooses one |
//! | `model.rs` | which steps the manual allows, and what it promises for each |
//! | `directives.rs`, `dataset.rs`, `clients.rs` | the configuration, the data and the load that the settings mean |
//! | `site.rs` | the operator's means: start, stop, tools, waiting |
//! | `planned.rs`, `membership.rs`, `restore.rs`, `accidents.rs` | the steps |
//! | `shared_faults.rs`, `destruction.rs` | the steps that only a store has, and the loss of a machine in their middle |
//! | `checks.rs`, `survival.rs`, `oracles.rs` | observe the deployment, and judge the observations |
//! | `paging.rs`, `standstill.rs` | Prometheus and the proxies, and the outages for which it must page |
//! | `offsite.rs`, `services.rs` | the backup and the standby, and their processes |
//! | `play.rs`, `shrink.rs` | play one day, and make a failed one smaller |
//! | `command.rs` | the options, and the report on each day |
//!
//! The model, the oracles, the drawing and the shrinking are pure functions.

mod accidents;
mod checks;
mod clients;
mod command;
mod dataset;
mod day;
mod destruction;
mod directives;
mod draw;
mod membership;
mod model;
mod offsite;
mod oracles;
mod outage;
mod paging;
mod planned;
mod play;
mod restore;
mod services;
mod shared_faults;
mod shrink;
mod site;
mod standstill;
mod survival;
mod timeline;

pub use command::Options;
pub use day::{Action, Day, Setting, Step};
pub use draw::{Restrictions, draw, seed_of_commit};
pub use oracles::{Oracle, Violation};
pub use paging::Census;
pub use play::{Finding, Outcome, play};
pub use site::Builds;
