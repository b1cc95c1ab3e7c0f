//! Tells the hosts of a proxy, and its other threads, about the state of its links.

use std::sync::atomic::Ordering;

use quorate_gateway::{Message, PING_STREAM, ProxyReport};

use crate::data::forward::links::Links;
use crate::data::proxy::Proxy;

impl Links {
    /// Runs after each sweep of a proxy.
    pub(super) fn report(&mut self, proxy: &Proxy, is_full: bool) {
        let gateway = &mut self.gateway;
        if gateway.has_any_serving_primary() {
            *proxy.hosts.lock() = gateway.hosts();
            proxy.has_reached_store.store(true, Ordering::Release);
        }
        let report = ProxyReport {
            number: self.own_report.number,
            is_ready: gateway.has_only_serving_primaries(),
            detours: gateway.gauges().detours as u64,
            refused_links: gateway.gauges().refused_links as u64,
            is_full,
            ..proxy.report.lock().clone()
        };
        if report != self.own_report {
            self.own_report = ProxyReport { number: report.number + 1, ..report };
        }
        for (dialed, link) in self.dialed.iter_mut().zip(gateway.outgoing_mut()) {
            let is_due = dialed.transport.link.is_some() && dialed.report_number != self.own_report.number;
            if is_due && link.is_open() {
                dialed.report_number = self.own_report.number;
                link.outbox_mut()
                    .send(PING_STREAM, |out| Message::Report(Box::new(self.own_report.clone())).encode(out));
            }
        }
    }
}
