//! Posts events as JSON to the URLs in the configuration.
//!
//! One thread posts them one after the other, and tries each up to three times. The queue is bounded, so a URL that
//! hangs doesn't delay the Sentinel. Lost events are logged. An `https` server needs a certificate for its name, from
//! an authority that the system or `tls-ca-cert-file` trusts. Redirects are not followed, because they could lead to
//! another host.

use std::io;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use crossbeam_channel::{Sender, TrySendError, bounded};
use quorate_config::Tls;
use quorate_sentinel::{Event, Level};
use quorate_tls::Web;
use ureq::Agent;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::os::log;

/// Maximum number of waiting events.
const QUEUE_MAX: usize = 256;
const TRIES: u32 = 3;
/// Time limit for each step of a request: finding the host, connecting, sending and receiving.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before the second try. The delay before the third one is twice as long.
const POST_RETRY: Duration = Duration::from_millis(500);

struct Post {
    url: String,
    body: String,
    /// The text of the event, for the log.
    event: String,
}

/// The queue. Its thread starts with the first event.
pub(super) struct Webhooks {
    queue: Option<Sender<Post>>,
    tls: Tls,
}

impl Webhooks {
    pub(super) fn new(tls: Tls) -> Webhooks {
        Webhooks { queue: None, tls }
    }

    /// Queues an event.
    pub(super) fn post(&mut self, url: &str, event: &Event, id: &str, unix_ms: i64) {
        let post = Post { url: url.to_owned(), body: json(event, id, unix_ms), event: event.to_string() };
        let queue = match &self.queue {
            Some(queue) => queue,
            None => match start(self.tls.clone()) {
                Ok(queue) => self.queue.insert(queue),
                Err(error) => return dropped(&post, &error.to_string()),
            },
        };
        match queue.try_send(post) {
            Ok(()) => {}
            Err(TrySendError::Full(post)) => dropped(&post, "the queue is full"),
            Err(TrySendError::Disconnected(post)) => dropped(&post, "the thread has ended"),
        }
    }
}

fn dropped(post: &Post, why: &str) {
    log::warning(&format!("Can't deliver '{}' to webhook {}: {why}", post.event, post.url));
}

fn start(tls: Tls) -> io::Result<Sender<Post>> {
    let (sender, receiver) = bounded::<Post>(QUEUE_MAX);
    std::thread::Builder::new().name("webhooks".to_owned()).spawn(move || {
        for post in receiver {
            if let Err(error) = deliver(&post, &tls) {
                dropped(&post, &format!("{error:#}"));
            }
        }
    })?;
    Ok(sender)
}

fn deliver(post: &Post, tls: &Tls) -> anyhow::Result<()> {
    for tries in 1..TRIES {
        if send(&post.url, &post.body, tls).is_ok() {
            return Ok(());
        }
        std::thread::sleep(POST_RETRY * tries);
    }
    send(&post.url, &post.body, tls)
}

/// Posts one body, and returns an error unless the status is 2xx.
fn send(url: &str, body: &str, tls: &Tls) -> anyhow::Result<()> {
    let uri: Uri = url.parse().with_context(|| format!("'{url}' is not a valid URL"))?;
    let tls = match uri.scheme_str() {
        Some("http") => TlsConfig::default(),
        // Load this each time, because the trusted authorities may have changed.
        Some("https") => tls_config(Web::load(tls)?),
        _ => bail!("'{url}' is not a valid URL: it must begin with http:// or https://"),
    };
    let agent: Agent = Agent::config_builder()
        .tls_config(tls)
        .proxy(None)
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(format!("quorate/{}", crate::VERSION))
        .timeout_resolve(Some(STEP_TIMEOUT))
        .timeout_connect(Some(STEP_TIMEOUT))
        .timeout_send_request(Some(STEP_TIMEOUT))
        .timeout_send_body(Some(STEP_TIMEOUT))
        .timeout_recv_response(Some(STEP_TIMEOUT))
        .build()
        .into();
    let request = agent.post(uri).content_type("application/json").header("connection", "close");
    let status = request.send(body)?.status();
    ensure!(status.is_success(), "the server answered with status {status}");
    Ok(())
}

fn tls_config(web: Web) -> TlsConfig {
    let authorities = web.authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
    TlsConfig::builder()
        .root_certs(RootCerts::from(authorities))
        .unversioned_rustls_crypto_provider(web.provider)
        .build()
}

