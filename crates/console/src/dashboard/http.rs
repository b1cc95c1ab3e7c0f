//! The page and its API over HTTP/1.1. `gate` checks every request first.
//!
//! | request | answer |
//! | --- | --- |
//! | `GET /`, `/app.js`, ... | the page |
//! | `GET /api/state` | the newest state |
//! | `GET /api/stream` | each new state, as server-sent events |
//! | `GET /api/history` | throughput and lag of the last minutes |
//! | `GET /api/figures?range=1h&node=...` | all figures of a range, of one node or of all together |
//! | `GET /api/clients?node=...`, `/api/slowlog`, `/api/locks`, `/api/gateways` | answers of nodes, without keys |
//! | `POST /api/slowlog`, `/api/locks`, `/api/keys`, `/api/value`, `/api/command`, `/api/hotkeys`, `/api/gateways` | answers of nodes |
//! | `POST /api/plan` | `{"action": "failover", "name": ...}`: makes a plan |
//! | `POST /api/perform` | `{"plan": number}`: carries it out |

use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use quorate_access::Login;
use quorate_http::{REQUEST_TIMEOUT, TEXT};
use quorate_topology::{Action, Address};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch::Receiver;

use super::assets;
use super::board::{Board, RequestKind};
use super::gate::{Gate, Headers, Refusal};
use super::inspector::Inquiry;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The number of simultaneous connections.
const CONNECTIONS: usize = 256;
/// The longest body of a request, in bytes.
const LONGEST: usize = 64 << 10;
/// The browser may load only what this server sends, and no other page may frame this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";

/// The subjects about which a page may ask nodes without the token.
const OPEN: [&str; 4] = ["slowlog", "clients", "locks", "gateways"];

/// The parts of the dashboard that answer requests.
pub(super) struct Service {
    pub(super) board: Rc<Board>,
    pub(super) gate: Gate,
    pub(super) login: Login,
}

/// Accepts connections forever.
pub(super) async fn accept(listener: TcpListener, parts: Service) {
    quorate_http::serve(listener, CONNECTIONS, 32 << 10, async move |request| sealed(answer(request, &parts).await))
        .await;
}

async fn answer(request: Request<Incoming>, parts: &Service) -> Response<Body> {
    let acts = request.method() == Method::POST;
    let path = request.uri().path().to_owned();
    let subject = path.strip_prefix("/api/").unwrap_or_default();
    let headers = headers(request.headers());
    let allowed = match acts {
        true => parts.gate.let_act(headers),
        false if OPEN.contains(&subject) => parts.gate.let_ask(headers),
        false => parts.gate.let_read(headers),
    };
    if let Err(Refusal { status, text }) = allowed {
        let kind = if acts { "application/json" } else { TEXT };
        let text = if acts { json!({ "error": text }).to_string() } else { text.to_owned() };
        return response(StatusCode::from_u16(status).unwrap_or(StatusCode::FORBIDDEN), kind, text);
    }
    match *request.method() {
        Method::GET => get(&path, subject, &query(request.uri().query().unwrap_or_default()), parts).await,
        Method::POST => post(subject, request.into_body(), parts).await,
        _ => response(StatusCode::METHOD_NOT_ALLOWED, TEXT, "This request is not supported.\n"),
    }
}

async fn get(path: &str, subject: &str, query: &Value, parts: &Service) -> Response<Body> {
    let board = &parts.board;
    match subject {
        "state" => response(StatusCode::OK, "application/json", board.follow().borrow().clone()),
        "history" => value_response(Ok(board.records().history.json())),
        "stream" => stream(board),
        "figures" => {
            let node = query["node"].as_str().and_then(Address::parse);
            let figures = board.records().figures.json(query["range"].as_str().unwrap_or("5m"), node.as_ref());
            value_response(figures.ok_or_else(|| "unknown range; choose 5m, 1h, 6h, 24h or 7d".to_owned()))
        }
        subject if OPEN.contains(&subject) => inspect(subject, query, false, parts).await,
        _ => match assets::find(path) {
            Some((kind, text)) => response(StatusCode::OK, kind, text),
            None => response(StatusCode::NOT_FOUND, TEXT, "This page does not exist.\n"),
        },
    }
}

async fn post(subject: &str, body: Incoming, parts: &Service) -> Response<Body> {
    let body = Limited::new(body, LONGEST).collect();
    let Ok(Ok(body)) = tokio::time::timeout(REQUEST_TIMEOUT, body).await else {
        return value_response(Err("the request has more than 64 KB, or took over 10 s".to_owned()));
    };
    let body: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
    let kind = match subject {
        "plan" => action(&body).map(RequestKind::Plan),
        "perform" => body["plan"].as_u64().map(RequestKind::Perform),
        _ => return inspect(subject, &body, true, parts).await,
    };
    value_response(match kind {
        Some(kind) => parts.board.request(kind).await,
        None => Err("unknown action, or invalid address".to_owned()),
    })
}

