//! Follows the requests and replies of a relayed client, to know when its connection can close without harm.

use quorate_resp::Framer;

pub(super) struct Exchange {
    requests: Framer,
    replies: Framer,
    /// Requests without a reply. It stays too high for a client that switches its replies off.
    due: u64,
    /// The client has sent MULTI or WATCH, and would lose them with the connection.
    has_transaction: bool,
}

impl Exchange {
    pub(super) fn new(has_transaction: bool) -> Exchange {
        Exchange { requests: Framer::of_requests(), replies: Framer::of_replies(), due: 0, has_transaction }
    }

    pub(super) fn on_requests(&mut self, bytes: &[u8]) {
        self.requests.feed(bytes, |frame| {
            let Some(name) = frame.name else { return };
            let is_among = |names: &[&str]| names.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()));
            // Pushes answer these, one for each channel.
            let subscribes = name.last_chunk::<9>().is_some_and(|end| end.eq_ignore_ascii_case(b"subscribe"));
            self.due += u64::from(!subscribes);
            if is_among(&["multi", "watch"]) {
                self.has_transaction = true;
            } else if is_among(&["exec", "discard", "unwatch", "reset"]) {
                self.has_transaction = false;
            }
        });
    }

    pub(super) fn on_replies(&mut self, bytes: &[u8]) {
        // In RESP2, messages for a subscriber look like replies.
        self.replies.feed(bytes, |frame| self.due = self.due.saturating_sub(u64::from(frame.kind != b'>')));
    }

    /// Whether the client could send its next request over another connection.
    pub(super) fn can_move(&self) -> bool {
        self.requests.is_between() && !self.has_transaction
    }

    /// Whether the client can move, and waits for nothing.
    pub(super) fn is_settled(&self) -> bool {
        self.can_move() && self.due == 0 && self.replies.is_between()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_settled_between_requests_and_outside_of_transactions() {
        let mut exchange = Exchange::new(false);
        for (requests, replies, is_settled) in [
            ("GET a\r\nGET b\r\n", "_\r\n", false),
            ("", ">1\r\n+MOVING\r\n", false),
            ("", "$2\r\na", false),
            ("", "b\r\n", true),
            ("*1\r\n$5\r\nMUL", "", false),
            ("TI\r\n", "+OK\r\n", false),
            ("exec\r\n\r\n", "*0\r\n", true),
            ("PSUBSCRIBE a b\r\n", ">1\r\n+a\r\n>1\r\n+b\r\n", true),
        ] {
            exchange.on_requests(requests.as_bytes());
            exchange.on_replies(replies.as_bytes());
            assert_eq!(exchange.is_settled(), is_settled, "{requests:?} {replies:?}");
        }
    }
}
