//! Authenticates the packets of the cluster bus with `cluster-secret`, and checks the MACs of others. A MAC is the beginning
//! of the HMAC-SHA256 of a packet.

use std::ops::Range;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::hmac::{Context, HMAC_SHA256, Key, Tag};
use quorate_cluster::packet::{Proof, mac_range};
use quorate_config::{Config, Secret};

/// The keys made from the words of `cluster-secret`.
pub(super) struct Authenticator(Vec<Key>);

impl Authenticator {
    pub(super) fn of(config: &Config) -> Authenticator {
        let secret = config.cluster.secret.as_ref().map_or(&b""[..], Secret::reveal);
        let words = secret.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        Authenticator(words.map(|word| Key::new(HMAC_SHA256, word)).collect())
    }

    /// Writes the MAC into an encoded packet, if there is a secret.
    pub(super) fn put(&self, packet: &mut [u8]) {
        let (Some(key), Some(place)) = (self.0.first(), mac_range(packet)) else { return };
        let tag = tag(key, packet, &place);
        let length = place.len();
        packet[place].copy_from_slice(&tag.as_ref()[..length]);
    }

    pub(super) fn check(&self, packet: &[u8]) -> Proof {
        let Some(place) = mac_range(packet).filter(|_| !self.0.is_empty()) else { return Proof::None };
        let mac = &packet[place.clone()];
        if mac.iter().all(|byte| *byte == 0) {
            return Proof::None;
        }
        let fits = |key: &Key| {
            let tag = tag(key, packet, &place);
            verify_slices_are_equal(&tag.as_ref()[..mac.len()], mac).is_ok()
        };
        if self.0.iter().any(fits) { Proof::Valid } else { Proof::Invalid }
    }
}

/// The HMAC of a packet with zeros in place of the MAC.
fn tag(key: &Key, packet: &[u8], place: &Range<usize>) -> Tag {
    let mut context = Context::with_key(key);
    context.update(&packet[..place.start]);
    context.update(&vec![0; place.len()]);
    context.update(&packet[place.end..]);
    context.sign()
}

#[cfg(test)]
mod tests {
    use quorate_cluster::packet::HEADER;
    use quorate_config::{Mode, Source, load};

    use super::*;

    fn authenticator(secret: &str) -> Authenticator {
        let text = format!("cluster-secret \"{secret}\"\n");
        Authenticator::of(&load(Mode::Server, &[Source::Text(text.into())]).unwrap().config)
    }

    /// A packet without a MAC, of a node with an identity.
    fn packet() -> Vec<u8> {
        let mut packet = vec![0; HEADER];
        packet[2216] = 1;
        packet
    }

    #[test]
    fn a_mac_is_valid_for_the_same_secret_and_the_same_packet_only() {
        let mut signed = packet();
        authenticator("one").put(&mut signed);
        assert_eq!(authenticator("one").check(&signed), Proof::Valid);
        assert_eq!(authenticator("two").check(&signed), Proof::Invalid);
        assert_eq!(authenticator("").check(&signed), Proof::None);
        assert_eq!(authenticator("one").check(&packet()), Proof::None);
        for at in [0, 2217, 2234, 2245, 2246, HEADER - 1] {
            let mut changed = signed.clone();
            changed[at] ^= 1;
            assert_eq!(authenticator("one").check(&changed), Proof::Invalid, "byte {at}");
        }
    }

    #[test]
    fn a_new_secret_can_reach_the_nodes_one_by_one() {
        let mut signed = packet();
        authenticator("old new").put(&mut signed);
        assert_eq!(authenticator("old").check(&signed), Proof::Valid);
        authenticator(" new  old ").put(&mut signed);
        assert_eq!(authenticator("old new").check(&signed), Proof::Valid);
        assert_eq!(authenticator("old").check(&signed), Proof::Invalid);
    }

    #[test]
    fn a_packet_without_an_identity_stays_as_it_is() {
        let mut foreign = vec![0; HEADER];
        authenticator("one").put(&mut foreign);
        assert_eq!(foreign, vec![0; HEADER]);
        assert_eq!(authenticator("one").check(&foreign), Proof::None);
    }
}
