//! Sends HTTP requests to servers on the loopback interface.

use std::net::SocketAddr;
use std::time::Duration;

use ureq::http::{Request, Response};
use ureq::{Agent, Body};

use crate::{TIMEOUT, localhost};

/// Sends a request such as `GET /live`, with header lines such as `Accept: */*`. Only POST has a body. The answer may have
/// any status.
///
/// # Errors
/// The server does not answer within 60 s, or not in HTTP.
pub fn send(port: u16, route: &str, headers: &str, body: &str) -> Result<Response<Body>, ureq::Error> {
    send_within(2 * TIMEOUT, localhost(port), route, headers, body)
}

/// The status and the text of the answer to a GET request; `None` if there is none within 60 s.
pub fn get(port: u16, path: &str) -> Option<(u16, String)> {
    get_within(2 * TIMEOUT, port, path)
}

/// The answer to a GET request as JSON; `None` if there is none.
pub fn json(port: u16, path: &str) -> Option<serde_json::Value> {
    let (_, text) = get(port, path)?;
    serde_json::from_str(&text).ok()
}

/// Like [`get`], with another time limit.
pub fn get_within(limit: Duration, port: u16, path: &str) -> Option<(u16, String)> {
    read(send_within(limit, localhost(port), &format!("GET {path}"), "", "").ok()?).ok()
}

/// The text of a page at any address, whatever its status.
///
/// # Panics
/// If there is none within 60 s.
pub fn page(address: SocketAddr, path: &str) -> String {
    let (_, text) =
        send_within(2 * TIMEOUT, address, &format!("GET {path}"), "", "").and_then(read).expect("the port answers");
    text
}

/// The status and the text of an answer.
///
/// # Errors
/// The text does not arrive in time.
pub fn read(answer: Response<Body>) -> Result<(u16, String), ureq::Error> {
    Ok((answer.status().as_u16(), answer.into_body().with_config().read_to_string()?))
}

fn send_within(
    limit: Duration,
    address: SocketAddr,
    route: &str,
    headers: &str,
    body: &str,
) -> Result<Response<Body>, ureq::Error> {
    let (method, path) = route.split_once(' ').expect("a route has a method and a path");
    let request = Request::builder().method(method).uri(format!("http://{address}{path}"));
    let headers = headers.lines().filter_map(|line| line.split_once(": "));
    let request = headers.fold(request, |request, (name, value)| request.header(name, value));
    let config = Agent::config_builder().proxy(None).http_status_as_error(false).timeout_global(Some(limit));
    let agent = config.max_redirects(0).build().new_agent();
    if method == "POST" { agent.run(request.body(body)?) } else { agent.run(request.body(())?) }
}
