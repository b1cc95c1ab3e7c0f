//! Starts a deployment, restarts it, and changes its configuration, as the manual says.

use quorate_client::Reply;

use super::day::{Action, Setting, Step, Target};
use super::directives::{SENTINEL_PASSWORD, offsite_users, persistence};
use super::site::{Done, Site};
use crate::harness::Topology;
use crate::harness::deployment::{Program, Role};
use crate::harness::journal::quoted;
use crate::hosts::Shards;
use crate::router::{Discovery, words};
use crate::sentinels::NAME;

impl Site {
    /// Configures and starts all processes.
    pub(super) fn open(&mut self) -> Done {
        let (sentinels, others) = self.sentinels_and_others();
        for host in others.iter().chain(&sentinels) {
            self.configure(*host, 0);
        }
        // durable.md: the first primary starts before its replicas.
        // production.md: new hosts with a profile admit nobody before all of them run.
        let first_count = if self.model.topology.forms_itself() { others.len() } else { 1 };
        self.start(&others[..first_count])?;
        self.start(&others[first_count..])?;
        self.form_cluster()?;
        if !sentinels.is_empty() {
            self.await_links()?;
            self.start(&sentinels)?;
        }
        self.settle().map(drop)
    }

    pub(super) fn sentinels_and_others(&self) -> (Vec<usize>, Vec<usize>) {
        self.deployment.nodes.keys().partition(|host| self.deployment.role(**host) == Role::Sentinel)
    }

    /// Forms a cluster of empty nodes, unless they do that by themselves.
    pub(super) fn form_cluster(&mut self) -> Done {
        if self.model.topology != Topology::Cluster {
            return Ok(());
        }
        self.tool(&format!("cluster create {} --replicas 1", self.deployment.endpoints(&self.deployment.servers())))
    }

    /// Waits until each server leads or has its link.
    pub(super) fn await_links(&mut self) -> Done {
        self.note("sleep 2");
        self.wait("the replicas have their links", |site| site.deployment.check_links().map(drop))
    }

    /// maintenance.md: lets a replica take over from `host`, and stores the new roles where nobody else does.
    pub(super) fn hand_over(&mut self, host: usize) -> Done {
        self.tool(&format!("handover {}", self.deployment.endpoint(host)))?;
        if self.model.topology.discovery() == Discovery::Configured {
            self.outlast_interruption()?;
            let primary = self.wait("another server leads", |site| {
                let others = site.deployment.primaries().into_iter().find(|other| *other != host);
                others.ok_or_else(|| "none does".to_owned())
            });
            // An accident can undo the handover. Then the deployment has to heal with any primary.
            match primary {
                Err(_) if self.has_accident => return Ok(()),
                primary => self.deployment.tell_clients(primary?),
            }
            self.order_each(&self.deployment.servers(), "CONFIG REWRITE")?;
        }
        Ok(())
    }

    pub(super) fn handover(&mut self, step: Step) -> Done {
        let host = self.primary(step)?;
        self.hand_over(host)?;
        match self.heal()?.contains_key(&host) && !self.has_accident {
            true => Err(format!("host {host} leads again after its handover").into()),
            false => Ok(()),
        }
    }

    /// maintenance.md: stops a process. SIGTERM is enough for a durable primary, in Quorate's cluster or under its Sentinels.
    pub(super) fn take_down(&mut self, host: usize) -> Done {
        let is_durable = self.deployment.info(host, "INFO replication").get("sync_repl_shard").is_some();
        let hands_over_itself =
            is_durable && self.model.has_our_failover() && self.is_quorate(host) && !self.is_upgrading(host);
        if !hands_over_itself && self.deployment.role(host) == Role::Server && self.deployment.leads(host) {
            self.hand_over(host)?;
        }
        self.stop(&[host])
    }

    /// upgrade.md: a primary of the last release hands over by the new tool.
    fn is_upgrading(&self, host: usize) -> bool {
        self.is_released(host) && self.builds.release.as_ref() != Some(&self.builds.server)
    }

    /// Restarts a process. `change` edits its files while it is stopped.
    pub(super) fn restart(&mut self, host: usize, change: &dyn Fn(&mut Site, usize) -> Done) -> Done {
        self.take_down(host)?;
        change(self, host)?;
        self.start(&[host])
    }

