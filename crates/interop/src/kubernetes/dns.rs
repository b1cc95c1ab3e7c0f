//! Answers DNS queries for Services and their pods (RFC 1035). Like CoreDNS, it repeats each answer for a while, also that a name
//! does not exist.

use std::collections::HashMap;
use std::net::{IpAddr, UdpSocket};
use std::time::Instant;

use super::api::SERVICES;
use super::{Kubernetes, TICK, list, text};
use crate::Traffic;

pub(super) const DOMAIN: &str = "svc.cluster.local";
/// Size of the header of a message, in bytes.
const HEADER: usize = 12;

pub(super) fn serve(kubernetes: &Kubernetes, traffic: &Traffic) {
    let socket = UdpSocket::bind((kubernetes.network.node(), 53)).expect("the node is new");
    socket.set_read_timeout(Some(TICK)).expect("the time is not zero");
    let mut cache = HashMap::<String, (Instant, Vec<IpAddr>)>::new();
    let mut query = [0; 512];
    while traffic.goes_on() {
        let Ok((length, from)) = socket.recv_from(&mut query) else { continue };
        let cached = |name: &str| {
            cache.retain(|_, (since, _)| since.elapsed() < kubernetes.plan.dns_cache);
            let (_, found) =
                cache.entry(name.to_owned()).or_insert_with(|| (Instant::now(), addresses(kubernetes, name)));
            found.clone()
        };
        if let Some(answer) = answer(&query[..length], cached) {
            // The client asks again if it gets no answer.
            let _ = socket.send_to(&answer, from);
        }
    }
}

fn addresses(kubernetes: &Kubernetes, name: &str) -> Vec<IpAddr> {
    let labels: Vec<&str> = name.strip_suffix(DOMAIN).unwrap_or_default().split('.').collect();
    let (pod, service, namespace) = match labels[..] {
        [service, namespace, ""] => (None, service, namespace),
        [pod, service, namespace, ""] => (Some(pod), service, namespace),
        _ => return Vec::new(),
    };
    let Some(found) = kubernetes.api.get(SERVICES, namespace, service) else { return Vec::new() };
    if pod.is_none()
        && let Ok(ip) = text(&found["spec"]["clusterIP"]).parse()
    {
        return vec![ip];
    }
    let slices = kubernetes.api.slices(namespace, service);
    let ready =
        slices.iter().flat_map(|slice| list(&slice["endpoints"])).filter(|one| one["conditions"]["ready"] == true);
    let named = ready.filter(|one| pod.is_none_or(|pod| one["hostname"] == pod));
    named.filter_map(|one| text(&one["addresses"][0]).parse().ok()).collect()
}

/// The answer to a query with one question. `None` if the query is malformed.
fn answer(query: &[u8], addresses: impl FnOnce(&str) -> Vec<IpAddr>) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut end = HEADER;
    while let Some(&length) = query.get(end)
        && length > 0
    {
        labels.push(String::from_utf8_lossy(query.get(end + 1..=end + usize::from(length))?).to_lowercase());
        end += 1 + usize::from(length);
    }
    let question = query.get(HEADER..end + 5)?;
    let kind = *query.get(end + 2)?;
    let known = addresses(&labels.join("."));
    // A name without addresses of the wanted type exists nevertheless.
    let status = if known.is_empty() { 3 } else { 0 };
    let record = |address: IpAddr| match (address, kind) {
        (IpAddr::V4(address), 1) => Some(address.octets().to_vec()),
        (IpAddr::V6(address), 28) => Some(address.octets().to_vec()),
        _ => None,
    };
    let records: Vec<Vec<u8>> = known.into_iter().filter_map(record).collect();
    let mut answer = query[..2].to_vec();
    answer.extend([0x81, 0x80 | status, 0, 1, 0, u8::try_from(records.len()).ok()?, 0, 0, 0, 0]);
    answer.extend(question);
    for record in records {
        // The name of the question, the type, the class IN, valid for 1 s, and the length.
        answer.extend([0xC0, HEADER as u8, 0, kind, 0, 1, 0, 0, 0, 1, 0, record.len() as u8]);
        answer.extend(record);
    }
    Some(answer)
}
