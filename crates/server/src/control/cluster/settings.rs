//! Translates the configuration for the cluster machine.

use quorate_cluster::{Announce, BalanceSettings, ClientAddress, Config as Settings, Measure, VotePolicy};
use quorate_config::{BalanceBy, Config, Text, Vote};

/// Distance of the bus port from the client port, unless `cluster-port` is set.
pub(super) const BUS_OFFSET: u16 = 10000;

pub(super) fn of(config: &Config) -> Settings {
    let cluster = &config.cluster;
    let text = |text: &Option<Text>| text.as_ref().map(Text::to_string);
    let announced = |announced: u16, own: u16| if announced == 0 { own } else { announced };
    let plain = announced(cluster.announce_port, config.network.port);
    let tls = announced(cluster.announce_tls_port, config.tls.port);
    Settings {
        node_timeout: cluster.node_timeout,
        validity_factor: cluster.replica_validity_factor,
        migration_barrier: cluster.migration_barrier,
        replica_migration: cluster.replica_migration,
        full_coverage: cluster.full_coverage,
        no_failover: cluster.no_failover,
        unreplicated_max: config.replication.unreplicated_max,
        replica_ping_period: config.replication.ping_period,
        follows_otherwise: config.tls.replication != config.tls.cluster,
        encrypted: config.tls.cluster,
        has_secret: cluster.secret.is_some(),
        seeds: cluster.join.len(),
        founds_with_all: config.has_profile(),
        shards: cluster.shards.into(),
        replicas: cluster.replicas.into(),
        is_durable: config.replication.sync,
        requires_second_copy: config.replication.sync && config.replication.requires_second_copy,
        accepts_loss: config.replication.sync && config.replication.accepts_loss,
        crash_evidence: cluster.crash_evidence || config.replication.sync,
        quick_failover: cluster.quick_failover,
        vote_policy: match cluster.vote {
            Vote::Primary => VotePolicy::Primary,
            Vote::Always => VotePolicy::Always,
            Vote::Witness => VotePolicy::Witness,
        },
        balance: (cluster.balance && cluster.vote != Vote::Witness).then(|| balance(config)),
        planted: None,
        announce: Announce {
            ip: text(&cluster.announce_ip).map(Into::into),
            port: if config.tls.cluster { tls } else { plain },
            second_port: if config.tls.cluster { plain } else { tls },
            bus_port: announced(cluster.announce_bus_port, bus_port(config)),
            client: ClientAddress {
                ipv4: cluster.client_ipv4,
                ipv6: cluster.client_ipv6,
                port: cluster.client_port,
                tls_port: cluster.client_tls_port,
            },
            hostname: text(&cluster.announce_hostname).unwrap_or_default(),
            human_name: text(&cluster.announce_name).unwrap_or_default(),
            zone: config.general.availability_zone.to_string(),
            machine: config.general.machine_name.to_string(),
        },
    }
}

fn balance(config: &Config) -> BalanceSettings {
    let measure = match config.cluster.balance_by {
        BalanceBy::Slots => Measure::Slots,
        BalanceBy::Keys => Measure::Keys,
        BalanceBy::Load => Measure::Load,
        BalanceBy::Traffic => Measure::Traffic,
    };
    let joins = !config.cluster.join.is_empty();
    let replicas = joins.then(|| config.cluster.replicas.into());
    let fewest_shards = (joins && config.cluster.vote == Vote::Always).then(|| config.cluster.shards.into());
    BalanceSettings {
        measure,
        zone: config.general.availability_zone.to_string().into(),
        replicas,
        fewest_shards,
        is_durable: config.replication.sync,
    }
}

pub(super) fn bus_port(config: &Config) -> u16 {
    match config.cluster.port {
        0 => client_port(config).saturating_add(BUS_OFFSET),
        port => port,
    }
}

/// The main port for clients: the TLS port with `tls-cluster`, otherwise the plain one.
pub(super) fn client_port(config: &Config) -> u16 {
    if config.tls.cluster { config.tls.port } else { config.network.port }
}
