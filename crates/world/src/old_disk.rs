//! A disk that goes back in time while its host is down. The record of intact files stays, so the server can't notice it alone.

use crate::folder::{Folder, Image};
use crate::world::World;

impl World {
    /// Rolls the whole folder back to `earlier`, or cuts the log at that moment or at one of its last entries.
    pub(crate) fn age_disk(&mut self, host: usize, earlier: Folder) {
        let kind = self.draw(3);
        self.narrate(|| format!("host {host} {}", ["is rolled back", "gets its old log", "has its log cut"][kind]));
        match kind {
            0 => {
                *self.folder(host) = earlier;
                self.folder(host).unwritten.clear();
            }
            1 => self.folder(host).data = earlier.data,
            _ => {
                let count = 1 + self.draw(20);
                let image = self.folder(host).data.read().clone();
                self.folder(host).save(image.map(|image| cut(image, count)));
            }
        }
    }
}

/// Without at most `count` entries of the last history.
fn cut(mut image: Image, count: usize) -> Image {
    let (Some((history, _)), Some(lineage)) = (image.position, &image.lineage) else { return image };
    let earlier_branches = lineage.branch_ends().filter(|(id, _)| *id != history);
    let start = earlier_branches.last().map(|(_, end)| end).unwrap_or_default();
    for _ in 0..count {
        let Some(undo) = image.increment.pop_if(|undo| undo.from >= start) else { break };
        image.position = Some((history, undo.from));
        image.digest = undo.digest;
        if let Some(key) = undo.key {
            image.keys.set(key, false);
            image.writes.set(key, false);
        }
    }
    image
}
