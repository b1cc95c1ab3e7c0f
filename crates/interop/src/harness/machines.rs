//! Gives each of [`Hosts`] a machine of its own: a namespace, a clock that can jump, and a disk that can hang, fill up or lose power.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use super::Lan;
use super::disk::Disk;
use super::hardware::Hardware;
use super::journal::quoted;
use crate::hosts::Origin;
use crate::{Hosts, Server};

pub(crate) struct Machines {
    hardware: Vec<Hardware>,
    /// The other hosts keep their data in a directory.
    disks: BTreeMap<usize, Disk>,
    /// The file that programs see as `/etc/hosts`; `None` if the hosts have no names.
    names: Option<PathBuf>,
}

impl Hosts {
    /// Creates a host without a process in each namespace. Host N has the directory `dataN` and the log `hostN.log`.
    pub(super) fn on_machines(lan: Lan, has_names: bool) -> Hosts {
        let mut hosts = Hosts::of(Vec::new());
        lan.journal.abbreviate(hosts.place().display(), "$D");
        for host in 0..lan.names.len() {
            let mut server =
                Server::in_directory(SocketAddr::new(lan.address(host), 0), hosts.path(&format!("data{host}")));
            server.log = hosts.path(&format!("host{host}.log"));
            hosts.push(server);
        }
        let hardware = hosts.iter().map(|_| Hardware::default()).collect();
        let names = has_names.then(|| hosts.path("hosts"));
        hosts.origin = Origin::Machines(Machines { hardware, disks: BTreeMap::new(), names });
        hosts.lan = Some(lan.into());
        hosts
    }

    fn machines(&self) -> &Machines {
        let Origin::Machines(machines) = &self.origin else { panic!("these hosts share one machine") };
        machines
    }

    /// Moves the directory of a host to a disk that survives a power-off, unless it is there already.
    pub(super) fn add_disk(&mut self, host: usize) {
        let Origin::Machines(machines) = &mut self.origin else { panic!("these hosts share one machine") };
        if machines.disks.contains_key(&host) {
            return;
        }
        let disk = Disk::create().unwrap_or_else(|why| panic!("{why}"));
        self.servers[host].directory = disk.path();
        machines.disks.insert(host, disk);
        self.lan().journal.abbreviate(self[host].directory().display(), &format!("$D/data{host}"));
        self.note(format!("disk {host}"));
    }

    /// Prepares a program that can resolve the names of the hosts.
    pub(crate) fn command(&self, program: &OsStr) -> Command {
        let Some(names) = &self.machines().names else { return Command::new(program) };
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#]).arg(names).arg(program);
        command
    }

    /// Starts a host's process with the words of its last start. It does not have to be ready then.
    pub(crate) fn launch(&mut self, host: usize) {
        self.kill(host);
        let words: &[OsString] = &self[host].argv;
        self.note(format!("start {host} {}", quoted(words.iter().map(|word| word.to_string_lossy()))));
        let mut command = self.command(&words[0]);
        command.args(&words[1..]).envs(self.machines().hardware[host].variables());
        self.start_as(host, &mut command);
    }

    /// How a host's process has ended, if it has, and was not killed. It is reported once.
    pub(crate) fn take_exit(&mut self, host: usize) -> Option<ExitStatus> {
        let status = self[host].process.as_mut()?.take_exit()?;
        self[host].kill();
        Some(status)
    }

    /// How often the logs of all hosts have this text.
    pub(crate) fn count_in_logs(&self, text: &str) -> usize {
        self.iter().map(|server| server.log().matches(text).count()).sum()
    }

    /// Kills the process of a host. The next one finds that the machine has booted.
    pub(crate) fn reboot(&mut self, host: usize) {
        self.kill(host);
        self.machines().hardware[host].boot();
    }

    pub(crate) fn set_clock(&self, host: usize, seconds_ahead: i64) {
        self.note(format!("# Left out: the clock of host {host} is {seconds_ahead} s ahead."));
        self.machines().hardware[host].set_clock(seconds_ahead);
    }

    pub(super) fn delay_syncs(&self, host: usize, delay: Duration) {
        self.note(format!("# Left out: each fsync of host {host} takes {delay:?} longer."));
        self.machines().hardware[host].delay(delay);
    }

    /// Like [`Hosts::mend`], for servers that must have met their slow or hung disks. Otherwise nothing was tested.
    pub(crate) fn mend_noticed(&mut self) {
        let unused = self.machines().hardware.iter().position(Hardware::has_unused_delay);
        assert_eq!(unused, None, "this host has not used its slow disk");
        self.mend();
    }

    pub(super) fn set_disk_full(&self, host: usize, is_full: bool) {
        let command = if is_full { "cat /dev/zero >" } else { "rm" };
        self.note(format!("{command} data{host}/filler"));
        self.machines().disks[&host].set_full(is_full);
    }

    /// Removes what a power-off takes from a server's disk. Its process must have ended.
    pub(super) fn lose_power(&self, host: usize) {
        self.note(format!("# Left out: the disk of host {host} loses what was not synced."));
        match self.machines().disks.get(&host) {
            Some(disk) => disk.lose_power(),
            // Without nodes.conf, a node would be a new one, which an operator has to add.
            None => self.remove_files(host, |name| name != "nodes.conf"),
        }
    }

    /// Removes the entries of a server's directory whose names are chosen.
    pub(crate) fn remove_files(&self, host: usize, is_chosen: impl Fn(&str) -> bool) {
        let entries = self[host].directory().read_dir().expect("the host has a directory");
        for entry in entries.flatten().filter(|entry| is_chosen(&entry.file_name().to_string_lossy())) {
            let path = entry.path();
            self.note(format!("rm -rf {}", path.display()));
            let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            removed.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        }
    }
}
