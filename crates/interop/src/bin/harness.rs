//! The program behind the commands of `cargo xtask` that test real processes from outside.

use std::process::ExitCode;

use clap::Parser;
use quorate_interop::{days, differential, faults, idle, jepsen, soak};

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Profile {
    Days(days::Options),
    #[command(subcommand)]
    Faults(faults::Options),
    Jepsen(jepsen::Options),
    Soak(soak::Options),
    Differential(differential::Options),
    Cluster(idle::Options),
}

fn main() -> ExitCode {
    let score = match Profile::parse() {
        Profile::Days(options) => options.run(),
        Profile::Faults(options) => Ok(options.run()),
        Profile::Jepsen(options) => options.run(),
        Profile::Soak(options) => Ok(options.run()),
        Profile::Differential(options) => Ok(options.run()),
        Profile::Cluster(options) => Ok(options.run()),
    };
    match score {
        Ok(score) => score.conclude(),
        Err(why) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}
