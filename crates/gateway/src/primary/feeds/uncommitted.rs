//! Finds the place in a log at which the messages begin that no publisher has had a reply for.
//!
//! A new subscription starts there. So it gets a message whose PUBLISH has overtaken its SUBSCRIBE on the way to the primary, and none
//! that was published before. The commit point won't do, because it may lie within a request.

use std::collections::VecDeque;
use std::ops::Range;

use quorate_stdx::Offset;

/// The appends with messages that a primary has made, until their commit. All its threads share one.
#[derive(Debug, Default)]
pub struct Uncommitted {
    /// Sorted by their ends.
    appends: VecDeque<Range<Offset>>,
    /// The end of the last one that is committed.
    committed_end: Offset,
}

impl Uncommitted {
    /// `append` begins at an end of the log from before the append.
    pub fn add(&mut self, append: Range<Offset>, committed: Offset) {
        let place = self.appends.partition_point(|earlier| earlier.end < append.end);
        self.appends.insert(place, append);
        self.drop_committed(committed);
    }

    /// An offset between two appends, behind all committed messages and before the others. `None` if there are no others.
    pub fn start(&mut self, committed: Offset) -> Option<Offset> {
        self.drop_committed(committed);
        Some(self.appends.front()?.start.max(self.committed_end))
    }

    fn drop_committed(&mut self, committed: Offset) {
        while let Some(append) = self.appends.pop_front_if(|append| append.end <= committed) {
            self.committed_end = self.committed_end.max(append.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_lies_behind_a_committed_append_that_another_thread_has_put_between() {
        let mut uncommitted = Uncommitted::default();
        uncommitted.add(Offset(10)..Offset(40), Offset(0));
        uncommitted.add(Offset(12)..Offset(25), Offset(0));
        assert_eq!(uncommitted.start(Offset(24)), Some(Offset(12)));
        assert_eq!(uncommitted.start(Offset(30)), Some(Offset(25)));
        assert_eq!(uncommitted.start(Offset(40)), None);
    }
}
