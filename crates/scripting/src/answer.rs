//! Writes the result of a script as a reply.
//!
//! The first existing field of `err`, `ok`, `double`, `map`, `set`, `big_number` and `verbatim_string` decides the type
//! of a table's reply. Any other table is an array that ends before its first nil. Numbers lose their fraction.
//! Metatables are ignored, so writing a reply runs no code.

use quorate_resp::{Protocol, ReplyWriter};
use quorate_values::DoubleText;

use crate::engine::Outcome;
use crate::lua::{Frame, Kind};

/// Maximum nesting of tables in a reply. Redis' limit is the size of its Lua stack, about 8000.
const MAX_DEPTH: usize = 1000;

/// Pops the top value and writes it as a reply. `script` is the protocol version that the script had selected at its
/// end.
pub(crate) fn write(frame: &mut Frame<'_>, writer: &mut ReplyWriter<'_>, script: Protocol) -> Outcome {
    let answer = Writer { frame, writer, script }.write(0);
    frame.pop(1);
    answer
}

struct Writer<'w, 'f, 'o> {
    frame: &'w mut Frame<'f>,
    writer: &'w mut ReplyWriter<'o>,
    script: Protocol,
}

impl Writer<'_, '_, '_> {
    /// Writes the top value without popping it.
    fn write(&mut self, depth: usize) -> Outcome {
        if self.writer.is_cut() {
            // Tables that share their elements can stand for more values than any loop could visit.
            return Outcome::Value;
        }
        let value = self.frame.top();
        match self.frame.kind(value) {
            Kind::String => self.writer.bulk(self.frame.bytes(value).unwrap_or_default()),
            // An x86 processor converts numbers out of range to the smallest integer.
            Kind::Number => self.writer.int(truncate(self.frame.number(value).unwrap_or_default())),
            Kind::Boolean => match (self.frame.truthy(value), self.script) {
                (truth, Protocol::Resp3) => self.writer.boolean(truth),
                (true, Protocol::Resp2) => self.writer.int(1),
                (false, Protocol::Resp2) => self.writer.null(),
            },
            Kind::Table => {
                let answer = self.write_table(value, depth);
                // Pop the fields that `write_table` has read.
                let extra = self.frame.top() - value;
                self.frame.pop(extra);
                return answer;
            }
            _ => self.writer.null(),
        }
        Outcome::Value
    }

    fn write_table(&mut self, table: i32, depth: usize) -> Outcome {
        if depth >= MAX_DEPTH {
            self.writer.error(b"ERR reached lua stack limit");
            return Outcome::Value;
        }
        if self.push_field(table, c"err", Kind::String) {
            self.writer.error(self.frame.bytes(self.frame.top()).unwrap_or_default());
            self.frame.raw_get_field(table, c"ignore_error_stats_update");
            return Outcome::Error { counted: self.frame.truthy(self.frame.top()) };
        }
        if self.push_field(table, c"ok", Kind::String) {
            let text = one_line(self.frame.bytes(self.frame.top()).unwrap_or_default());
            self.writer.raw(b"+");
            self.writer.raw(&text);
            self.writer.raw(b"\r\n");
        } else if self.push_field(table, c"double", Kind::Number) {
            let number = self.frame.number(self.frame.top()).unwrap_or_default();
            self.writer.double_text(DoubleText::shortest(number).as_bytes());
        } else if self.push_field(table, c"map", Kind::Table) {
            self.write_entries(Entries::Pairs, depth);
        } else if self.push_field(table, c"set", Kind::Table) {
            self.write_entries(Entries::Keys, depth);
        } else if self.push_field(table, c"big_number", Kind::String) {
            let digits = one_line(self.frame.bytes(self.frame.top()).unwrap_or_default());
            self.writer.big_number(&digits);
        } else if !self.write_verbatim(table) {
            self.write_array(table, depth);
        }
        Outcome::Value
    }

    /// Pushes a field of the table if it is of this kind, and returns whether it is.
    #[inline(always)]
    fn push_field(&mut self, table: i32, name: &std::ffi::CStr, kind: Kind) -> bool {
        let is_wanted = self.frame.raw_get_field(table, name) == kind;
        if !is_wanted {
            self.frame.pop(1);
        }
        is_wanted
    }

    /// Writes the keys of the top table, or its keys and values.
    fn write_entries(&mut self, entries: Entries, depth: usize) {
        let table = self.frame.top();
        let mut count = 0;
        let mut cursor = 0;
        while self.frame.step(table, &mut cursor) {
            self.frame.pop(2);
            count += 1;
        }
        match entries {
            Entries::Pairs => self.writer.map(count),
            Entries::Keys => self.writer.set(count),
        }
        let mut cursor = 0;
        while self.frame.step(table, &mut cursor) {
            self.frame.push_copy(table + 1);
            self.write(depth + 1);
            self.frame.pop(1);
            if entries == Entries::Pairs {
                self.write(depth + 1);
            }
            self.frame.pop(2);
        }
    }

    fn write_verbatim(&mut self, table: i32) -> bool {
        if self.frame.raw_get_field(table, c"verbatim_string") != Kind::Table {
            return false;
        }
        let verbatim = self.frame.top();
        let format = self.frame.raw_get_field(verbatim, c"format");
        let text = self.frame.raw_get_field(verbatim, c"string");
        if (format, text) != (Kind::String, Kind::String) {
            return false;
        }
        let mut kind = *b"   ";
        for (place, byte) in kind.iter_mut().zip(self.frame.bytes(verbatim + 1).unwrap_or_default()) {
            *place = *byte;
        }
        self.writer.verbatim(&kind, self.frame.bytes(verbatim + 2).unwrap_or_default());
        true
    }

    fn write_array(&mut self, table: i32, depth: usize) {
        // Lua's length operator may count elements after a nil, so look for the first nil.
        let mut length = 0;
        while self.frame.raw_get_index(table, length + 1) != Kind::Nil {
            self.frame.pop(1);
            length += 1;
        }
        self.frame.pop(1);
        self.writer.array(length as usize);
        for position in 1..=length {
            self.frame.raw_get_index(table, position);
            self.write(depth + 1);
            self.frame.pop(1);
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entries {
    Pairs,
    Keys,
}

/// The integer part of `number`, as an x86 processor converts it.
fn truncate(number: f64) -> i64 {
    const BOUND: f64 = 9_223_372_036_854_775_808.0;
    if (-BOUND..BOUND).contains(&number) { number as i64 } else { i64::MIN }
}

/// Replaces line breaks by blanks. A line break would end the reply and start another one (CVE-2025-67733).
fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|&byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }).collect()
}
