//! The zipmap, into which Redis before 2.6 packed small hashes. It is only read here, as the ziplist is.
//!
//! ```text
//! u8 pairs (254 or more: count them) | pairs... | ff
//! pair: length | field | length | u8 unused | value | unused bytes
//! length: one byte below 254, or fe and u32 little-endian, which then is at least 254
//! ```

use crate::rdb::{Malformed, require};
use crate::ziplist::Input;

const END: u8 = 0xff;
const LONG: u8 = 0xfe;

/// Passes the fields and values of `zipmap` to `each`, alternating. They are known to be complete only if no error follows.
pub(crate) fn read<'a>(
    zipmap: &'a [u8],
    mut each: impl FnMut(&'a [u8]) -> Result<(), Malformed>,
) -> Result<(), Malformed> {
    let [promised, rest @ ..] = zipmap else { return Err(Malformed("a zipmap")) };
    let mut input = Input { rest, cut_off: Malformed("a pair that ends before its zipmap") };
    let mut seen = 0;
    while input.rest.first() != Some(&END) {
        let len = length(&mut input)?;
        let field = input.bytes(len)?;
        let len = length(&mut input)?;
        let unused = input.byte()?;
        let value = input.bytes(len)?;
        input.bytes(usize::from(unused))?;
        each(field)?;
        each(value)?;
        seen += 1;
    }
    require(input.rest.len() == 1, "a zipmap that ends with its end mark")?;
    require(*promised >= LONG || usize::from(*promised) == seen, "a zipmap with the announced number of pairs")
}

fn length(input: &mut Input<'_>) -> Result<usize, Malformed> {
    match input.byte()? {
        END => Err(Malformed("a length in a zipmap")),
        LONG => match u32::from_le_bytes(input.array()?) {
            short if short < u32::from(LONG) => Err(Malformed("a zipmap's short length in its short form")),
            len => Ok(len as usize),
        },
        short => Ok(usize::from(short)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn push_length(out: &mut Vec<u8>, len: usize) {
        if len < usize::from(LONG) {
            out.push(len as u8);
        } else {
            out.push(LONG);
            out.extend_from_slice(&(len as u32).to_le_bytes());
        }
    }

    /// A zipmap of `pairs`, each value followed by `unused` spare bytes.
    fn zipmap(pairs: &[[Vec<u8>; 2]], unused: u8) -> Vec<u8> {
        let mut out = vec![pairs.len().min(usize::from(LONG)) as u8];
        for [field, value] in pairs {
            push_length(&mut out, field.len());
            out.extend_from_slice(field);
            push_length(&mut out, value.len());
            out.push(unused);
            out.extend_from_slice(value);
            out.resize(out.len() + usize::from(unused), b'?');
        }
        out.push(END);
        out
    }

    fn read(bytes: &[u8]) -> Result<Vec<&[u8]>, Malformed> {
        let mut all = Vec::new();
        super::read(bytes, |text| {
            all.push(text);
            Ok(())
        })?;
        Ok(all)
    }

    #[test]
    fn a_known_zipmap_is_read() {
        let bytes = b"\x02\x03foo\x03\x00bar\x05hello\x05\x02world--\xff";
        assert_eq!(read(bytes).unwrap(), [&b"foo"[..], b"bar", b"hello", b"world"]);
        assert_eq!(read(b"\x00\xff"), Ok(Vec::new()));
    }

    #[test]
    fn whatever_contradicts_itself_is_refused() {
        assert_eq!(read(b"").unwrap_err().0, "a zipmap");
        assert_eq!(read(b"\x00").unwrap_err().0, "a pair that ends before its zipmap");
        assert_eq!(read(b"\x01\xff").unwrap_err().0, "a zipmap with the announced number of pairs");
        assert_eq!(read(b"\x00\xff\xff").unwrap_err().0, "a zipmap that ends with its end mark");
        assert_eq!(read(b"\x01\x01a\x01\x02b.\xff").unwrap_err().0, "a pair that ends before its zipmap");
        assert_eq!(read(b"\x01\x01a\xff").unwrap_err().0, "a length in a zipmap");
        let padded = read(b"\x01\xfe\x01\0\0\0a\x01\0b\xff").unwrap_err().0;
        assert_eq!(padded, "a zipmap's short length in its short form");
    }

    proptest! {
        #[test]
        fn what_was_packed_is_read_back(
            pairs in prop::collection::vec(prop::array::uniform2(prop::collection::vec(any::<u8>(), 0..300)), 0..20),
            unused in 0u8..5,
        ) {
            let packed = zipmap(&pairs, unused);
            prop_assert_eq!(read(&packed).unwrap(), pairs.concat());
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            let _ = read(&bytes);
        }
    }
}