async fn inspect(subject: &str, fields: &Value, is_trusted: bool, parts: &Service) -> Response<Body> {
    let directory = &Rc::clone(&parts.board.records().directory);
    let inquiry = Inquiry { login: &parts.login, directory, fields, is_trusted };
    value_response(inquiry.answer(subject).await)
}

/// The fields of a query such as `range=1h&node=127.0.0.1%3A6379`.
fn query(text: &str) -> Value {
    let fields = text.split('&').filter_map(|field| field.split_once('='));
    fields.map(|(name, value)| (name, decoded(value))).collect()
}

/// Decodes `%3A` and the like.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        let digits = after.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits.filter(|_| *first == b'%').and_then(|digits| u8::from_str_radix(digits, 16).ok());
        bytes.push(byte.unwrap_or(*first));
        rest = if byte.is_some() { &after[2..] } else { after };
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn headers(map: &HeaderMap) -> Headers<'_> {
    let get = |name: HeaderName| map.get(name).and_then(|value| value.to_str().ok());
    Headers {
        host: get(header::HOST),
        origin: get(header::ORIGIN),
        site: get(HeaderName::from_static("sec-fetch-site")),
        kind: get(header::CONTENT_TYPE),
        authorization: get(header::AUTHORIZATION),
    }
}

/// Reads `{"action": word, ...}`; `wish` is an older name of the key. None if the action is unknown or incomplete.
fn action(body: &Value) -> Option<Action> {
    let node = || body["node"].as_str().and_then(Address::parse);
    let word = body["action"].as_str().or_else(|| body["wish"].as_str());
    match word? {
        "failover" if body["name"].is_null() => node().map(Action::Replace),
        "failover" => Some(Action::FailOver(body["name"].as_str()?.to_owned())),
        "promote" => node().map(Action::Promote),
        "add" => node().map(Action::Add),
        "remove" => node().map(Action::Remove),
        "rebalance" => Some(Action::Rebalance),
        "balance" => Some(Action::Steer(body["order"].as_str()?.to_owned())),
        _ => None,
    }
}

/// Sends each new state until the client disconnects.
fn stream(board: &Board) -> Response<Body> {
    let mut states = board.follow();
    states.mark_changed();
    let frames = futures_util::stream::unfold(states, next_event).map(|event| Ok(Frame::data(event)));
    quorate_http::response(StatusCode::OK, "text/event-stream", StreamBody::new(frames).boxed_unsync())
}

/// Waits for a state that is new and not empty, and returns it as a server-sent event.
async fn next_event(mut states: Receiver<Bytes>) -> Option<(Bytes, Receiver<Bytes>)> {
    states.changed().await.ok()?;
    let event = [b"data: ", &states.wait_for(|state| !state.is_empty()).await.ok()?[..], b"\n\n"].concat();
    Some((event.into(), states))
}

fn value_response(done: Result<Value, String>) -> Response<Body> {
    match done {
        Ok(value) => response(StatusCode::OK, "application/json", value.to_string()),
        Err(error) => response(StatusCode::CONFLICT, "application/json", json!({ "error": error }).to_string()),
    }
}

fn response(status: StatusCode, kind: &'static str, text: impl Into<Bytes>) -> Response<Body> {
    quorate_http::response(status, kind, Full::new(text.into()).boxed_unsync())
}

/// Adds the security headers that every response has.
fn sealed(mut response: Response<Body>) -> Response<Body> {
    let mut add = |name: &'static str, value: &'static str| {
        response.headers_mut().insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    };
    add("content-security-policy", POLICY);
    add("x-content-type-options", "nosniff");
    add("referrer-policy", "no-referrer");
    add("cross-origin-opener-policy", "same-origin");
    add("cross-origin-resource-policy", "same-origin");
    add("cache-control", "no-store");
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_decoded() {
        let expected = json!({ "node": "[::1]:7", "range": "1h", "odd": "100%", "plain": "%zz" });
        assert_eq!(query("node=%5B::1%5d%3A7&range=1h&odd=100%&plain=%zz&nothing"), expected);
        assert_eq!(query(""), json!({}));
    }

    #[test]
    fn an_action_is_read_under_its_new_and_its_old_name() {
        for key in ["action", "wish"] {
            assert_eq!(action(&json!({ key: "rebalance" })), Some(Action::Rebalance));
            let named = json!({ key: "remove", "node": "h:1" });
            assert_eq!(action(&named), Address::parse("h:1").map(Action::Remove));
        }
        for bad in [json!({ "action": "remove" }), json!({ "action": "dance" }), json!([]), Value::Null] {
            assert_eq!(action(&bad), None, "{bad}");
        }
    }
}
