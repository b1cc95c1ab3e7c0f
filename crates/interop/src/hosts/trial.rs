//! Founds a trial with `quorate up`, on ports of its own. `quorate chaos` causes its faults, so the test owns no process of it.

use std::fs;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::PathBuf;

use super::{Hosts, Origin};
use crate::{Ran, crash, free_port, quorate};

/// It ends the trial when it is dropped.
pub(crate) struct Trial {
    place: PathBuf,
    first_port: u16,
    /// Keeps other tests off all ports of the trial.
    _reservations: Vec<Vec<UdpSocket>>,
}

impl Trial {
    /// Finds a free range of ports at each of these distances from the first port.
    fn reserve(place: PathBuf, offsets: &[u16]) -> Trial {
        for _ in 0..1000 {
            let first_port = free_port() / 100 * 100;
            // The test of the tutorials replaces ports such as 7000 in their text, so no port here may contain one. The
            // bus ports, which are 10000 higher, must stay below the ports of outgoing connections.
            let is_apart = !matches!(first_port / 1000 % 10, 6..=8) && first_port < 22_000;
            if is_apart && let Some(_reservations) = offsets.iter().map(|it| reserve_range(first_port + it)).collect() {
                return Trial { place, first_port, _reservations };
            }
        }
        panic!("found no free range of ports in 1000 tries");
    }
}

/// Reserves the whole range as [`free_port`] does; `None` if a port is taken.
fn reserve_range(base: u16) -> Option<Vec<UdpSocket>> {
    let all = (0..10).flat_map(|n| [base + n, base + 1000 + n, base + 10_000 + n]);
    all.map(|port| {
        let given = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok().then_some(given)
    })
    .collect()
}

impl Drop for Trial {
    fn drop(&mut self) {
        let sites = ["quorate-local", "quorate-local/site-2"].map(|site| fs::read_dir(self.place.join(site)));
        let homes = sites.into_iter().flatten().flatten().flatten();
        let logs = Vec::from_iter(homes.map(|home| (home.file_name(), fs::read_to_string(home.path().join("log")))));
        // This fails if nothing runs there.
        Ran::of(quorate("down --delete").current_dir(&self.place));
        for (name, log) in logs {
            crash::check_log(&name.to_string_lossy(), &log.unwrap_or_default());
        }
    }
}

impl Hosts {
    /// Reserves the ports for a trial, but starts nothing.
    pub fn for_trial() -> Hosts {
        Hosts::with_ports_at(&[0])
    }

    /// Like [`Hosts::for_trial`], with ports for a second site and both links.
    pub fn for_two_sites() -> Hosts {
        Hosts::with_ports_at(&[0, 100, 400, 500])
    }

    fn with_ports_at(offsets: &[u16]) -> Hosts {
        let hosts = Hosts::of(Vec::new());
        Hosts { origin: Origin::Trial(Trial::reserve(hosts.place().to_owned(), offsets)), ..hosts }
    }

    /// Runs `quorate up` with `words`, which waits until the trial works.
    #[track_caller]
    pub fn up(words: &str) -> Hosts {
        let trial = Hosts::for_trial();
        trial.try_up(words).must();
        trial
    }

    /// Runs `quorate up` with `words`, on the reserved ports. Directives follow a ` -- `.
    pub fn try_up(&self, words: &str) -> Ran {
        let (options, directives) = words.split_at(words.find(" -- ").unwrap_or(words.len()));
        Ran::of(quorate(&format!("up {options} --port {}{directives}", self.first_port())).current_dir(self.place()))
    }

    /// The port of a trial's first server.
    pub fn first_port(&self) -> u16 {
        let Origin::Trial(trial) = &self.origin else { panic!("these hosts are no trial") };
        trial.first_port
    }
}