    /// Restarts these processes in turn, the primaries last, and waits for the deployment in between.
    pub(super) fn roll(&mut self, mut hosts: Vec<usize>, change: &dyn Fn(&mut Site, usize) -> Done) -> Done {
        while !hosts.is_empty() {
            let primaries = self.deployment.primaries();
            let host = hosts.remove(hosts.iter().position(|host| !primaries.contains(host)).unwrap_or(0));
            self.restart(host, change)?;
            self.help_released_primaries()?;
            // durable.md: while only some servers have the directive, the deployment is not as it should be.
            match self.deployment.layout.is_durable == self.model.has(Setting::Durable) {
                true => self.settle()?,
                false => self.heal_without_sync_set()?,
            };
        }
        Ok(())
    }

    /// upgrade.md: a primary of the last release admits a distant replica to its sync set only in a pause of the writes.
    fn help_released_primaries(&mut self) -> Done {
        let is_distant = self.model.has(Setting::Durable) && self.model.has(Setting::Delay);
        if !is_distant || !self.deployment.servers().into_iter().any(|host| self.is_upgrading(host)) {
            return Ok(());
        }
        self.await_links()?;
        let mut primaries = self.deployment.primaries();
        primaries.retain(|host| self.is_upgrading(*host));
        self.order_each(&primaries, "CLIENT PAUSE 300 WRITE")
    }

    fn heal_without_sync_set(&mut self) -> Done<Shards> {
        self.note("sleep 3");
        let was_durable = std::mem::take(&mut self.deployment.layout.is_durable);
        let healed = self.heal();
        self.deployment.layout.is_durable = was_durable;
        healed
    }

    pub(super) fn upgrade(&mut self) -> Done {
        let new = Program::Quorate(self.builds.server.clone());
        self.model.apply(Step { action: Action::Upgrade, pick: 0, accident: None });
        let keeps = |role: Role| self.model.topology == Topology::RedisSentinel && role == Role::Sentinel;
        // maintenance.md: the Sentinels come first.
        let (sentinels, others) = self.sentinels_and_others();
        let hosts = sentinels.into_iter().chain(others).filter(|host| !keeps(self.deployment.role(*host))).collect();
        self.roll(hosts, &|site, host| {
            let was_foreign = !site.is_quorate(host);
            if let Some((_, program)) = site.deployment.nodes.get_mut(&host) {
                *program = new.clone();
            }
            if was_foreign {
                // The file of a former Redis or Valkey server gets the directives that only Quorate has.
                site.configure(host, site.deployment.primaries().first().copied().unwrap_or(host));
            } else if site.deployment.role(host) == Role::Server {
                if site.model.needs_login_at_sentinels() {
                    site.edit(host, "sentinel-login-pass", SENTINEL_PASSWORD)?;
                }
                for (user, rights) in offsite_users(&site.model, true) {
                    site.edit(host, &format!("user {user}"), &format!("on >{} {rights}", site.password))?;
                }
            }
            Ok(())
        })
    }

    /// Stops all processes at once, as the end of a compose file or a planned cut of power does. Meanwhile the server `victim`
    /// loses its data, or the hosts get new addresses.
    pub(super) fn restart_all(&mut self, step: Step, victim: Option<usize>) -> Done {
        self.stop(&self.deployment.all())?;
        if step.action == Action::NewAddresses {
            self.renumber(&self.deployment.all())?;
        } else if let Some(host) = victim {
            self.lose_data(host);
        }
        self.start(&step.rotate(self.deployment.all()))
    }

    /// persistence.md: changes the directives while the servers run, or in their files with a restart of each.
    pub(super) fn change_persistence(&mut self, step: Step) -> Done {
        self.model.apply(step);
        let directives = persistence(self.model.persistence());
        let servers = self.deployment.servers();
        if !step.is_quick() {
            return self.roll(servers, &|site, host| {
                for (name, value) in &directives {
                    site.edit(host, name, value)?;
                }
                Ok(())
            });
        }
        for host in servers {
            for (name, value) in directives {
                self.deployment.order_words(host, &["CONFIG", "SET", name, value.trim_matches('"')])?;
            }
            self.order(host, "CONFIG REWRITE")?;
            self.await_persistence(host)?;
        }
        Ok(())
    }

    /// Waits until a server has finished its snapshot, and the rewrite of its append-only file.
    pub(super) fn await_persistence(&mut self, host: usize) -> Done {
        self.await_none_of(host, &["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"])
    }

