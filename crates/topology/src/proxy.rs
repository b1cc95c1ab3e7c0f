//! The proxies of a deployment, as its hosts report them, and their problems.

use std::collections::BTreeMap;

use crate::facts::LONGEST_LIST;
use crate::health::HealthVerdict::{self, Degraded, Down, Healthy};
use crate::info::{Info, part};
use crate::node::Topology;

/// The only release whose proxies don't describe themselves.
const SILENT_VERSION: &str = "0.4.0";
const NEW_PASSWORD: &str = "Copy the directory application to its machine again, or restart it with the new password";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxy {
    /// `None` for a proxy of 0.4.0.
    id: Option<String>,
    /// A later report of the proxy has a greater one.
    report_number: u64,
    /// The address from which it connects.
    pub ip: String,
    /// The name of its machine, or else `ip`.
    pub machine: String,
    /// The address or the path at which it accepts clients.
    pub listener: Option<String>,
    pub version: String,
    /// Those that have used the host which has most.
    pub clients: u64,
    pub is_ready: bool,
    pub is_full: bool,
    detours: u64,
    refused_links: u64,
    login: Login,
}

/// The state of the password with which a proxy would open its next link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Login {
    Lasting,
    /// It works until the old passwords end.
    Old,
    Ended,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyProblem {
    /// `Healthy` for a warning.
    pub verdict: HealthVerdict,
    /// It lacks its subject.
    pub text: String,
}

impl Proxy {
    /// The proxies that have a link to the host with this INFO.
    pub fn list(info: &Info) -> Vec<Proxy> {
        info.numbered("plain_proxy").filter_map(|(_, line)| Proxy::read(line)).take(LONGEST_LIST).collect()
    }

    fn read(line: &str) -> Option<Proxy> {
        let text = |name| part(line, name).filter(|text| !text.is_empty()).map(str::to_owned);
        let number = |name| part(line, name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let ip = text("ip")?;
        Some(Proxy {
            id: text("id"),
            report_number: number("report"),
            machine: text("machine").unwrap_or_else(|| ip.clone()),
            ip,
            listener: text("listener"),
            version: text("version").unwrap_or_else(|| SILENT_VERSION.to_owned()),
            clients: number("clients"),
            is_ready: part(line, "ready") != Some("0"),
            is_full: number("full") == 1,
            detours: number("detours"),
            refused_links: number("refused_links"),
            login: match part(line, "login") {
                Some("old") => Login::Old,
                Some("ended") => Login::Ended,
                _ => Login::Lasting,
            },
        })
    }

    /// Joins the lists of several hosts. Proxies of 0.4.0 differ only in their address, and in their place among those with it.
    pub fn merge<'p>(lists: impl Iterator<Item = &'p Vec<Proxy>>) -> Vec<Proxy> {
        let mut merged: BTreeMap<(&str, usize), Proxy> = BTreeMap::new();
        for list in lists {
            for (index, proxy) in list.iter().enumerate() {
                let key = match &proxy.id {
                    Some(id) => (id.as_str(), 0),
                    None => {
                        let twins = list[..index].iter().filter(|other| other.id.is_none() && other.ip == proxy.ip);
                        (proxy.ip.as_str(), twins.count())
                    }
                };
                let known = merged.entry(key).or_insert_with(|| proxy.clone());
                let clients = known.clients.max(proxy.clients);
                if proxy.report_number > known.report_number {
                    known.clone_from(proxy);
                }
                known.clients = clients;
            }
        }
        let mut proxies = Vec::from_iter(merged.into_values());
        proxies.sort_by_cached_key(Proxy::name);
        proxies
    }

    pub fn name(&self) -> String {
        match &self.listener {
            Some(listener) => format!("{listener} on {}", self.machine),
            None => self.machine.clone(),
        }
    }

    /// Whether it can't open a link once the old passwords have ended.
    pub fn needs_new_password(&self) -> bool {
        self.login != Login::Lasting
    }

    /// The worst problem of the proxy with this INFO. `None` for a server, too.
    pub(crate) fn problem_of_itself(info: &Info) -> Option<ProxyProblem> {
        let is_ready = info.get("proxy_ready")? == "1";
        let [detours, refused_links] = ["proxy_detours", "proxy_refused_links"].map(|field| info.number(field));
        let problem = problem_of_links(is_ready, refused_links, detours)?;
        // Its own clients have no other way to the store.
        Some(if is_ready { problem } else { ProxyProblem { verdict: Down, ..problem } })
    }

    /// The worst one.
    pub fn problem(&self) -> Option<ProxyProblem> {
        if self.is_full {
            let text = "refuses further clients. Raise its --max-clients, or close connections".to_owned();
            return Some(ProxyProblem { verdict: Degraded, text });
        }
        let of_links = problem_of_links(self.is_ready, self.refused_links, self.detours);
        let (verdict, text) = match self.login {
            // It may have read a new password from its directory since.
            Login::Ended if self.id.is_none() => {
                (Healthy, "has logged in with a password that has ended. Restart it with the new one".to_owned())
            }
            Login::Ended => {
                (Degraded, format!("has no valid password, so it can't reach a host that restarts. {NEW_PASSWORD}"))
            }
            Login::Old if of_links.as_ref().is_none_or(|problem| problem.verdict == Healthy) => {
                (Healthy, format!("logs in with an old password. {NEW_PASSWORD}"))
            }
            Login::Old | Login::Lasting => return of_links,
        };
        Some(ProxyProblem { verdict, text })
    }
}

fn problem_of_links(is_ready: bool, refused_links: u64, detours: u64) -> Option<ProxyProblem> {
    let (verdict, text) = if !is_ready {
        (Degraded, "doesn't reach all primaries, or one doesn't serve. See its log")
    } else if refused_links > 0 {
        (Degraded, "is refused by a host. See its log")
    } else if detours > 0 {
        (Healthy, "reaches a primary only through another host. Check its network")
    } else {
        return None;
    };
    Some(ProxyProblem { verdict, text: text.to_owned() })
}

impl Topology {
    /// Each proxy that has a link to a host, by its newest report.
    pub fn proxies(&self) -> Vec<Proxy> {
        Proxy::merge(self.live().map(|(_, facts)| &facts.proxies))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_proxy_is_listed_once_with_its_newest_report() {
        let first = "plain_proxy0:ip=a,clients=3,login=own,id=1,report=1,machine=web,listener=l,version=9,ready=1\r\n\
                     plain_proxy1:ip=b,clients=1,login=old\r\nplain_proxy2:ip=b,clients=0,login=current\r\n";
        let second = "plain_proxy0:ip=b,clients=0,login=old\r\n\
                      plain_proxy1:ip=a,clients=0,login=own,id=1,report=2,machine=web,listener=l,version=9,ready=0\r\n";
        let lists = [first, second].map(|text| Proxy::list(&Info::of(text)));
        let describe = |proxy: &Proxy| {
            let verdict = proxy.problem().map(|problem| problem.verdict);
            format!("{} {} {} {verdict:?}", proxy.name(), proxy.version, proxy.clients)
        };
        let described = Vec::from_iter(Proxy::merge(lists.iter()).iter().map(describe));
        assert_eq!(described, ["b 0.4.0 1 Some(Healthy)", "b 0.4.0 0 None", "l on web 9 3 Some(Degraded)"]);
    }
}
