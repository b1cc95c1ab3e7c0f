//! The copies of receipts that a log keeps beside its backlog. They never leave the process.
//!
//! A copy has the offset behind its receipt (8 bytes), the length of its text (2 bytes), and that text.

use quorate_stdx::Offset;

use crate::wire::receipt::{PING_HEAD, PREFIX, Receipt, STORED_RECEIPT_MAX_BYTES, without_replies};

/// Appends a copy to `out` if `bytes` begin with a receipt. They begin at `start` in the log. A long receipt loses its replies.
pub fn copy_receipt(bytes: &[u8], start: Offset, out: &mut Vec<u8>) {
    let Some((text, request_len)) = first_ping(bytes) else { return };
    if !text.starts_with(PREFIX) {
        return;
    }
    let end = start.advance(request_len);
    if text.len() <= STORED_RECEIPT_MAX_BYTES {
        push_copy(text, end, out);
    } else if let Some(head) = without_replies(text) {
        push_copy(&head, end, out);
    }
}

#[inline]
fn push_copy(text: &[u8], end: Offset, out: &mut Vec<u8>) {
    out.extend_from_slice(&end.0.to_le_bytes());
    out.extend_from_slice(&(text.len() as u16).to_le_bytes());
    out.extend_from_slice(text);
}

/// The argument and the length of the first request, if that is a PING.
#[inline]
fn first_ping(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let mut rest = bytes.strip_prefix(PING_HEAD)?.strip_prefix(b"$")?;
    let mut len: usize = 0;
    while let [digit @ b'0'..=b'9', behind @ ..] = rest {
        len = len.checked_mul(10)?.checked_add(usize::from(digit - b'0'))?;
        rest = behind;
    }
    let (text, behind) = rest.strip_prefix(b"\r\n")?.split_at_checked(len)?;
    let behind = behind.strip_prefix(b"\r\n")?;
    Some((text, bytes.len() - behind.len()))
}

/// Takes the first copy, and returns the offset behind its receipt. The receipt is `None` if it is malformed, as in a backlog.
pub(crate) fn take_copy<'c>(copies: &mut &'c [u8]) -> Option<(Offset, Option<Receipt<'c>>)> {
    let (end, rest) = copies.split_first_chunk()?;
    let (len, rest) = rest.split_first_chunk()?;
    let (text, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*len)))?;
    *copies = rest;
    Some((Offset(u64::from_le_bytes(*end)), Receipt::parse(text)))
}
