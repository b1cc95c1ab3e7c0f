//! Options that all views share: login, encryption and time limits.

use std::time::Duration;

use anyhow::Result;
use quorate_access::{Login, LoginOptions, Target};

#[derive(Clone, clap::Args)]
pub(crate) struct NodeOptions {
    /// Maximum time for the answer of a node. A bare number means milliseconds.
    #[arg(long, value_name = "DURATION", default_value = "2000", value_parser = quorate_grammar::answer_limit)]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) login: LoginOptions,
}

impl NodeOptions {
    pub(crate) fn login(&self, target: &Target) -> Result<Login> {
        Ok(self.login.login(target)?.with_limit(self.timeout))
    }
}
