//! Reads a SHUTDOWN. The request path must know what it asks for before it runs, because it may have to stop a busy script.

use quorate_commands::{Args, CommandError, Special};
use quorate_config::{Saving, ShutdownOptions};

use crate::data::state::Data;
use crate::data::table::Command;

pub enum Order {
    Begin(ShutdownOptions),
    Abort,
}

impl Order {
    /// # Errors
    /// An option is unknown, or contradicts another one.
    pub fn parse(args: Args<'_>) -> Result<Order, CommandError> {
        let mut options = ShutdownOptions::default();
        for word in args.from(1) {
            match word.to_ascii_lowercase().as_slice() {
                b"save" if options.save != Saving::Never => options.save = Saving::Always,
                b"nosave" if options.save != Saving::Always => options.save = Saving::Never,
                b"now" => options.now = true,
                b"force" => options.force = true,
                b"safe" => options.safe = true,
                b"failover" => options.failover = true,
                b"abort" if args.len() == 2 => return Ok(Order::Abort),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(Order::Begin(options))
    }
}

/// Whether this is a SHUTDOWN NOSAVE that will not be refused. Stopping a script may end the process.
pub fn ends_scripts(data: &Data, command: &Command, args: Args<'_>) -> bool {
    if command.spec.special != Special::Shutdown {
        return false;
    }
    let Ok(Order::Begin(options)) = Order::parse(args) else { return false };
    let may_be_refused = options.safe && !options.force && data.is_clustered;
    options.save == Saving::Never && !may_be_refused
}
