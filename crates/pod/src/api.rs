//! Sends requests to the API of Kubernetes, with the login of this pod's service account.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quorate_config::{Text, Tls};
use quorate_stdx::file;
use quorate_tls::Web;
use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::Request;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::pod::variable;
use crate::roster::Roster;

const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// The longest time for a request. The hook has deadlines of its own, and must look again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest answer in bytes. A thousand pods take a third of it.
const LONGEST: u64 = 32 << 20;

/// An answer other than success. No status says anything about the pods.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Kubernetes answers with the HTTP status {0}")]
pub(crate) struct Status(u16);

impl Status {
    /// Whether the error means that the account or its rights are gone, as after `helm uninstall`.
    pub(crate) fn is_refusal(error: &anyhow::Error) -> bool {
        matches!(error.downcast_ref(), Some(Status(401 | 403)))
    }
}

pub(crate) struct Api {
    agent: Agent,
    url: String,
    namespace: String,
    token: String,
}

impl Api {
    /// Reads the login. Kubernetes replaces the token regularly, so don't keep the result.
    pub(crate) fn of_this_pod() -> Result<Api> {
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let url = match host.parse::<IpAddr>() {
            Ok(ip) => format!("https://{}", SocketAddr::new(ip, port.parse()?)),
            Err(_) => format!("https://{host}:{port}"),
        };
        let read = |name: &str| -> Result<String> {
            let path = Path::new(ACCOUNT).join(name);
            let text = file::read_text(&path).with_context(|| format!("can't read {}", path.display()))?;
            Ok(String::from_utf8_lossy(&text).trim().to_owned())
        };
        let namespace = read("namespace")?;
        let token = read("token")?;
        let web = Web::load(&Tls { authorities: Some(Text::from(&*format!("{ACCOUNT}/ca.crt"))), ..Tls::default() })?;
        let authorities = web.authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
        let tls = TlsConfig::builder().root_certs(RootCerts::from(authorities));
        Ok(Api::new(url, tls.unversioned_rustls_crypto_provider(web.provider).build(), namespace, token))
    }

    fn new(url: String, tls: TlsConfig, namespace: String, token: String) -> Api {
        let config = Agent::config_builder().tls_config(tls).proxy(None).max_redirects(0);
        let agent = config.http_status_as_error(false).timeout_global(Some(REQUEST_TIMEOUT)).build().into();
        Api { agent, url, namespace, token }
    }

    /// The StatefulSets and pods of a release, and of those that join it.
    pub(crate) fn roster(&self, release: &str) -> Result<Roster> {
        let chosen = format!("labelSelector=app.kubernetes.io/name%3Dquorate,app.kubernetes.io/part-of%3D{release}");
        // In this order, a pod that ends is never seen beside an older number of pods.
        let pods = self.send("GET", "api/v1", &format!("pods?{chosen}"), "")?;
        let sets = self.send("GET", "apis/apps/v1", &format!("statefulsets?{chosen}"), "")?;
        Roster::read(&sets, &pods).context("Kubernetes answers in an unknown form")
    }

    /// The password in a Secret.
    pub(crate) fn password(&self, secret: &str) -> Result<String> {
        let found = self.send("GET", "api/v1", &format!("secrets/{secret}"), "")?;
        let text =
            found["data"]["password"].as_str().with_context(|| format!("the Secret {secret} has no password"))?;
        Ok(String::from_utf8(STANDARD.decode(text)?)?)
    }

    pub(crate) fn scale(&self, set: &str, replicas: u32) -> Result<()> {
        let patch = json!({ "spec": { "replicas": replicas } }).to_string();
        self.send("PATCH", "apis/apps/v1", &format!("statefulsets/{set}/scale"), &patch).map(drop)
    }

    fn send(&self, method: &str, group: &str, path: &str, patch: &str) -> Result<Value> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}/{group}/namespaces/{}/{path}", self.url, self.namespace))
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", "application/merge-patch+json");
        let answer =
            if patch.is_empty() { self.agent.run(request.body(())?) } else { self.agent.run(request.body(patch)?) };
        let answer = answer.context("can't reach Kubernetes")?;
        if !answer.status().is_success() {
            return Err(Status(answer.status().as_u16()).into());
        }
        Ok(serde_json::from_slice(&answer.into_body().with_config().limit(LONGEST).read_to_vec()?)?)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Asks for the roster at a server that gives this answer to each request.
    fn roster(status: u16, body: &'static str) -> Result<Roster> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for mut stream in listener.incoming().take(2).flatten() {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                let length = body.len();
                write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}")
                    .unwrap();
            }
        });
        Api::new(url, TlsConfig::default(), "default".into(), "token".into()).roster("db")
    }

    #[test]
    fn only_a_list_says_that_no_pods_are_wanted() {
        assert!(roster(200, r#"{"items": []}"#).unwrap().sets.is_empty());
        for (status, is_refusal) in [(401, true), (403, true), (404, false), (429, false), (500, false), (503, false)] {
            let error = roster(status, r#"{"items": []}"#).unwrap_err();
            assert_eq!(Status::is_refusal(&error), is_refusal, "{status}: {error}");
        }
        for body in ["{}", "<html>", r#"{"items": [{}]}"#] {
            assert!(roster(200, body).is_err(), "{body}");
        }
    }
}
