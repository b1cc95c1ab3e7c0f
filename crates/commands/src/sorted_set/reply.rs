//! Writes members and scores to replies.

use quorate_resp::{Protocol, ReplyWriter};
use quorate_values::listpack::Item;
use quorate_values::{Members, write_double};

/// The form of members and scores in a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scores {
    /// Only members.
    None,
    /// Each score after its member, in the same array.
    Flat,
    /// Each member with its score in an array of its own.
    Nested,
}

impl Scores {
    /// The form for a command with or without WITHSCORES: nested in RESP3, flat in RESP2.
    pub(crate) fn wanted(with_scores: bool, protocol: Protocol) -> Scores {
        match (with_scores, protocol) {
            (false, _) => Scores::None,
            (true, Protocol::Resp2) => Scores::Flat,
            (true, Protocol::Resp3) => Scores::Nested,
        }
    }

    /// Writes the head of an array of `members` members.
    pub(crate) fn head(self, reply: &mut ReplyWriter<'_>, members: usize) {
        reply.array(if self == Scores::Flat { members.saturating_mul(2) } else { members });
    }

    /// Writes one member, and its score if the form has scores.
    #[inline]
    pub(crate) fn member(self, reply: &mut ReplyWriter<'_>, member: Item<'_>, score: f64) {
        if self == Scores::Nested {
            reply.array(2);
        }
        reply.bulk(member.text(&mut itoa::Buffer::new()));
        if self != Scores::None {
            push_score(reply, score);
        }
    }

    /// As [`Scores::members`], but reads no score that the reply lacks.
    pub(crate) fn range(self, reply: &mut ReplyWriter<'_>, members: Members<'_>) {
        if self != Scores::None {
            return self.members(reply, members);
        }
        reply.array(members.len());
        for member in members.names() {
            reply.bulk(member.text(&mut itoa::Buffer::new()));
        }
    }

    /// Writes an array of all members.
    pub(crate) fn members<'m>(
        self,
        reply: &mut ReplyWriter<'_>,
        members: impl ExactSizeIterator<Item = (Item<'m>, f64)>,
    ) {
        self.head(reply, members.len());
        for (member, score) in members {
            self.member(reply, member, score);
        }
    }
}

#[inline]
pub(crate) fn push_score(reply: &mut ReplyWriter<'_>, score: f64) {
    reply.double_from(|out| write_double(out, score));
}
