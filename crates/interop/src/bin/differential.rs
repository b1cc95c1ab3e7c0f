//! `cargo xtask differential`: compares replies with those of Valkey and Redis, and prints the differences.

use std::process::ExitCode;

use clap::Parser;
use quorate_interop::Make;
use quorate_interop::differential::{Source, run};

/// Send random requests to Quorate, Valkey and Redis, and show the differences between their replies.
#[derive(Parser)]
#[command(name = "cargo xtask differential")]
struct Options {
    /// Number of replies to compare.
    #[arg(long, default_value_t = 100_000)]
    replies: usize,
    /// Seed of all random numbers.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Compare the plain port of three shards with one server of Quorate instead.
    #[arg(long)]
    plain: bool,
}

fn main() -> ExitCode {
    let Options { replies, seed, plain } = Options::parse();
    let is_good = |source| {
        // Only a few requests have what one reference alone knows, and the others don't count.
        let replies = if matches!(source, Source::Only(_)) { replies / 100 } else { replies };
        run(source, replies, seed).inspect(|report| println!("{report}")).is_some_and(|report| report.is_good())
    };
    if plain {
        return if is_good(Source::Plain) { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let sources = [Source::Syntax, Source::Cases, Source::Only(Make::Redis88), Source::Only(Make::Valkey)];
    if sources.map(is_good) == [true; 4] { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