fn json(event: &Event, id: &str, unix_ms: i64) -> String {
    let level = match event.level {
        Level::Debug => "debug",
        Level::Verbose => "verbose",
        Level::Notice => "notice",
        Level::Warning => "warning",
    };
    format!(
        "{{\"event\":{},\"text\":{},\"primary\":{},\"level\":\"{level}\",\"sentinel\":\"{id}\",\"unix_ms\":{unix_ms}}}",
        quoted(event.name),
        quoted(&event.text),
        event.primary.as_deref().map_or_else(|| "null".to_owned(), quoted)
    )
}

/// A JSON string.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener};

    use quorate_config::{ClientAuthentication, Text};
    use quorate_tls::{Connection, Contexts};

    fn event(text: &str) -> Event {
        Event { level: Level::Warning, name: "+sdown", text: text.to_owned(), primary: Some("m".to_owned()) }
    }

    fn listener() -> (TcpListener, SocketAddr) {
        // Some machines have no IPv6.
        let listener = TcpListener::bind("[::1]:0").or_else(|_| TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    /// Reads a request with a body of JSON, and answers it.
    fn answer(stream: &mut (impl Read + Write), status: &str) -> io::Result<String> {
        let mut request = Vec::new();
        while !request.ends_with(b"}") {
            let mut chunk = [0; 2048];
            match stream.read(&mut chunk)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => request.extend_from_slice(&chunk[..count]),
            }
        }
        stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes())?;
        Ok(String::from_utf8_lossy(&request).into_owned())
    }

    #[test]
    fn an_event_is_json_whatever_it_holds() {
        assert_eq!(
            json(&event("a \"b\"\n\\"), "id", 5),
            "{\"event\":\"+sdown\",\"text\":\"a \\\"b\\\"\\n\\\\\",\"primary\":\"m\",\"level\":\"warning\",\
             \"sentinel\":\"id\",\"unix_ms\":5}"
        );
    }

    #[test]
    fn a_url_names_the_host_the_port_and_the_path() {
        let (listener, address) = listener();
        let server = std::thread::spawn(move || answer(&mut listener.accept()?.0, "204 Yes"));
        send(&format!("http://{address}/a?b=c"), "{}", &Tls::default()).unwrap();
        let request = server.join().unwrap().unwrap().to_lowercase();
        assert!(request.starts_with("post /a?b=c http/1.1\r\n"), "{request}");
        assert!(request.contains(&format!("\r\nhost: {address}\r\n")), "{request}");
        for url in ["", "hook", "ftp://a/", "http://", "http://a b/"] {
            assert!(send(url, "{}", &Tls::default()).is_err(), "{url}");
        }
    }

    #[test]
    fn a_redirect_is_an_error() {
        let (listener, address) = listener();
        let status = format!("302 Found\r\nLocation: http://{address}/elsewhere");
        let server = std::thread::spawn(move || answer(&mut listener.accept()?.0, &status));
        let error = send(&format!("http://{address}/"), "{}", &Tls::default()).unwrap_err();
        assert!(error.to_string().contains("status 302"), "{error}");
        server.join().unwrap().unwrap();
    }

    #[test]
    fn what_fails_once_is_posted_again() {
        let (listener, address) = listener();
        let mut hooks = Webhooks::new(Tls::default());
        hooks.post(&format!("http://{address}/hook"), &event("x"), "id", 5);
        let first = answer(&mut listener.accept().unwrap().0, "500 No").unwrap();
        assert!(first.starts_with("POST /hook HTTP/1.1\r\n") && first.ends_with("\"unix_ms\":5}"), "{first}");
        assert_eq!(answer(&mut listener.accept().unwrap().0, "204 Yes").unwrap(), first);
    }

    #[test]
    fn a_server_of_https_is_posted_to_if_it_is_who_it_is_called() {
        let place = tempfile::tempdir().unwrap();
        let text = |name: &str| Some(Text::from(&*place.path().join(name).display().to_string()));
        for name in ["own", "other"] {
            let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
            std::fs::write(place.path().join(name), made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
        }
        let trusting = |name: &str| Tls { authorities: text(name), ..Tls::default() };
        let own = Tls {
            certificate: text("own"),
            key: text("own"),
            client_authentication: ClientAuthentication::No,
            ..Tls::default()
        };
        let contexts = Contexts::load(&own).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("https://{}/hook", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let take = || {
                let (socket, _) = listener.accept()?;
                let mut stream = Connection::encrypted(socket, contexts.accept().unwrap(), STEP_TIMEOUT * 10)?;
                answer(&mut stream, "204 Yes")
            };
            [take(), take()]
        });
        send(&url, "{}", &trusting("own")).unwrap();
        assert!(send(&url, "{}", &trusting("other")).is_err(), "no trusted authority has signed the certificate");
        let [first, second] = server.join().unwrap();
        assert!(first.unwrap().ends_with("\r\n\r\n{}"));
        assert!(second.is_err(), "it received no request");
    }
}
