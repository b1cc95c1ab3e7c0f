//! Sends SYNCSET LOCATE. It sends no password, because a former address may belong to a stranger today.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_config::{Config, Text};
use quorate_node::presence::{Answer, Question};
use quorate_resp::Reply;
use quorate_stdx::Addr;
use quorate_tls::Contexts;

use crate::control::sync_set::UNKNOWN_HOST;
use crate::os::dial;

#[derive(Clone)]
pub struct Prober {
    pub config: Arc<Config>,
    /// `None` if peers talk without TLS.
    pub tls: Option<Contexts>,
    /// The host is empty and the port is 0 unless they are configured.
    pub announced: Addr,
}

impl Prober {
    /// Whether peers would know this process by `addr`.
    pub(super) fn is_own(&self, addr: &Addr) -> bool {
        let has_port = addr.port == self.announced.port || self.has_port(addr.port);
        has_port && (addr.host.eq_ignore_ascii_case(&self.announced.host) || self.has_host(&addr.host))
    }

    pub(super) fn listens_at(&self, addr: &Addr) -> bool {
        self.has_port(addr.port) && self.has_host(&addr.host)
    }

    fn has_port(&self, port: u16) -> bool {
        port == self.config.network.port || port == self.config.tls.port
    }

    fn has_host(&self, host: &str) -> bool {
        ips_of(host).into_iter().any(|ip| {
            let is_bound = self.config.network.bind.iter().any(|name| covers(name, ip));
            is_bound && UdpSocket::bind((ip, 0)).is_ok()
        })
    }

    /// Asks all addresses at once, and returns after `limit` at the latest.
    pub(super) fn ask_all(
        self: &Arc<Prober>,
        asked: BTreeSet<Addr>,
        question: &Question,
        limit: Duration,
    ) -> Vec<(Addr, Answer)> {
        let deadline = Instant::now() + limit;
        let (sender, news) = mpsc::channel();
        let mut answers = BTreeMap::new();
        for addr in asked {
            answers.insert(addr.clone(), Answer::Absent);
            let prober = Arc::clone(self);
            let sender = sender.clone();
            let question = question.to_text();
            let run = move || {
                let Ok(stream) = dial::connect_despite_hold(&prober.config, &addr.host, addr.port, limit) else {
                    return;
                };
                // The round may be over.
                let _ = sender.send((addr.clone(), Answer::Mute));
                let _ = sender.send((addr, prober.ask(stream, &question, limit)));
            };
            // Without a thread, the address counts as absent in this round.
            let _ = std::thread::Builder::new().name("locate".to_owned()).spawn(run);
        }
        drop(sender);
        while let Ok((addr, answer)) = news.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            answers.insert(addr, answer);
        }
        answers.into_iter().collect()
    }

    fn ask(&self, stream: TcpStream, question: &str, limit: Duration) -> Answer {
        let client = Client::over(stream, self.tls.as_ref().map(Contexts::outgoing), limit);
        let mut answer = match client.and_then(|mut client| client.call(&["SYNCSET", "LOCATE", question])) {
            Ok(Reply::Error(error)) if error.starts_with(b"ERR max number") || error.starts_with(b"BUSY") => {
                Answer::Mute
            }
            Ok(reply) => Answer::parse(&reply.text()).unwrap_or(Answer::STRANGER),
            Err(error) => match error.kind() {
                ErrorKind::TimedOut | ErrorKind::WouldBlock => Answer::Mute,
                ErrorKind::InvalidData => Answer::STRANGER,
                // A proxy accepts connections for a server that is gone, and closes them.
                _ => Answer::Absent,
            },
        };
        if let Answer::Other { record, .. } = &mut answer {
            record.take_if(|record| record.addr.host == UNKNOWN_HOST || self.is_own(&record.addr));
        }
        answer
    }
}

fn ips_of(host: &str) -> Vec<IpAddr> {
    dial::resolve(host, 0).unwrap_or_default().iter().map(|found| found.ip()).collect()
}

/// Whether a word of `bind` includes `ip`.
fn covers(name: &Text, ip: IpAddr) -> bool {
    match name.to_string().trim_start_matches('-') {
        "*" | "0.0.0.0" => ip.is_ipv4(),
        "::*" | "::" => ip.is_ipv6(),
        host => ips_of(host).contains(&ip),
    }
}
