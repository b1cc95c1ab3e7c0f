//! Serves `GET /metrics` over HTTP, on a thread of its own, with three probes. `GET /live` succeeds if the process reports its state.
//! `GET /ready` succeeds if clients get current data: no dataset is being loaded, a replica is linked to its primary, a primary
//! takes writes or waits for its first replica, and the client port reaches the primaries. `GET /primary` succeeds only for a primary
//! that takes writes, so that a load balancer finds it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{self, HeaderMap, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use quorate_http::TEXT;
use quorate_topology::{Info, Reach, Refusal};

use super::{Format, Said, page};

/// Returns the current state, or None if it is unavailable. It is called for each request on the endpoint's thread, and blocks it.
pub(crate) type Told = dyn Fn() -> Option<Said> + Send + Sync;

/// The number of simultaneous connections.
const CONNECTIONS: usize = 16;

/// Listens at `address`, and serves forever. Returns the address, because port 0 picks any free port.
///
/// # Errors
/// The address can't be bound, or the thread can't be started.
pub(crate) fn start(address: SocketAddr, told: Arc<Told>) -> io::Result<SocketAddr> {
    let answer = async move |request| answer(&request, &*told);
    quorate_http::spawn("metrics", address, async move |socket| {
        quorate_http::serve(socket, CONNECTIONS, 16 << 10, answer).await
    })
}

