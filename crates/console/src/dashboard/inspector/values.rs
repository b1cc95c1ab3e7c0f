//! The value of a key, one piece at a time. Each piece says where the next one begins.

use quorate_resp::Reply;
use serde_json::{Value, json};

use super::escaped::{element, escape};
use super::{Inquiry, Session, describing};

/// The number of bytes in a piece of a string.
const BYTES: usize = 4096;
/// The most elements in a piece of a collection.
const ELEMENTS: i64 = 100;
/// The most bytes that a server should send for a piece of a collection. Large elements come in smaller numbers.
const BUDGET: i64 = 1 << 20;

/// The part of a value that one answer holds.
struct Piece {
    elements: Vec<Value>,
    /// The beginning of the next piece; `None` after the last one.
    next: Option<String>,
}

pub(super) async fn answer(inquiry: Inquiry<'_>) -> Result<Value, String> {
    let mut node = inquiry.open().await?;
    let key = inquiry.key()?;
    let from = inquiry.text("from").unwrap_or_default();
    let replies = node.ask_all(describing(&key)).await?;
    let [kind, ttl, memory] = &replies[..] else { return Err(format!("{}: invalid answer", node.address)) };
    let kind = escape(kind.bytes());
    let Some(length) = length_command(&kind) else {
        return Err(match kind.as_str() {
            "none" => "this key does not exist any more".to_owned(),
            kind => format!("the page can't show values of the type {kind}; use the command line"),
        });
    };
    let length = node.ask(&[length.as_bytes(), &key]).await?;
    let length = length.integer().unwrap_or(0);
    let memory = memory.integer();
    let count = (BUDGET / (memory.unwrap_or(0) / length.max(1)).max(1)).clamp(1, ELEMENTS);
    let mut value = Source { node, key: &key, from, count };
    let Piece { elements, next } = match kind.as_str() {
        "string" => value.string(length).await?,
        "list" => value.by_index(b"LRANGE", &[], length).await?,
        "zset" => value.by_index(b"ZRANGE", &[b"WITHSCORES"], length).await?,
        "stream" => value.stream().await?,
        "hash" => value.by_cursor(b"HSCAN", 2).await?,
        _ => value.by_cursor(b"SSCAN", 1).await?,
    };
    Ok(json!({
        "type": kind,
        "ttl": ttl.integer().filter(|ttl| *ttl >= 0),
        "bytes": memory,
        "length": length,
        "elements": elements,
        "next": next,
    }))
}

/// The command for the number of elements, or of bytes in a string. None if the type is unknown.
fn length_command(kind: &str) -> Option<&'static str> {
    Some(match kind {
        "string" => "STRLEN",
        "list" => "LLEN",
        "set" => "SCARD",
        "zset" => "ZCARD",
        "hash" => "HLEN",
        "stream" => "XLEN",
        _ => return None,
    })
}

/// A key, and the piece of its value to read.
struct Source<'a> {
    node: Session,
    key: &'a [u8],
    /// The beginning of the piece, as an earlier piece has named it; empty for the first one.
    from: &'a str,
    /// The number of elements to read.
    count: i64,
}

impl Source<'_> {
    /// The beginning of the piece as an index.
    fn position(&self) -> i64 {
        self.from.parse::<u32>().map_or(0, i64::from)
    }

    async fn string(&mut self, length: i64) -> Result<Piece, String> {
        let from = self.position();
        let end = (from + BYTES as i64 - 1).to_string();
        let reply = self.node.ask(&[b"GETRANGE", self.key, from.to_string().as_bytes(), end.as_bytes()]).await?;
        let piece = whole_characters(reply.bytes());
        let next = from + piece.len() as i64;
        let has_more = next < length && !piece.is_empty();
        Ok(Piece { elements: vec![json!(escape(piece))], next: has_more.then(|| next.to_string()) })
    }

    /// Elements that have an order. With options, each element has a second part.
    async fn by_index(&mut self, command: &[u8], options: &[&[u8]], length: i64) -> Result<Piece, String> {
        let from = self.position();
        let next = from + self.count;
        let first = from.to_string();
        let last = (next - 1).to_string();
        let request = [&[command, self.key, first.as_bytes(), last.as_bytes()][..], options].concat();
        let reply = self.node.ask(&request).await?;
        let parts = rows(reply.items(), 1 + options.len());
        let numbered = parts.into_iter().zip(from..).map(|(mut row, index)| {
            row.insert(0, json!(index));
            Value::from(row)
        });
        Ok(Piece { elements: numbered.collect(), next: (next < length).then(|| next.to_string()) })
    }

    /// Elements without an order. Each consists of this number of parts.
    async fn by_cursor(&mut self, command: &[u8], parts: usize) -> Result<Piece, String> {
        let cursor = if self.from.is_empty() { "0" } else { self.from };
        let count = self.count.to_string();
        let reply = self.node.ask(&[command, self.key, cursor.as_bytes(), b"COUNT", count.as_bytes()]).await?;
        let [next, found] = reply.items() else { return Err(format!("{}: invalid answer", self.node.address)) };
        let next = next.text();
        let elements = rows(found.items(), parts).into_iter().map(Value::from).collect();
        Ok(Piece { elements, next: (next != "0").then_some(next) })
    }

    /// The entries of a stream, each with its ID and its fields.
    async fn stream(&mut self) -> Result<Piece, String> {
        // The piece after an entry begins behind its ID.
        let from = if self.from.is_empty() { "-".to_owned() } else { format!("({}", self.from) };
        let count = self.count.to_string();
        let reply = self.node.ask(&[b"XRANGE", self.key, from.as_bytes(), b"+", b"COUNT", count.as_bytes()]).await?;
        let entries = reply.items();
        let mut elements = Vec::with_capacity(entries.len());
        for entry in entries {
            let [id, fields] = entry.items() else { continue };
            let fields: Vec<Value> = fields.items().iter().map(|field| element(field.bytes())).collect();
            elements.push(Value::from([vec![json!(escape(id.bytes()))], fields].concat()));
        }
        let last = entries.last().and_then(|entry| entry.items().first()).map(|id| escape(id.bytes()));
        let is_full = entries.len() as i64 == self.count;
        Ok(Piece { elements, next: if is_full { last } else { None } })
    }
}

/// Groups a flat list into rows with this number of parts.
fn rows(flat: &[Reply], parts: usize) -> Vec<Vec<Value>> {
    flat.chunks_exact(parts).map(|row| row.iter().map(|part| element(part.bytes())).collect()).collect()
}

/// The piece without a character that it cuts. The next piece begins with this character.
fn whole_characters(piece: &[u8]) -> &[u8] {
    match std::str::from_utf8(piece) {
        Err(error) if error.error_len().is_none() && error.valid_up_to() > 0 => &piece[..error.valid_up_to()],
        _ => piece,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_ends_between_two_characters() {
        let text = "aé".as_bytes();
        assert_eq!(whole_characters(&text[..2]), b"a");
        assert_eq!(whole_characters(text), text);
        // Binary data has no characters, and a piece is never empty.
        for binary in [&b"a\xffb"[..], b"\xc3"] {
            assert_eq!(whole_characters(binary), binary);
        }
    }

    #[test]
    fn a_flat_list_becomes_rows() {
        let flat = ["a", "1", "b", "2"].map(|text| Reply::Bulk(text.into()));
        assert_eq!(rows(&flat, 2), [[json!("a"), json!("1")], [json!("b"), json!("2")]]);
    }
}
