//! Keeps a backup and a standby during a day, and compares both with the deployment at its end.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::dataset::key;
use super::day::{Day, Setting};
use super::directives::{LINK, RECORDER};
use super::oracles::{Oracle, Violation};
use super::services::SOURCE;
use super::site::{Done, Site, WAIT_MAX};
use crate::contents::Contents;
use crate::router::Directory;

/// Ports on the clients' host.
const STANDBY: u16 = 7000;
const RESTORED: u16 = 7100;
const SOURCE_LINK: u16 = 7400;
const STANDBY_LINK: u16 = 7401;

/// The choices that a day's text does not name. They follow from the sum of its steps' numbers.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    standby_shards: u16,
    switches: bool,
    restored_shards: u16,
    /// Whether the backup takes new full copies during the day, and deletes old ones.
    rotates: bool,
}

impl Plan {
    /// Each command of a day is about one slot. So several shards can also follow a single server of Redis.
    pub(super) fn of(day: &Day) -> Plan {
        let sum: usize = day.steps.iter().map(|step| usize::from(step.pick)).sum();
        Plan {
            standby_shards: [1, 2][sum % 2],
            switches: sum % 4 < 2,
            restored_shards: [1, 2, 4][sum % 3],
            rotates: sum % 5 == 4,
        }
    }
}

impl Site {
    fn addresses(&self, target: &Directory) -> String {
        Vec::from_iter(target.seeds.iter().map(|seed| self.endpoint_beside(seed.port()))).join(",")
    }

    /// Starts the backup and the standby that the day has, and waits for their first copies.
    pub(super) fn open_offsite(&mut self, plan: Plan) -> Done {
        if self.model.has(Setting::Backup) {
            self.run_backup(plan);
        }
        if self.model.has(Setting::Standby) {
            let standby = self.open_target("standby", STANDBY, plan.standby_shards)?;
            self.run_link("source-link", SOURCE, [SOURCE_LINK, STANDBY_LINK]);
            let servers = format!("{} --standby", self.addresses(&standby));
            self.run_link("standby-link", &servers, [STANDBY_LINK, SOURCE_LINK]);
            self.standby = Some(standby);
            self.await_link(STANDBY_LINK, "standby")?;
        }
        if self.model.has(Setting::Backup) {
            let line = format!("backup list {} --json", self.path("archive"));
            self.await_report(&line, |report| report["ranges"][0].is_object())?;
        }
        Ok(())
    }

    fn run_backup(&mut self, plan: Plan) {
        let archive = self.path("archive");
        let spool = self.path("spool");
        let access = self.access(RECORDER);
        let rotation = if plan.rotates { " --full-every 20s --keep 30s" } else { "" };
        let line = format!("backup run {SOURCE} {archive} --dir {spool} --upload-every 2s{rotation}{access}");
        self.serve("backup", &line);
    }

    fn run_link(&mut self, name: &str, servers: &str, [own, peer]: [u16; 2]) {
        let own = self.beside(own);
        let peer = self.endpoint_beside(peer);
        let access = self.access(LINK);
        let mut line = format!("link serve {servers} --dir {} --listen {own} --peer {peer}{access}", self.path(name));
        if self.model.has_tls() {
            let [certificate, key, authority] = ["link.crt", "link.key", "ca.crt"].map(|name| self.path(name));
            line += &format!(" --link-cert {certificate} --link-key {key} --link-cacert {authority}");
        }
        self.serve(name, &line);
    }

    fn link_line(&self, action: &str, port: u16) -> String {
        let tls = if self.model.has_tls() { format!(" --tls --cacert {}", self.path("ca.crt")) } else { String::new() };
        format!("link {action} {}{tls}", self.endpoint_beside(port))
    }

    /// Repeats a check until it succeeds. Meanwhile the operator does what the link asks for.
    fn persist(&mut self, check: impl Fn(&mut Site) -> Done) -> Done {
        let begun = Instant::now();
        loop {
            match check(self) {
                Err(failure) if failure.oracle != Oracle::Healing => return Err(failure),
                Err(_) if begun.elapsed() < WAIT_MAX => self.obey_link()?,
                done => return done,
            }
            self.sleep(Duration::from_millis(200) + begun.elapsed() / 8)?;
        }
    }

    /// Repeats a tool until it succeeds with the wanted JSON.
    fn await_report(&mut self, line: &str, is_wanted: impl Fn(&Value) -> bool) -> Done {
        self.note(format!("retry {}", self.tool_line(line)));
        self.persist(|site| match site.run_tool(line)? {
            (Some(0), output) if is_wanted(&serde_json::from_str(&output).unwrap_or_default()) => Ok(()),
            (_, output) => {
                Err(format!("waited {} s, but quorate {line} says {}", WAIT_MAX.as_secs(), output.trim()).into())
            }
        })
    }

