//! The text in which a backup or a link remembers its servers. It has a line for each field of [`Remembered`].

use quorate_journal::picture::Remembered;
use quorate_stdx::ReplId;
use quorate_topology::Address;

fn line(words: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(words.into_iter().map(|word| word.to_string())).join(" ")
}

/// The text counts only for the same seeds.
pub(super) fn parse(seeds: &[Address], text: &str) -> Remembered<Address> {
    let mut lines = Vec::from_iter(text.lines());
    if lines.first() != Some(&line(seeds).as_str()) {
        lines.clear();
    }
    let words = |line: usize| lines.get(line).copied().unwrap_or_default().split_whitespace();
    Remembered {
        seeds: seeds.to_vec(),
        addresses: words(1).filter_map(Address::parse).collect(),
        member_ids: words(2).map(str::to_owned).collect(),
        chosen_address: words(3).find_map(Address::parse),
        histories: words(4).filter_map(|id| ReplId::parse(id.as_bytes())).collect(),
    }
}

/// Whether a file may be an earlier [`to_text`].
pub(super) fn is_text(text: &str) -> bool {
    let is_ours = |word: &str| Address::parse(word).is_some() || ReplId::parse(word.as_bytes()).is_some();
    text.split_whitespace().all(is_ours)
}

pub(super) fn to_text(remembered: Remembered<Address>) -> String {
    let Remembered { seeds, addresses, member_ids, chosen_address, histories } = remembered;
    [line(seeds), line(addresses), line(member_ids), line(chosen_address), line(histories)].join("\n") + "\n"
}
