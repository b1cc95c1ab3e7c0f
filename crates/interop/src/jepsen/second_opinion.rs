//! Lets the crate `adya` judge a stored history, too. Its authors are others, so it doesn't share our mistakes.

use adya::{History, Opts, Valid, Workload};

/// The names of the anomalies in a history in Jepsen's format; none if it is strictly serializable.
///
/// # Errors
/// The reason if the history can't be read, or the checker reaches no verdict.
pub(super) fn anomalies(json: &str) -> Result<Vec<String>, String> {
    let history = History::from_json(json).map_err(|error| format!("adya can't read the history: {error}"))?;
    let options = Opts { models: vec!["strict-serializable".to_owned()], ..Opts::default() };
    let report = adya::check(&history, Workload::ListAppend, &options);
    match report.valid {
        Valid::True => Ok(Vec::new()),
        Valid::False => Ok(report.anomaly_types),
        Valid::Unknown => Err(format!("adya reaches no verdict: {}", report.anomaly_types.join(", "))),
    }
}