    fn await_link(&mut self, port: u16, role: &str) -> Done {
        self.await_report(&self.link_line("status --json", port), |report| report["role"] == role)
    }

    /// standby.md: at a break, the standby keeps its keys until its operator decides.
    pub(super) fn obey_link(&mut self) -> Done {
        let status = self.link_line("status --json", STANDBY_LINK);
        if self.standby.is_none() {
            return Ok(());
        }
        let (_, output) = self.run_tool(&status)?;
        if !output.contains("quorate link rejoin follows the source") {
            return Ok(());
        }
        if !self.may_have_shrunk {
            let text = "the link asks for rejoin, although no server has lost data".to_owned();
            return Err(Violation { oracle: Oracle::Standby, text });
        }
        self.has_needed_operator = true;
        let line = self.link_line("rejoin --yes", STANDBY_LINK);
        self.note(self.tool_line(&line));
        // A link may be killed just now. Then it asks again.
        self.run_tool(&line).map(drop)
    }

    /// The deployment, with its primaries as seeds.
    fn source(&self) -> Directory {
        let seeds = self.deployment.primaries().into_iter().map(|host| self.deployment.address(host)).collect();
        Directory { seeds, ..self.deployment.directory.get() }
    }

    /// The seeds must be the primaries.
    fn contents(&self, place: &Directory) -> Result<Contents, String> {
        Contents::read(place.seeds.len(), |seed, lines| self.ask_at(place, seed, lines))
    }

    /// Waits until the copy equals the original. It must refuse writes.
    fn await_equal(&mut self, places: impl Fn(&Site) -> [Directory; 2]) -> Done {
        self.persist(|site| {
            let [original, copy] = places(site);
            Ok(site.contents(&original)?.compare(&site.contents(&copy)?)?)
        })?;
        let [_, copy] = places(self);
        let write = format!("SET {} 1", key(0, "refused"));
        let replies = Vec::from_iter((0..copy.seeds.len()).map(|seed| self.say_at(&copy, seed, &write)));
        let is_refused = replies.iter().any(|reply| reply.as_ref().is_err_and(|error| error.contains("READONLY")));
        if is_refused { Ok(()) } else { Err(format!("a write to the standby gets {replies:?}").into()) }
    }

    /// Compares the standby with the deployment, and perhaps switches to it. The clients must have stopped.
    pub(super) fn judge_standby(&mut self, plan: Plan) -> Done {
        let Some(standby) = self.standby.clone() else { return Ok(()) };
        self.await_services()?;
        self.await_link(STANDBY_LINK, "standby")?;
        self.await_link(SOURCE_LINK, "source")?;
        self.await_equal(|site| [site.source(), standby.clone()])?;
        // standby.md: other servers can't become a standby.
        if !plan.switches || !self.model.has_only_this_build() {
            return Ok(());
        }
        self.may_have_shrunk = false;
        // standby.md: no link carries a new password of the user `default`.
        if self.model.has(Setting::Password) {
            for seed in 0..standby.seeds.len() {
                self.say_at(&standby, seed, &format!("ACL SETUSER default >{}", self.password))?;
            }
        }
        self.tool(&self.link_line("switch --to", STANDBY_LINK))?;
        // The first and the last tag are in the first and the last shard.
        for (seed, tag) in [(0, 0), (standby.seeds.len() - 1, 7)] {
            self.say_at(&standby, seed, &format!("INCR {}", key(tag, "switched")))?;
        }
        self.await_link(SOURCE_LINK, "standby")?;
        self.await_equal(|site| [standby.clone(), site.source()])
    }

    /// Ends the backup, checks it, and restores it. The clients must have stopped.
    pub(super) fn judge_backup(&mut self, plan: Plan) -> Done {
        if !self.model.has(Setting::Backup) {
            return Ok(());
        }
        let original = self.end_backup(plan)?;
        self.tool(&format!("backup check {}", self.path("archive")))?;
        let target = self.open_target("restored", RESTORED, plan.restored_shards)?;
        self.tool(&format!("backup restore {} {}", self.path("archive"), self.addresses(&target)))?;
        original.compare(&self.contents(&target)?)?;
        Ok(self.say_at(&target, 0, &format!("SET {} 1", key(0, "restored"))).map(drop)?)
    }

    /// Returns the contents at the backup's end. They are unknown if a key expires or is evicted just then.
    fn end_backup(&mut self, plan: Plan) -> Done<Contents> {
        let read = |site: &mut Site| site.wait("the deployment returns its data", |site| site.contents(&site.source()));
        for _ in 0..5 {
            let before = read(self)?;
            self.end_service("backup")?;
            if read(self)? == before {
                return Ok(before);
            }
            self.run_backup(plan);
        }
        Err("the data keep changing without clients".to_owned().into())
    }
}