fn answer<B>(request: &Request<B>, told: &Told) -> Response<Full<Bytes>> {
    let state = || told().ok_or_else(|| "The process does not report its state.".to_owned());
    // A probe fails for the reason that `refusal` returns.
    let probe = |refusal: fn(&Said) -> Option<String>, success: &str| match refusal(&state()?) {
        Some(why) => Err(why),
        None => Ok((StatusCode::OK, TEXT, success.to_owned())),
    };
    let (format, kind) = wanted(request.headers());
    // Load balancers also check with these. hyper leaves out the body for HEAD.
    let is_like_get = [Method::HEAD, Method::OPTIONS].contains(request.method());
    let method = if is_like_get { &Method::GET } else { request.method() };
    let answer = match (method, request.uri().path()) {
        (&Method::GET, "/metrics") => state().map(|said| (StatusCode::OK, kind, page(&said, format))),
        (&Method::GET, "/live") => probe(needs_restart, "The process is alive.\n"),
        (&Method::GET, "/ready") => probe(unready, "The process is ready for clients.\n"),
        (&Method::GET, "/primary") => probe(unfit_to_write, "This is a primary that takes writes.\n"),
        (&Method::GET, "/") => {
            Ok((StatusCode::OK, TEXT, "Metrics are at /metrics, probes at /live, /ready and /primary.\n".to_owned()))
        }
        _ => Ok((StatusCode::NOT_FOUND, TEXT, "Metrics are at /metrics.\n".to_owned())),
    };
    let (status, kind, text) = answer.unwrap_or_else(|why| (StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{why}\n")));
    let mut response = quorate_http::response(status, kind, Full::new(Bytes::from(text)));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A restarted proxy reads its password from the environment again, and accepts the deployment that it finds.
fn needs_restart(said: &Said) -> Option<String> {
    let why = "The hosts reject the proxy's password, or belong to another deployment. See its log.";
    said.info.flag("proxy_locked_out").then(|| why.to_owned())
}

/// The reason why clients can't write here. None for a primary that takes writes.
fn unfit_to_write(said: &Said) -> Option<String> {
    if !said.info.is_primary() {
        return Some("This server is not a primary.".to_owned());
    }
    own_obstacle(said).or_else(|| Refusal::of(&said.info).map(no_writes))
}

fn no_writes(refusal: Refusal) -> String {
    format!("The server takes no writes: it {refusal}.")
}

/// The reason why clients should not connect yet. None if the server is ready.
fn unready(said: &Said) -> Option<String> {
    let cut_off = |primary| format!("The client port does not reach the primary {primary}.");
    if said.info.flag("script_busy") {
        return Some("The server runs a long script.".to_owned());
    }
    if said.info.says("proxy_ready", "0") {
        return Some("The proxy does not reach all primaries, or one doesn't serve.".to_owned());
    }
    if said.info.flag("maxclients_reached") {
        return Some("The server has reached maxclients.".to_owned());
    }
    let is_plain_port_encrypted = said.info.number("plain_tls_port") > 0 && said.info.number("plain_port") == 0;
    if is_plain_port_encrypted && said.info.says("tls_server_cert_expires_in_seconds", "0") {
        return Some("The server's certificate has expired.".to_owned());
    }
    let of_plain_port = || said.info.get("plain_obstacle").map(|word| format!("The client port can't serve: {word}."));
    own_obstacle(said).or_else(|| Reach::of(&said.info).unreached_primary.map(cut_off)).or_else(of_plain_port)
}

/// The reason why the server can't serve its own keys.
fn own_obstacle(said: &Said) -> Option<String> {
    let info = &said.info;
    // An orchestrator may start the replicas only when their primary is ready.
    let refusal = Refusal::of(info).filter(|refusal| *refusal != Refusal::NeedsReplica);
    let is_new = |cluster: &Info| cluster.number("cluster_size") == 0;
    let is_cut_off = |cluster: &Info| cluster.get("cluster_state") != Some("ok") && !is_new(cluster);
    // Any other new node is ready, because an orchestrator waits for that before it creates the cluster.
    let joins_by_itself = info.flag("cluster_joins");
    let why = if info.flag("loading") || info.flag("async_loading") {
        "The server loads its dataset."
    } else if info.get("data_plane") == Some("hangs") {
        "The server hangs: its clients get no answers."
    } else if joins_by_itself && said.cluster.as_ref().is_some_and(is_new) {
        "The server belongs to no cluster yet. Check that it reaches the hosts in cluster-join."
    } else if let Some(refusal) = refusal {
        return Some(no_writes(refusal));
    } else if said.cluster.as_ref().is_some_and(is_cut_off) {
        "The cluster is down."
    } else if info.get("master_link_status").is_some_and(|status| status != "up") {
        "The link to the primary is down."
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// The format for this client, and its content type.
fn wanted(headers: &HeaderMap) -> (Format, &'static str) {
    let accepted = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    match accepted.contains("application/openmetrics-text") {
        true => (Format::Open, "application/openmetrics-text; version=1.0.0; charset=utf-8"),
        false => (Format::Plain, "text/plain; version=0.0.4; charset=utf-8"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(path: &str, info: Option<&str>, cluster: Option<&str>) -> u16 {
        let [info, cluster] = [info, cluster].map(|text| text.map(str::to_owned));
        let told = move || {
            let cluster = cluster.as_ref().map(|text| Info::of(text));
            info.as_ref().map(|text| Said { info: Info::of(text), cluster, facts: None })
        };
        let [get, head, options] = [Request::get(path), Request::head(path), Request::options(path)]
            .map(|request| answer(&request.body(()).unwrap(), &told).status().as_u16());
        assert_eq!([head, options], [get; 2]);
        get
    }

    #[test]
    fn a_server_without_current_data_or_writes_lives_but_is_not_ready() {
        for (info, ready, primary) in [
            ("role:master\r\nloading:0\r\n", 200, 200),
            ("role:slave\r\nmaster_link_status:up\r\nloading:0\r\n", 200, 503),
            ("role:slave\r\nmaster_link_status:down\r\n", 503, 503),
            ("role:master\r\nloading:1\r\n", 503, 503),
            ("role:master\r\naof_last_write_status:err\r\n", 503, 503),
            ("role:slave\r\nmaster_link_status:up\r\naof_last_write_status:err\r\n", 200, 503),
            ("role:master\r\nwrites_refused:1\r\n", 503, 503),
            ("role:master\r\ndata_plane:hangs\r\n", 503, 503),
            ("role:master\r\ntenure:held\r\n", 503, 503),
            ("role:master\r\nsync_repl_wait_reason:no_majority\r\n", 503, 503),
            ("role:master\r\nsync_repl_wait_reason:needs_replica\r\n", 200, 503),
            ("role:master\r\nplain_unreached_primary:h:1\r\n", 503, 200),
            ("role:master\r\nplain_obstacle:cut_off\r\n", 503, 200),
            ("role:master\r\nmaxclients_reached:1\r\n", 503, 200),
            ("role:master\r\nplain_tls_port:1\r\ntls_server_cert_expires_in_seconds:0\r\n", 503, 200),
            ("role:master\r\nscript_busy:1\r\n", 503, 200),
            ("redis_mode:sentinel\r\n", 200, 503),
        ] {
            let [is_live, is_ready, is_primary] =
                ["/live", "/ready", "/primary"].map(|path| status(path, Some(info), None));
            assert_eq!((is_live, is_ready, is_primary), (200, ready, primary), "{info:?}");
        }
        assert_eq!(["/live", "/ready", "/primary"].map(|path| status(path, None, None)), [503; 3]);
        assert_eq!(status("/elsewhere", Some(""), None), 404);
    }

    #[test]
    fn a_node_of_a_cluster_that_is_down_is_not_ready_and_a_new_node_only_if_others_must_join_it() {
        for (cluster, ready, ready_with_seeds) in [
            ("cluster_state:ok\r\ncluster_size:3\r\n", 200, 200),
            ("cluster_state:fail\r\ncluster_size:3\r\n", 503, 503),
            ("cluster_state:fail\r\ncluster_size:0\r\n", 200, 503),
        ] {
            assert_eq!(status("/ready", Some("role:master\r\n"), Some(cluster)), ready, "{cluster:?}");
            let with_seeds = status("/ready", Some("role:master\r\ncluster_joins:1\r\n"), Some(cluster));
            assert_eq!(with_seeds, ready_with_seeds, "{cluster:?}");
        }
    }
}
