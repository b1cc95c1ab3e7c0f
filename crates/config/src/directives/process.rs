//! The out-of-memory scores by which the kernel selects a process to kill, and huge pages.

use quorate_values::parse_i64;

use crate::choice::Choice;
use crate::config::Config;
use crate::declaration::directives;
use crate::spec::{Apply, Flags, Form, How, Lines, Refusal, kept, parse_yes_or_no};

directives! {
    pub struct Process in Config.process;

    /// Set the process' score for the kernel's OOM killer: relative to its score at the start (`yes`), or absolute.
    pub oom_score: OomScore = OomScore::No,
        choice("oom-score-adj").applies(Apply::OomScore);

    /// The scores of a primary, of a replica, and of a child process. The server has no child with data.
    ///
    /// Each from -2000 to 2000.
    pub oom_scores: [i32; 3] = [0, 200, 800],
        special("oom-score-adj-values", get_scores, set_scores, Lines::Words)
            .is(Flags::MANY)
            .applies(Apply::OomScore)
            .takes("3 numbers from -2000 to 2000");

    /// Use no transparent huge pages. Only a `yes` that you have set counts. Huge pages that exist by then stay.
    ///
    /// `None` unless it was set. CONFIG GET shows Redis' default `yes` then, but that is meant for a process that
    /// forks.
    pub disables_huge_pages: Option<bool> = None,
        special("disable-thp", get_thp, set_thp, Lines::As(thp_lines)).takes("`yes`, `no`");

    kept("jemalloc-bg-thread", Form::Switch, "yes", "a background thread always returns unused memory");
    kept("watchdog-period", Form::Number(crate::quantity::decimal(0, crate::quantity::INT)), "0", NO_WATCHDOG)
        .is(Flags::HIDDEN);
}

/// The meaning of `oom-score-adj-values`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OomScore {
    /// The values are not used.
    No,
    /// The values are added to the score that the process had at its start.
    Relative,
    /// The values are the score.
    Absolute,
}

impl Choice for OomScore {
    const WORDS: &'static [(&'static str, OomScore)] = &[
        ("no", OomScore::No),
        ("yes", OomScore::Relative),
        ("relative", OomScore::Relative),
        ("absolute", OomScore::Absolute),
    ];
}

const NO_WATCHDOG: &str = "the server does not interrupt slow commands to log their stack";

fn get_thp(config: &Config) -> Vec<u8> {
    if config.process.disables_huge_pages == Some(false) { "no" } else { "yes" }.into()
}

fn set_thp(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let &[argument] = arguments else { return Err("wrong number of arguments".into()) };
    config.process.disables_huge_pages = Some(parse_yes_or_no(argument)?);
    Ok(())
}

fn thp_lines(config: &Config) -> Vec<Vec<Vec<u8>>> {
    config.process.disables_huge_pages.map(|_| vec![get_thp(config)]).into_iter().collect()
}

fn get_scores(config: &Config) -> Vec<u8> {
    let scores: Vec<String> = config.process.oom_scores.iter().map(i32::to_string).collect();
    scores.join(" ").into_bytes()
}

fn set_scores(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let &[primary, replica, background] = arguments else { return Err("wrong number of arguments".into()) };
    let parse = |text: &[u8]| parse_i64(text).filter(|score| (-2000..=2000).contains(score)).map(|score| score as i32);
    let (Some(primary), Some(replica), Some(background)) = (parse(primary), parse(replica), parse(background)) else {
        return Err("Invalid oom-score-adj-values, elements must be between -2000 and 2000.".into());
    };
    config.process.oom_scores = [primary, replica, background];
    Ok(())
}
