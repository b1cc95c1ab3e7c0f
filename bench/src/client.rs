//! A blocking RESP2 connection for everything but the load of the throughput cases.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

pub(super) struct Client {
    stream: BufReader<TcpStream>,
}

pub(super) fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    request
}

impl Client {
    pub(super) fn connect(port: u16) -> Result<Client> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).context("can't connect")?;
        stream.set_nodelay(true)?;
        // Long enough for a FLUSHALL of all keys, and short enough to notice a hanging server.
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(Client { stream: BufReader::with_capacity(256 << 10, stream) })
    }

    /// Sends a command. Returns its reply as text, which is empty for nil. An error reply is an error.
    pub(super) fn call(&mut self, words: &[&str]) -> Result<String> {
        self.stream.get_mut().write_all(&encode(words))?;
        self.reply().with_context(|| words.join(" "))
    }

    /// Sends encoded requests, and returns all their replies unparsed. An ECHO marks the end.
    pub(super) fn exchange(&mut self, requests: &[u8]) -> Result<Vec<u8>> {
        const END: &[u8] = b"$8\r\nthe-end!\r\n";
        self.stream.get_mut().write_all(&[requests, b"*2\r\n$4\r\nECHO\r\n", END].concat())?;
        let mut replies = Vec::new();
        while !replies.ends_with(END) {
            let len = replies.write(self.stream.fill_buf()?)?;
            ensure!(len > 0, "the server closed the connection");
            self.stream.consume(len);
        }
        replies.truncate(replies.len() - END.len());
        Ok(replies)
    }

    /// One field of `INFO section`; empty if the server does not have it.
    pub(super) fn info(&mut self, section: &str, field: &str) -> Result<String> {
        let text = self.call(&["INFO", section])?;
        let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        Ok(value.unwrap_or_default().trim().to_owned())
    }

    fn reply(&mut self) -> Result<String> {
        let mut line = String::new();
        if self.stream.read_line(&mut line)? == 0 {
            bail!("the server closed the connection");
        }
        let line = line.trim_end();
        match line.split_at_checked(1) {
            Some(("+" | ":", text)) => Ok(text.to_owned()),
            Some(("-", error)) => bail!("{error}"),
            Some(("$", "-1")) => Ok(String::new()),
            Some(("$", len)) => {
                let mut body = vec![0; len.parse::<usize>().with_context(|| line.to_owned())? + 2];
                self.stream.read_exact(&mut body)?;
                body.truncate(body.len() - 2);
                Ok(String::from_utf8_lossy(&body).into_owned())
            }
            _ => bail!("unexpected reply {line:?}"),
        }
    }
}
