//! Finds the atomic instructions among those that callgrind has counted, by function.
//!
//! An atomic read-modify-write needs its cache line for itself. If another core has the line, the instruction waits for it. So the
//! number of these instructions on the path of a request tells how well the server can scale, even on a machine with two cores.
//! Ordinary loads and stores of atomic variables are not counted.
//!
//! callgrind writes how often each address was executed (`--dump-instr=yes`). The program file tells which instruction is there.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// Makes callgrind write addresses, each in full and with the whole name of its function.
pub(super) const OPTIONS: [&str; 4] =
    ["--dump-instr=yes", "--dump-line=no", "--compress-strings=no", "--compress-pos=no"];

/// Executions of atomic instructions in `program`, by function. `dump` is the output of callgrind for one thread.
pub(super) fn by_function(dump: &str, program: &Path) -> Result<BTreeMap<String, u64>> {
    let code = Code::read(program)?;
    let path = program.to_str().context("the program's path is not UTF-8")?;
    Ok(executions(dump, |object, address| object == path && code.at(address).is_some_and(is_atomic)))
}

/// Adds up the executions of the chosen addresses, by function. `is_chosen` gets the path of an object file and an address in it.
pub(super) fn executions(dump: &str, is_chosen: impl Fn(&str, u64) -> bool) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    let mut object = "";
    let mut function = "";
    let mut lines = dump.lines();
    while let Some(line) = lines.next() {
        if let Some(path) = line.strip_prefix("ob=") {
            object = path;
        } else if let Some(name) = line.strip_prefix("fn=") {
            function = name;
        } else if line.starts_with("calls=") {
            // The next line has the cost of the called function.
            lines.next();
        } else if let Some((address, count)) = line.strip_prefix("0x").and_then(|rest| rest.split_once(' '))
            && let (Ok(address), Ok(count)) = (u64::from_str_radix(address, 16), count.trim().parse::<u64>())
            && is_chosen(object, address)
        {
            *counts.entry(function.to_owned()).or_default() += count;
        }
    }
    counts
}

/// Whether the x86-64 instruction at the start of `code` is an atomic read-modify-write.
fn is_atomic(code: &[u8]) -> bool {
    const LOCK: u8 = 0xf0;
    let is_prefix = |byte: &&u8| matches!(**byte, 0x26 | 0x2e | 0x36 | 0x3e | 0x64..=0x67 | LOCK | 0xf2 | 0xf3);
    let (prefixes, rest) = code.split_at(code.iter().take_while(is_prefix).count());
    let rest = match rest {
        [0x40..=0x4f, rest @ ..] => rest,
        _ => rest,
    };
    // An exchange with memory is atomic without the prefix. The two highest bits are set if both operands are registers.
    prefixes.contains(&LOCK) || matches!(rest, [0x86 | 0x87, operands, ..] if operands >> 6 != 3)
}

/// The segments of a program file (ELF, 64 bits, little-endian).
struct Code {
    bytes: Vec<u8>,
    segments: Vec<Segment>,
}

struct Segment {
    /// The address of the first byte, as in the file's symbol table.
    address: u64,
    /// Place in the file.
    offset: u64,
    len: u64,
}

impl Code {
    fn read(program: &Path) -> Result<Code> {
        let bytes = fs::read(program).with_context(|| format!("can't read {}", program.display()))?;
        let segments = segments(&bytes).with_context(|| format!("{} is no program for x86-64", program.display()))?;
        Ok(Code { bytes, segments })
    }

    /// The bytes from this address on; `None` if the file has none.
    fn at(&self, address: u64) -> Option<&[u8]> {
        let is_inside = |segment: &&Segment| address.checked_sub(segment.address).is_some_and(|at| at < segment.len);
        let segment = self.segments.iter().find(is_inside)?;
        let start = usize::try_from(segment.offset + (address - segment.address)).ok()?;
        self.bytes.get(start..)
    }
}

/// The segments that are loaded into memory; `None` if the file has another format.
fn segments(file: &[u8]) -> Option<Vec<Segment>> {
    const X86_64: u64 = 62;
    const LOADED: u64 = 1;
    if !file.starts_with(b"\x7fELF\x02\x01") || number(file, 18, 2)? != X86_64 {
        return None;
    }
    let table = number(file, 32, 8)?;
    let size = number(file, 54, 2)?;
    let count = number(file, 56, 2)?;
    let mut found = Vec::new();
    for index in 0..count {
        let header = file.get(usize::try_from(table.checked_add(index * size)?).ok()?..)?;
        if number(header, 0, 4)? == LOADED {
            let [offset, address, len] = [number(header, 8, 8)?, number(header, 16, 8)?, number(header, 32, 8)?];
            found.push(Segment { address, offset, len });
        }
    }
    Some(found)
}

/// The number of `len` bytes at `at`.
fn number(bytes: &[u8], at: usize, len: usize) -> Option<u64> {
    Some(bytes.get(at..at + len)?.iter().rev().fold(0, |number, &byte| number << 8 | u64::from(byte)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn atomic_instructions_are_recognized() {
        for (code, atomic) in [
            // lock cmpxchg %cl,(%rdi); lock incq (%rax); xchg %al,(%rdi); xchg %r8,(%r9)
            (&[0xf0, 0x0f, 0xb0, 0x0f][..], true),
            (&[0xf0, 0x48, 0xff, 0x00], true),
            (&[0x86, 0x07], true),
            (&[0x4d, 0x87, 0x01], true),
            // xchg %ax,%ax; xchg %rbx,%rcx; mov %al,(%rdi); mov $0xf0,%al
            (&[0x66, 0x90], false),
            (&[0x48, 0x87, 0xd9], false),
            (&[0x88, 0x07], false),
            (&[0xb0, 0xf0], false),
            (&[], false),
        ] {
            assert_eq!(is_atomic(code), atomic, "{code:x?}");
        }
    }

    #[test]
    fn executions_are_counted_where_they_happen() {
        let dump = "events: Ir\n\nob=/bin/server\nfl=a.rs\nfn=lock\n0x10 5\n0x14 7\ncfn=park\ncalls=2 0x90 \n0x14 900\n\
            fn=unlock\n0x10 3\nob=/lib/libc.so\nfn=lock\n0x10 1000\n\ntotals: 1015\n";
        let counts = executions(dump, |object, address| object == "/bin/server" && [0x10, 0x90].contains(&address));
        assert_eq!(counts, BTreeMap::from([("lock".to_owned(), 5), ("unlock".to_owned(), 3)]));
    }

    #[test]
    fn the_code_at_an_address_is_found_in_the_file() {
        // A header, and one segment with 4 bytes of code.
        let mut file = vec![0; 64 + 56];
        file[..6].copy_from_slice(b"\x7fELF\x02\x01");
        for (at, value) in [(18, 62), (32, 64), (54, 56), (56, 1), (64, 1), (64 + 8, 120), (64 + 32, 4)] {
            file[at] = value;
        }
        file[64 + 16..64 + 18].copy_from_slice(&[0x00, 0x10]);
        file.extend([1, 2, 3, 4]);
        let code = Code { segments: segments(&file).unwrap(), bytes: file };
        assert_eq!(code.at(0x1002), Some(&[3, 4][..]));
        assert_eq!((code.at(0x1004), code.at(0xfff)), (None, None));
        assert!(segments(b"#!/bin/sh\n").is_none());
    }
}
