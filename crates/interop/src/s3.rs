//! Runs SeaweedFS as an S3 server on the loopback interface, with one bucket and one pair of keys.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use quorate_archive::Archive;
use serde_json::json;

use crate::{Process, await_that, deadline, free_port, http, peers};

pub const ACCESS_KEY: &str = "AKIAOFTHETEST";
pub const SECRET_KEY: &str = "secret/of+the/test";
const BUCKET: &str = "backups";
/// The servers of SeaweedFS.
const PARTS: [&str; 4] = ["s3", "filer", "master", "volume"];

/// A server that runs until it is dropped.
pub struct S3 {
    program: PathBuf,
    /// All parts that hold objects.
    child: Option<Process>,
    /// It only assigns volumes, and is never killed: after each start it refuses uploads for 15 s.
    master: Option<Process>,
    /// The ports for HTTP and gRPC of each part.
    ports: [[u16; 2]; 4],
    place: tempfile::TempDir,
}

impl S3 {
    /// Returns when the server takes objects, after about 15 s. Without SeaweedFS, prints a line and returns `None`.
    ///
    /// # Panics
    /// If the server does not come up.
    pub fn start() -> Option<S3> {
        let program = peers::conda_program("seaweedfs", "weed")?;
        let place = tempfile::tempdir().expect("a temporary directory can be created");
        // With the action Admin, an upload would create a missing bucket.
        let keys = json!([{ "accessKey": ACCESS_KEY, "secretKey": SECRET_KEY }]);
        let users =
            json!({ "identities": [{ "name": "test", "credentials": keys, "actions": ["Read", "Write", "List"] }] });
        fs::write(place.path().join("s3.json"), users.to_string()).expect("the file can be written");
        let mut s3 = S3 { program, child: None, master: None, ports: PARTS.map(|_| [free_port(), free_port()]), place };
        s3.master = Some(s3.spawn(&["-volume=false", "-master.peers=none"]));
        s3.restart();
        Some(s3)
    }

    /// The variables that lead a client to this server, and to no other, whatever else it inherits.
    pub fn environment(&self) -> Vec<(String, String)> {
        let endpoint = format!("http://127.0.0.1:{}", self.ports[0][0]);
        let variables = [
            ("AWS_ENDPOINT_URL", &*endpoint),
            ("AWS_ENDPOINT_URL_S3", &endpoint),
            ("AWS_REGION", "us-east-1"),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_SESSION_TOKEN", ""),
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }

    pub fn location(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// The objects below a prefix.
    pub fn archive(&self, prefix: &str) -> Archive {
        Archive::open_with(&self.location(prefix), self.environment()).expect("the prefix is valid")
    }

    fn spawn(&self, parts: &[&str]) -> Process {
        let mut command = Command::new(&self.program);
        command.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]).args(parts);
        command.args(["-master.telemetry=false", "-volume.max=1000", "-volume.minFreeSpace=0"]);
        command.args(["-s3.config=s3.json", "-s3.iam=false", "-s3.port.iceberg=0"]);
        command.args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
        for (part, [port, grpc]) in PARTS.iter().zip(self.ports) {
            command.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={grpc}")]);
        }
        command.current_dir(&self.place).env_clear().env("HOME", self.place.path());
        Process::logged(&mut command, self.place.path().join("log"))
    }

    /// Kills the server if it runs, and starts it with the same ports and the acknowledged objects. That takes about 3 s.
    ///
    /// # Panics
    /// If it does not come up.
    pub fn restart(&mut self) {
        self.child = None;
        let [master, grpc] = self.ports[2];
        self.child = Some(self.spawn(&["-s3", "-master=false", &format!("-master.peers=127.0.0.1:{master}.{grpc}")]));
        let [[port, _], [filer, _], ..] = self.ports;
        await_that("SeaweedFS takes objects", || {
            if self.child.as_mut().is_some_and(Process::has_ended) {
                deadline::ended_at_start(port, &self.log().replace("address already", "Address already"));
            }
            http::get(port, "/status").is_some()
                && http::send(filer, &format!("POST /buckets/{BUCKET}/"), "", "").is_ok()
                && self.archive("").put("probe", b"ready").is_ok()
        });
    }

    fn log(&self) -> String {
        fs::read_to_string(self.place.path().join("log")).unwrap_or_default()
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        self.child = None;
        self.master = None;
        // No option moves these sockets into our directory.
        for (_, path) in self.log().lines().filter_map(|line| line.split_once("gRPC also listening on Unix socket ")) {
            let _ = fs::remove_file(path);
        }
    }
}
