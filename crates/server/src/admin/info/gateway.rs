//! The section Gateway of INFO: the client port. A server without one has no such section.

use quorate_gateway::{Counter, ProxyLogin};
use quorate_keyspace::Tally;

use crate::admin::info::{Lines, Subject};
use crate::control::reach;
use crate::data::clients::proxies::LinkedProxy;
use crate::data::forward::login::has_proxy_password;
use crate::data::stats::GatewayStats;

/// Most characters that INFO shows of a text from a proxy.
const PART_MAX: usize = 128;

pub(super) fn gateway(lines: &mut Lines, subject: &Subject<'_>) {
    let config = &subject.config;
    if !config.plain.is_on() && !subject.server.is_proxy() {
        return;
    }
    let sum = |pick: fn(&GatewayStats) -> &Tally| subject.sum(|stats| pick(&stats.gateway).get());
    lines.section("Gateway");
    lines.field("plain_port", config.plain.port);
    lines.field("plain_tls_port", config.plain.tls_port);
    if config.plain.sentinel_name.is_some() {
        lines.field("plain_sentinel_port", reach::own_offer(subject.server).sentinel_port);
    }
    if let Some(obstacle) = subject.server.service.verdict().obstacle() {
        lines.field("plain_obstacle", obstacle.word());
    }
    if reach::is_on(subject.server) {
        let unreached = reach::unreached_primary(subject.server);
        lines.flag("plain_reaches_primaries", unreached.is_none());
        if let Some(primary) = unreached {
            lines.field("plain_unreached_primary", primary.address.to_string());
        }
    }
    lines.field("plain_clients", sum(|stats| &stats.clients));
    lines.field("plain_waiting_clients", sum(|stats| &stats.waiting));
    lines.field("plain_guests", sum(|stats| &stats.remotes));
    lines.field("plain_links", sum(|stats| &stats.links));
    for &counter in Counter::ALL {
        lines.field(counter.info_field(), subject.sum(|stats| stats.gateway.counter(counter).get()));
    }
    if subject.server.is_proxy() {
        lines.flag("proxy_ready", sum(|stats| &stats.ready_threads) > 0);
        lines.flag("proxy_locked_out", sum(|stats| &stats.locked_out_threads) > 0);
        lines.field("proxy_detours", sum(|stats| &stats.detours));
        lines.field("proxy_refused_links", sum(|stats| &stats.refused_links));
    } else {
        proxies(lines, subject);
    }
}

fn proxies(lines: &mut Lines, subject: &Subject<'_>) {
    let proxies = subject.server.clients.proxies.all();
    lines.field("plain_proxies", proxies.len());
    lines.field("plain_proxy_guests", proxies.iter().map(|proxy| proxy.remote_count).sum::<usize>());
    for (index, LinkedProxy { ip, remote_count, report }) in proxies.iter().enumerate() {
        let mut line = format!("ip={ip},clients={remote_count},login={}", kind_of_login(subject, &report.login));
        if report.number > 0 {
            let [machine, listener, version] =
                [&report.machine, &report.listener, &report.version].map(|text| as_part(text));
            line += &format!(",id={:016x},report={}", report.id, report.number);
            line += &format!(",machine={machine},listener={listener},version={version}");
            line += &format!(",wait_limit_ms={},ready={}", report.wait_limit_millis, u8::from(report.is_ready));
            line += &format!(",detours={},refused_links={}", report.detours, report.refused_links);
            line += &format!(",full={}", u8::from(report.is_full));
        }
        lines.named(format!("plain_proxy{index}"), line);
    }
}

/// Tells whether the next link of a proxy would open, and whether it still would after the end of the old passwords.
fn kind_of_login(subject: &Subject<'_>, login: &ProxyLogin) -> &'static str {
    if has_proxy_password(&subject.config, login) {
        return "own";
    }
    let published = subject.server.published();
    let Some(user) = published.users.get(&login.user) else { return "ended" };
    let valid = Vec::from_iter(login.passwords.iter().filter(|password| user.lets_in(password)));
    if valid.is_empty() {
        "ended"
    } else if login.user == quorate_acl::DEFAULT && !valid.iter().any(|password| user.has_newest_password(password)) {
        "old"
    } else {
        "current"
    }
}

/// Makes the text of a proxy fit for one part of a field.
fn as_part(text: &str) -> String {
    let fits = |c: char| c.is_ascii_graphic() && c != ',' && c != '=';
    text.chars().take(PART_MAX).map(|c| if fits(c) { c } else { '?' }).collect()
}
