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

#[cfg(test)]
mod tests {
    use super::super::history::{self, Outcome, Step, Transaction};
    use super::*;

    /// Clients append 1 and 2, and then read these lists, all one after the other.
    fn judge(second_append: Outcome, reads: &[&[u32]]) -> Vec<String> {
        let appends = [(Outcome::Ok, 1), (second_append, 2)]
            .map(|(outcome, element)| (outcome, Step::Append { key: 0, element }));
        let reads = reads.iter().map(|list| (Outcome::Ok, Step::Read { key: 0, list: list.to_vec() }));
        let transaction = |(client, (outcome, step)): (u32, _)| {
            let called = u64::from(client) * 10;
            Transaction { client, called, returned: called + 5, outcome, steps: vec![step] }
        };
        let history: Vec<Transaction> = (0..).zip(appends.into_iter().chain(reads)).map(transaction).collect();
        anomalies(&history::json(&history)).unwrap()
    }

    #[test]
    fn planted_anomalies_are_found() {
        assert_eq!(judge(Outcome::Ok, &[&[1, 2]]), [""; 0]);
        let planted: [(&str, Outcome, &[&[u32]]); 6] = [
            ("a lost append", Outcome::Ok, &[&[2]]),
            ("a stale read", Outcome::Ok, &[&[1], &[1, 2]]),
            ("a read that goes back in time", Outcome::Info, &[&[1, 2], &[1]]),
            ("a read of a failed append", Outcome::Fail, &[&[1, 2]]),
            ("appends in the wrong order", Outcome::Ok, &[&[2, 1]]),
            ("a duplicate", Outcome::Ok, &[&[1, 2, 2]]),
        ];
        for (name, second_append, reads) in planted {
            assert!(!judge(second_append, reads).is_empty(), "{name}");
        }
    }
}
