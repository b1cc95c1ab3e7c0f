//! Decides from a request's headers whether it may read, and whether it may act.
//!
//! A browser sends requests for any page that is open in it. A foreign page could read this one if its host name pointed here. So
//! `Host` must be an IP address, localhost, or a name that the operator has given. A request that acts must also come from this
//! very page and carry the token, which no browser adds by itself.

use std::net::IpAddr;

#[derive(Default)]
pub(super) struct Gate {
    pub(super) names: Vec<String>,
    /// Without one, no request may act.
    pub(super) token: Option<String>,
}

/// The reason for a refusal, with its HTTP status.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) text: &'static str,
}

/// The headers that tell where a request comes from.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Headers<'a> {
    pub(super) host: Option<&'a str>,
    pub(super) origin: Option<&'a str>,
    /// `Sec-Fetch-Site`
    pub(super) site: Option<&'a str>,
    pub(super) kind: Option<&'a str>,
    pub(super) authorization: Option<&'a str>,
}

const FORBIDDEN: u16 = 403;

impl Gate {
    /// Whether the request may read.
    pub(super) fn let_read(&self, headers: Headers<'_>) -> Result<(), Refusal> {
        let host = headers.host.unwrap_or_default();
        let name = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((name, _)) => name,
            None => host.split(':').next().unwrap_or_default(),
        };
        let is_own = name.parse::<IpAddr>().is_ok()
            || name.eq_ignore_ascii_case("localhost")
            || self.names.iter().any(|own| own.eq_ignore_ascii_case(name));
        let text = "The dashboard refuses this host name; use an IP address, or add the name with --name.\n";
        if is_own { Ok(()) } else { Err(Refusal { status: FORBIDDEN, text }) }
    }

    /// Whether the request may make the dashboard ask nodes. A foreign page could not read the answers, but it could cause load.
    pub(super) fn let_ask(&self, headers: Headers<'_>) -> Result<(), Refusal> {
        self.let_read(headers)?;
        match headers.site {
            None | Some("same-origin" | "none") => Ok(()),
            Some(_) => Err(Refusal { status: FORBIDDEN, text: "Only the dashboard's own page may ask nodes.\n" }),
        }
    }

    /// Whether the request may plan and act.
    pub(super) fn let_act(&self, headers: Headers<'_>) -> Result<(), Refusal> {
        self.let_read(headers)?;
        let refuse = |text| Err(Refusal { status: FORBIDDEN, text });
        let Some(token) = &self.token else {
            return refuse("The dashboard is read-only; start it with --actions to allow changes.");
        };
        let own = |scheme: &str| headers.host.map(|host| format!("{scheme}://{host}"));
        let is_own =
            headers.origin.is_some() && [own("http"), own("https")].iter().any(|own| own.as_deref() == headers.origin);
        if !is_own || headers.site.is_some_and(|site| site != "same-origin") {
            return refuse("Only the dashboard's own page may request actions.");
        }
        if headers.kind.map(|kind| kind.split(';').next().unwrap_or_default().trim()) != Some("application/json") {
            return refuse("The content type must be application/json.");
        }
        let given = headers.authorization.and_then(|text| text.strip_prefix("Bearer ")).unwrap_or_default();
        if !is_same(given.as_bytes(), token.as_bytes()) {
            return Err(Refusal { status: 401, text: "The token is missing or wrong." });
        }
        Ok(())
    }
}

/// Compares in constant time, so that the time doesn't reveal the first difference.
fn is_same(given: &[u8], token: &[u8]) -> bool {
    given.len() == token.len() && given.iter().zip(token).fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate() -> Gate {
        Gate { names: vec!["board.example".to_owned()], token: Some("secret".to_owned()) }
    }

    fn good<'a>() -> Headers<'a> {
        Headers {
            host: Some("127.0.0.1:7379"),
            origin: Some("http://127.0.0.1:7379"),
            site: Some("same-origin"),
            kind: Some("application/json"),
            authorization: Some("Bearer secret"),
        }
    }

    #[test]
    fn names_that_a_stranger_could_let_point_here_are_refused() {
        for host in ["127.0.0.1:7379", "localhost:7379", "[::1]:7379", "10.0.0.1", "Board.Example:80"] {
            assert_eq!(gate().let_read(Headers { host: Some(host), ..Headers::default() }), Ok(()), "{host}");
        }
        for host in ["evil.example", "127.0.0.1.evil.example", "", "localhost.evil:7379"] {
            assert!(gate().let_read(Headers { host: Some(host), ..Headers::default() }).is_err(), "{host}");
        }
        assert!(gate().let_read(Headers::default()).is_err());
    }

    #[test]
    fn a_foreign_page_makes_the_dashboard_ask_nothing() {
        let with = |site| Headers { host: Some("127.0.0.1:7379"), site, ..Headers::default() };
        for (site, may_ask) in
            [(None, true), (Some("none"), true), (Some("same-origin"), true), (Some("cross-site"), false)]
        {
            assert_eq!(gate().let_ask(with(site)).is_ok(), may_ask, "{site:?}");
        }
        assert!(gate().let_ask(Headers { host: Some("evil.example"), ..with(None) }).is_err());
    }

    #[test]
    fn only_the_page_itself_with_the_token_acts() {
        assert_eq!(gate().let_act(good()), Ok(()));
        for (bad, status) in [
            (Headers { origin: Some("http://evil.example"), ..good() }, 403),
            (Headers { origin: None, ..good() }, 403),
            (Headers { origin: Some("null"), ..good() }, 403),
            (Headers { site: Some("cross-site"), ..good() }, 403),
            (Headers { kind: Some("text/plain"), ..good() }, 403),
            (Headers { kind: None, ..good() }, 403),
            (Headers { authorization: None, ..good() }, 401),
            (Headers { authorization: Some("Bearer secret2"), ..good() }, 401),
            (Headers { host: Some("evil.example"), origin: Some("http://evil.example"), ..good() }, 403),
        ] {
            assert_eq!(gate().let_act(bad).unwrap_err().status, status, "{bad:?}");
        }
        assert_eq!(Gate::default().let_act(good()).unwrap_err().status, 403);
    }
}
