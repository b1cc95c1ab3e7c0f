//! LOLWUT: a small majority.

use quorate_commands::Arity::AtLeast;
use quorate_commands::Group::Server;
use quorate_commands::{Args, Flags, Outcome};

use crate::admin::declaration::{Declaration, command};
use crate::data::request::call::Cx;

pub(super) static COMMANDS: &[Declaration] = &[
    // LOLWUT [VERSION version] [voters]
    command(Server, "lolwut", AtLeast(1), Flags::READONLY.and(Flags::FAST), lolwut)
        .about("5.0.0", "Holds a vote.")
        .arguments("version=integer`VERSION`?"),
];

/// Most voters that fit into a line.
const MOST_VOTERS: i64 = 31;

fn lolwut(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let mut first = 1;
    if args.is(1, "VERSION") && args.len() > 2 {
        // There is one picture for all versions.
        args.int(2)?;
        first = 3;
    }
    let voters = if args.len() > first { args.int(first)?.clamp(1, MOST_VOTERS) } else { 5 } as u32;
    let votes = rand::random::<u32>() & ((1 << voters) - 1);
    let version = cx.data.config.load().general.reported_version;
    cx.text(format!("{}\nRedis ver. {version}\n", minutes(voters, votes)))
}

/// The minutes of the meeting: one bit of `votes` for each voter.
fn minutes(voters: u32, votes: u32) -> String {
    let raised: String = (0..voters).map(|voter| if votes >> voter & 1 == 1 { " \\o/" } else { " _o_" }).collect();
    let ayes = votes.count_ones();
    let verdict = if ayes > voters / 2 { "quorate: it is so" } else { "not quorate: see you at the next epoch" };
    format!("{raised}\n\n{ayes} of {voters}, {verdict}.\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_of_the_voters_are_no_majority() {
        assert!(minutes(4, 0b0011).contains("2 of 4, not quorate"));
        assert!(minutes(4, 0b0111).contains("3 of 4, quorate"));
        assert!(minutes(5, 0b0111).contains("3 of 5, quorate"));
        assert_eq!(minutes(3, 0b001).lines().next(), Some(" \\o/ _o_ _o_"));
    }
}
