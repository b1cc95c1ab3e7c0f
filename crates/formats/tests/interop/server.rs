//! A live redis-server for a test. It runs in a directory of its own, listens on a Unix socket and ends with the test.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use quorate_resp::{Reply, encode_request, parse_reply};
use tempfile::TempDir;

/// A running server and a connection to it.
pub(crate) struct Server {
    process: Child,
    /// Kept open: a server that logs into a closed pipe dies.
    _log: BufReader<ChildStdout>,
    connection: UnixStream,
    directory: TempDir,
}

/// Whether redis-server is installed; if not, the test is skipped.
pub(crate) fn installed() -> Option<()> {
    let found = Command::new("redis-server").arg("--version").stdout(Stdio::null()).status().is_ok();
    if !found {
        quorate_stdx::skip_without("redis-server");
    }
    found.then_some(())
}

impl Server {
    /// Starts an empty server.
    pub(crate) fn start() -> Server {
        Server::start_with(None)
    }

    /// Starts a server that loads `rdb`.
    pub(crate) fn load(rdb: &[u8]) -> Server {
        Server::start_with(Some(rdb))
    }

    fn start_with(rdb: Option<&[u8]>) -> Server {
        let directory = tempfile::tempdir().unwrap();
        if let Some(rdb) = rdb {
            std::fs::write(directory.path().join("dump.rdb"), rdb).unwrap();
        }
        let socket = directory.path().join("socket");
        let mut process = Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--enable-debug-command", "yes", "--unixsocket"])
            .arg(&socket)
            .arg("--dir")
            .arg(directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut log = BufReader::new(process.stdout.take().unwrap());
        let mut said = String::new();
        while !said.contains("ready to accept connections") && !said.contains("Ready to accept connections") {
            assert!(log.read_line(&mut said).unwrap() > 0, "redis-server did not start:\n{said}");
        }
        let connection = UnixStream::connect(&socket).unwrap();
        Server { process, _log: log, connection, directory }
    }

    /// Sends a command and returns the reply, which may be an error.
    pub(crate) fn ask(&mut self, words: &[&[u8]]) -> Reply {
        let (mut request, mut received, mut chunk) = (Vec::new(), Vec::new(), [0; 65536]);
        encode_request(&mut request, words);
        self.connection.write_all(&request).unwrap();
        loop {
            if let Some((reply, _)) = parse_reply(&received).unwrap() {
                return reply;
            }
            let read = self.connection.read(&mut chunk).unwrap();
            assert!(read > 0, "redis-server has closed the connection");
            received.extend_from_slice(&chunk[..read]);
        }
    }

    /// Runs a command that must succeed.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Reply {
        match self.ask(words) {
            Reply::Error(error) => panic!("{}: {}", words[0].escape_ascii(), error.escape_ascii()),
            reply => reply,
        }
    }

    /// As [`Server::call`], for a command given as one line of words.
    pub(crate) fn run(&mut self, line: &str) -> Reply {
        self.call(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
    }

    /// As [`Server::run`], for commands that answer with a string.
    pub(crate) fn bytes(&mut self, line: &str) -> Vec<u8> {
        match self.run(line) {
            Reply::Bulk(bytes) | Reply::Simple(bytes) => bytes,
            reply => panic!("{line}: {reply:?} is no string"),
        }
    }

    /// Saves the dataset and returns the file.
    pub(crate) fn save(&mut self) -> Vec<u8> {
        self.run("SAVE");
        std::fs::read(self.directory.path().join("dump.rdb")).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The output of redis-check-rdb for a file; `Err` if it finds an error.
pub(crate) fn check_rdb(rdb: &[u8]) -> Result<String, String> {
    let directory = tempfile::tempdir().unwrap();
    let file: &Path = &directory.path().join("checked.rdb");
    std::fs::write(file, rdb).unwrap();
    let output = Command::new("redis-check-rdb").arg(file).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() && said.contains("RDB looks OK!") { Ok(said) } else { Err(said) }
}
