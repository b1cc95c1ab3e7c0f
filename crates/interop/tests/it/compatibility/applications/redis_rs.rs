//! The code for redis-rs in docs/applications.md, word for word.

use std::path::Path;
use std::time::{Duration, Instant};

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::sentinel::Sentinel;
use redis::{Client, Connection, ConnectionLike, ErrorKind, RedisError, RedisResult};
use redis::{IntoConnectionInfo, RedisConnectionInfo, TlsCertificates};

const CONNECT: Duration = Duration::from_secs(1);
const REPLY: Duration = Duration::from_secs(6);
const TRANSIENT: [&str; 7] =
    ["NOREPLICAS", "UNCOMMITTED", "READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN"];

fn open(client: &Client) -> RedisResult<Connection> {
    let connection = client.get_connection_with_timeout(CONNECT)?;
    connection.set_read_timeout(Some(REPLY))?;
    connection.set_write_timeout(Some(REPLY))?;
    Ok(connection)
}

pub(crate) fn connect_production(host: &str, directory: &Path) -> RedisResult<Connection> {
    let password = std::fs::read_to_string(directory.join("password"))?;
    let login = RedisConnectionInfo::default().set_password(password.trim());
    let server = format!("rediss://{host}:6379").into_connection_info()?.set_redis_settings(login);
    let root_cert = Some(std::fs::read(directory.join("ca.crt"))?);
    open(&Client::build_with_tls(server, TlsCertificates { client_tls: None, root_cert })?)
}

pub(crate) fn connect_primary(url: &str) -> RedisResult<Connection> {
    open(&Client::open(url)?)
}

pub(crate) fn connect_sentinels(urls: &[&str]) -> RedisResult<Connection> {
    open(&Sentinel::build(urls.to_vec())?.master_for("mymaster", None)?)
}

pub(crate) fn connect_cluster(urls: &[&str]) -> RedisResult<ClusterConnection> {
    let builder = ClusterClient::builder(urls.to_vec()).connection_timeout(CONNECT).response_timeout(REPLY);
    builder.retries(2).build()?.get_connection()
}

fn is_transient(error: &RedisError) -> bool {
    match error.kind() {
        ErrorKind::Io | ErrorKind::MasterNameNotFoundBySentinel | ErrorKind::ClusterConnectionNotFound => true,
        _ => error.is_cluster_error() || error.code().is_some_and(|code| TRANSIENT.contains(&code)),
    }
}

/// Keeps the connection in `kept`. After an error it connects again, and so finds the new primary.
pub(crate) fn retry<C, T>(
    kept: &mut Option<C>,
    connect: impl Fn() -> RedisResult<C>,
    request: impl Fn(&mut C) -> RedisResult<T>,
) -> RedisResult<T> {
    let deadline = Instant::now() + Duration::from_secs(60);
    let mut pause = Duration::from_millis(20);
    loop {
        let attempt = kept.take().map_or_else(&connect, Ok).and_then(|mut connection| {
            let reply = request(&mut connection)?;
            *kept = Some(connection);
            Ok(reply)
        });
        match attempt {
            Err(error) if is_transient(&error) && Instant::now() < deadline => std::thread::sleep(pause),
            result => return result,
        }
        pause = Duration::from_millis(500).min(2 * pause);
    }
}

pub(crate) fn count(connection: &mut impl ConnectionLike, once: &str, counter: &str, id: &str) -> RedisResult<u64> {
    redis::cmd("EVAL").arg(once).arg(2).arg(counter).arg(format!("{counter}:{id}")).query(connection)
}
