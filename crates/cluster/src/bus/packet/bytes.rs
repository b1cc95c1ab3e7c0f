//! The fields of packets: big-endian numbers, IDs of 40 digits, addresses of 46 bytes, and padded texts.

use std::sync::Arc;

use super::Malformed;
use crate::{NodeId, text};

/// Size of an address in bytes: the longest text of an IPv6 address and a zero byte.
pub(super) const ADDRESS: usize = 46;
/// Size of an ID in bytes.
const NAME: usize = 40;

/// Reads fields in order. No method reads beyond the end.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// Number of unread bytes.
    pub(super) fn left(&self) -> usize {
        self.0.len()
    }

    pub(super) fn take(&mut self, count: usize, what: &'static str) -> Result<&'a [u8], Malformed> {
        self.0.split_off(..count).ok_or(Malformed::Truncated(what))
    }

    pub(super) fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(Malformed::Truncated(what))?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(super) fn u16(&mut self, what: &'static str) -> Result<u16, Malformed> {
        self.array(what).map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        self.array(what).map(u32::from_be_bytes)
    }

    pub(super) fn u64(&mut self, what: &'static str) -> Result<u64, Malformed> {
        self.array(what).map(u64::from_be_bytes)
    }

    pub(super) fn name(&mut self, what: &'static str) -> Result<NodeId, Malformed> {
        let digits: [u8; NAME] = self.array(what)?;
        NodeId::parse(&digits).ok_or(Malformed::Name(what))
    }

    /// An ID; `None` for forty zero bytes.
    pub(super) fn optional_name(&mut self, what: &'static str) -> Result<Option<NodeId>, Malformed> {
        let digits: [u8; NAME] = self.array(what)?;
        if digits == [0; NAME] {
            return Ok(None);
        }
        NodeId::parse(&digits).map(Some).ok_or(Malformed::Name(what))
    }

    /// `None` if the address is empty.
    pub(super) fn address(&mut self, what: &'static str) -> Result<Option<Arc<str>>, Malformed> {
        let field: [u8; ADDRESS] = self.array(what)?;
        let text = until_zero(&field).ok_or(Malformed::Text(what))?;
        if text.is_empty() {
            return Ok(None);
        }
        text::address(text).map(|text| Some(text.into())).ok_or(Malformed::Text(what))
    }

    pub(super) fn finish(&self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed::TooLong(self.0.len())) }
    }
}

/// The bytes before the first zero byte; `None` if there is no zero byte.
pub(super) fn until_zero(bytes: &[u8]) -> Option<&[u8]> {
    bytes.iter().position(|&byte| byte == 0).map(|end| &bytes[..end])
}

/// Writes fields in order.
pub(super) struct Writer<'a>(pub(super) &'a mut Vec<u8>);

impl Writer<'_> {
    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(super) fn u16(&mut self, number: u16) {
        self.bytes(&number.to_be_bytes());
    }

    pub(super) fn u32(&mut self, number: u32) {
        self.bytes(&number.to_be_bytes());
    }

    pub(super) fn u64(&mut self, number: u64) {
        self.bytes(&number.to_be_bytes());
    }

    pub(super) fn optional_name(&mut self, name: Option<NodeId>) {
        self.bytes(&name.map_or([0; NAME], |name| name.digits()));
    }

    /// Truncates an address that is longer than the field.
    pub(super) fn address(&mut self, address: Option<&str>) {
        let text = address.unwrap_or_default().as_bytes();
        let mut field = [0; ADDRESS];
        let length = text.len().min(ADDRESS - 1);
        field[..length].copy_from_slice(&text[..length]);
        self.bytes(&field);
    }
}
