//! Runs a deployment that `quorate up` starts, in a directory and on ports of its own. It ends with the test.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;

use crate::{Ran, free_port, quorate};

/// A range of free ports for all servers of `quorate up`. No other test gets them while this value lives.
#[derive(Debug)]
pub struct Ports {
    /// Port of the first server.
    pub base: u16,
    _given: Vec<Vec<UdpSocket>>,
}

impl Ports {
    /// Finds a free range at each of these distances from the base.
    fn find_at(offsets: &[u16]) -> Ports {
        for _ in 0..1000 {
            let base = free_port() / 100 * 100;
            // The test of the tutorials replaces ports such as 7000 in their text, so no port here may contain one. The
            // bus ports, which are 10000 higher, must stay below the ports of outgoing connections.
            let is_apart = !matches!(base / 1000 % 10, 6..=8) && base < 22_000;
            let take = |offset| is_apart.then(|| taken(base + offset)).flatten();
            if let Some(given) = offsets.iter().map(take).collect() {
                return Ports { base, _given: given };
            }
        }
        panic!("found no free range of ports in 1000 tries");
    }
}

/// Reserves the whole range as [`free_port`] does; `None` if a port is taken.
fn taken(base: u16) -> Option<Vec<UdpSocket>> {
    let all = (0..10).flat_map(|n| [base + n, base + 1000 + n, base + 10_000 + n]);
    all.map(|port| {
        let given = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok().then_some(given)
    })
    .collect()
}

#[derive(Debug)]
pub struct Local {
    place: tempfile::TempDir,
    pub ports: Ports,
}

impl Local {
    /// Creates the directory and finds ports, but starts nothing.
    ///
    /// # Panics
    /// If there is no room for the directory, or no range of ports is free.
    pub fn empty() -> Local {
        Local::with(Ports::find_at(&[0]))
    }

    /// Like [`Local::empty`], with ports for a second site and both links.
    pub fn for_two_sites() -> Local {
        Local::with(Ports::find_at(&[0, 100, 400, 500]))
    }

    fn with(ports: Ports) -> Local {
        Local { place: tempfile::tempdir().expect("a temporary directory can be created"), ports }
    }

    /// Starts a deployment with `quorate up` and `words`, and waits until it works.
    #[track_caller]
    pub fn up(words: &str) -> Local {
        let local = Local::empty();
        local.try_up(words).must();
        local
    }

    /// Runs `quorate up` with `words`, on the ports of this value. Directives follow a ` -- `.
    pub fn try_up(&self, words: &str) -> Ran {
        let (options, directives) = words.split_at(words.find(" -- ").unwrap_or(words.len()));
        self.run(&format!("up {options} --port {}{directives}", self.ports.base))
    }

    pub fn place(&self) -> &Path {
        self.place.path()
    }

    /// Runs `quorate` with `words` in the directory.
    pub fn run(&self, words: &str) -> Ran {
        Ran::of(quorate(words).current_dir(self.place()))
    }

    /// Like [`Local::run`], for a command that must succeed. Returns the standard output.
    #[track_caller]
    pub fn must(&self, words: &str) -> String {
        self.run(words).must()
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        let sites = ["quorate-local", "quorate-local/site-2"].map(|site| std::fs::read_dir(self.place().join(site)));
        let homes = sites.into_iter().flatten().flatten().flatten();
        let logs =
            Vec::from_iter(homes.map(|home| (home.file_name(), std::fs::read_to_string(home.path().join("log")))));
        // This fails if nothing runs there.
        self.run("down --delete");
        for (name, log) in logs {
            crate::crash::check_log(&name.to_string_lossy(), &log.unwrap_or_default());
        }
    }
}
