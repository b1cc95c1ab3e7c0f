//! Talks to the API server as an administrator, and keeps a copy of the objects that our controllers read.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::sync::Arc;

use quorate_config::{Text, Tls};
use quorate_tls::Web;
use serde_json::Value;
use ureq::http::{Request, Response};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

use super::{Kubernetes, TICK, key, text};
use crate::{Shared, Traffic, side_by_side};

pub(super) const TOKEN: &str = "token-of-a-test";

pub(super) const PODS: &str = "api/v1/pods";
pub(super) const SERVICES: &str = "api/v1/services";
pub(super) const SECRETS: &str = "api/v1/secrets";
pub(super) const CONFIG_MAPS: &str = "api/v1/configmaps";
pub(super) const CLAIMS: &str = "api/v1/persistentvolumeclaims";
const SLICES: &str = "apis/discovery.k8s.io/v1/endpointslices";

/// The objects of one resource, by namespace and name.
type Objects = BTreeMap<(String, String), Arc<Value>>;

pub(super) struct Api {
    agent: Agent,
    url: String,
    objects: Shared<BTreeMap<&'static str, Objects>>,
}

/// Keeps the copies of all these resources up to date.
pub(super) fn watch_all(kubernetes: &Kubernetes, traffic: &Traffic) {
    side_by_side([PODS, SERVICES, SECRETS, CONFIG_MAPS, CLAIMS, SLICES], |kind| kubernetes.api.watch(kind, traffic));
}

impl Api {
    pub(super) fn new(url: String, authority: &Path) -> Api {
        let settings = Tls { authorities: Some(Text::from(&*authority.to_string_lossy())), ..Tls::default() };
        let web = Web::load(&settings).expect("the certificate is valid");
        let authorities = web.authorities.iter().map(|authority| Certificate::from_der(authority).to_owned());
        let tls = TlsConfig::builder().root_certs(RootCerts::from(authorities));
        let tls = tls.unversioned_rustls_crypto_provider(web.provider).build();
        let config = Agent::config_builder().tls_config(tls).proxy(None).http_status_as_error(false);
        let agent = config.timeout_recv_response(Some(crate::TIMEOUT)).build().into();
        Api { agent, url, objects: Shared::default() }
    }

    /// Sends a request. PATCH merges its body into the object.
    pub(super) fn send(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value, String> {
        match self.request(method, path, body).and_then(crate::http::read) {
            Ok((..300, text)) => Ok(serde_json::from_str(&text).unwrap_or_default()),
            Ok((_, text)) => Err(format!("{method} {path}: {text}")),
            Err(error) => Err(format!("{method} {path}: {error}")),
        }
    }

    fn request(&self, method: &str, path: &str, body: Option<Value>) -> Result<Response<Body>, ureq::Error> {
        let kind = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        let request = request.header("authorization", format!("Bearer {TOKEN}")).header("content-type", kind);
        match body {
            Some(body) => self.agent.run(request.body(body.to_string())?),
            None => self.agent.run(request.body(())?),
        }
    }

    fn watch(&self, resource: &'static str, traffic: &Traffic) {
        let mut version = String::new();
        while traffic.goes_on() {
            let answer = self.request("GET", &format!("/{resource}?watch=1&resourceVersion={version}"), None);
            let lines = answer.into_iter().flat_map(|answer| BufReader::new(answer.into_body().into_reader()).lines());
            for mut event in lines.map_while(|line| serde_json::from_str::<Value>(&line.ok()?).ok()) {
                let object = event["object"].take();
                let mut all = self.objects.lock();
                let objects = all.entry(resource).or_default();
                text(&object["metadata"]["resourceVersion"]).clone_into(&mut version);
                match text(&event["type"]) {
                    "ADDED" | "MODIFIED" => drop(objects.insert(key(&object), Arc::new(object))),
                    "DELETED" => drop(objects.remove(&key(&object))),
                    _ => {}
                }
            }
            std::thread::park_timeout(TICK);
        }
    }

    pub(super) fn all(&self, resource: &str) -> Vec<Arc<Value>> {
        self.objects.lock().get(resource).into_iter().flat_map(Objects::values).cloned().collect()
    }

    pub(super) fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.objects.lock().get(resource)?.get(&(namespace.to_owned(), name.to_owned())).cloned()
    }

    /// The EndpointSlices of a Service.
    pub(super) fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<Value>> {
        let is_its = |slice: &Arc<Value>| {
            slice["metadata"]["namespace"] == namespace
                && slice["metadata"]["labels"]["kubernetes.io/service-name"] == service
        };
        self.all(SLICES).into_iter().filter(is_its).collect()
    }
}
