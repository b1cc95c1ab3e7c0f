//! The counters of the client port. One declaration gives a counter its INFO field and its metric.

/// The comment of a counter is the help text of its metric, so it has one line.
macro_rules! counters {
    ($(#[doc = $help:literal] $variant:ident = $field:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Counter {
            $(#[doc = $help] $variant,)*
        }

        impl Counter {
            /// In the order of INFO.
            pub const ALL: &[Counter] = &[$(Counter::$variant,)*];

            pub fn info_field(self) -> &'static str {
                match self {
                    $(Counter::$variant => $field,)*
                }
            }

            pub fn metric(self) -> &'static str {
                match self {
                    $(Counter::$variant => concat!("quorate_", $field, "_total"),)*
                }
            }

            pub fn help(self) -> &'static str {
                match self {
                    $(Counter::$variant => $help.trim_start(),)*
                }
            }
        }
    };
}

counters! {
    /// Links to other nodes that were lost.
    BrokenLinks = "plain_broken_links",
    /// Requests that a link has carried.
    ForwardedRequests = "plain_forwarded_requests",
    /// Reads that this replica has answered itself.
    ReplicaReads = "plain_replica_reads",
    /// Requests that needed several shards.
    SpanningRequests = "plain_spanning_requests",
    /// Requests that waited for a primary.
    DelayedRequests = "plain_delayed_requests",
    /// Requests that got LOADING after such a wait.
    TimedOutRequests = "plain_timed_out_requests",
    /// Lost batches of writes whose outcome was found.
    RecoveredOutcomes = "plain_recovered_outcomes",
    /// Clients closed because an outcome was unknown.
    UnknownOutcomes = "plain_unknown_outcomes",
    /// Subscribers closed because they may have missed a message.
    ClosedSubscribers = "plain_closed_subscribers",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_a_row_for_each_counter() {
        let page = include_str!("../../../docs/plain-port.md");
        for counter in Counter::ALL {
            let name = format!("`{}`", counter.info_field());
            assert!(page.lines().any(|line| line.starts_with('|') && line.contains(&name)), "add {name} to its table");
        }
    }
}