    /// Waits until these fields of INFO persistence are 0.
    pub(super) fn await_none_of(&mut self, host: usize, fields: &[&str]) -> Done {
        self.note("sleep 1");
        self.wait("a server has written its files", |site| {
            let info = site.deployment.info(host, "INFO persistence");
            let busy = fields.iter().find(|field| info.number(field) != Some(0));
            busy.map_or(Ok(()), |field| Err(format!("host {host} still has {field}")))
        })
    }

    /// users.md: both passwords are valid until everyone uses the new one.
    pub(super) fn change_password(&mut self) -> Done {
        let new = format!("{}-again", self.password);
        if self.model.topology.has_profile() {
            // passwords.md: the requests of `quorate password`. No file is edited, so each later start relies on the shared settings.
            self.order_all(&format!("ACL SETUSER default resetpass >{} >{new}", self.password))?;
            self.move_clients_to(&new)?;
            return self.order_all(&format!("CONFIG SET requirepass {new}"));
        }
        let (sentinels, servers) = self.sentinels_and_others();
        self.order_each(&servers, &format!("ACL SETUSER default >{new}"))?;
        self.order_each(&servers, &format!("CONFIG SET masterauth {new}"))?;
        self.order_each(&sentinels, &format!("SENTINEL SET {NAME} auth-pass {new}"))?;
        self.move_clients_to(&new)?;
        for host in servers {
            self.order(host, &format!("CONFIG SET requirepass {new}"))?;
            self.order(host, "CONFIG REWRITE")?;
        }
        Ok(())
    }

    fn move_clients_to(&mut self, password: &str) -> Done {
        self.password = password.to_owned();
        self.tell_login();
        self.await_clients()
    }

    /// Sends a request to a client port.
    fn order_all(&self, line: &str) -> Done {
        let host = self.deployment.servers()[0];
        self.note(format!("cli {host} -p {} {}", self.deployment.plain_address(host).port(), quoted(words(line))));
        match self.connect_plain(host)?.call(&words(line)) {
            Ok(Reply::Simple(_)) => Ok(()),
            other => Err(format!("the client port of host {host} answers {line} with {other:?}").into()),
        }
    }

    /// tls.md: replaces the files, and sets the directives again.
    pub(super) fn change_certificate(&mut self) -> Done {
        self.issue_certificate()?;
        self.reload_certificate()
    }

    pub(super) fn reload_certificate(&mut self) -> Done {
        let line = format!("CONFIG SET tls-cert-file {} tls-key-file {}", self.path("node.crt"), self.path("node.key"));
        let (_, others) = self.sentinels_and_others();
        self.order_each(&others, &line)
    }

    /// durable.md: restarts the replicas, hands over, and restarts the old primary.
    pub(super) fn switch_durable(&mut self, step: Step) -> Done {
        self.model.apply(step);
        let is_on = self.model.has(Setting::Durable);
        let value = if is_on { "yes" } else { "no" };
        // durable.md: all files get the line first. The CONFIG REWRITE of an earlier release undoes that.
        let keeps_edits = self.model.has_only_this_build();
        for host in self.deployment.servers() {
            self.edit(host, "sync-replication", value)?;
        }
        let edit =
            |site: &mut Site, host| if keeps_edits { Ok(()) } else { site.edit(host, "sync-replication", value) };
        let primaries = self.deployment.primaries();
        self.roll(self.deployment.replicas(), &edit)?;
        for host in primaries {
            self.hand_over(host)?;
            self.roll(vec![host], &edit)?;
        }
        self.deployment.layout.is_durable = is_on;
        Ok(())
    }

    /// Gives one primary a larger share of the slots, or all the same.
    pub(super) fn rebalance(&mut self, step: Step) -> Done {
        let weight = if step.target() == Target::Other { 1 } else { 2 };
        // An accident may replace the primary that the command names.
        self.repeat_after_accident(|site| {
            let host = site.primary(step)?;
            let entry = site.entry(host);
            let id = site.id(host)?;
            site.tool(&format!("cluster rebalance {entry} --weight {id}={weight}"))
        })
    }

    /// The node ID of a server in a cluster.
    pub(super) fn id(&mut self, host: usize) -> Done<String> {
        let id = self.wait("a node tells its ID", |site| site.deployment.say(host, "CLUSTER MYID"))?;
        self.note(format!("ID{host}=$(cli {host} cluster myid)"));
        self.deployment.lan().journal.abbreviate(&id, &format!("$ID{host}"));
        Ok(id)
    }
}
