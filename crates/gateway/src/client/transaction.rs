//! The commands that a client has queued between MULTI and EXEC.

use smallvec::SmallVec;

/// A transaction between MULTI and EXEC or DISCARD.
pub struct Transaction<C> {
    pub queue: Vec<Queued<C>>,
    /// A command could not be queued, so EXEC will refuse.
    pub is_broken: bool,
    /// Bytes of the queue and of all arguments.
    pub bytes: usize,
}

impl<C> Default for Transaction<C> {
    fn default() -> Self {
        Transaction { queue: Vec::new(), is_broken: false, bytes: 0 }
    }
}

impl<C> Transaction<C> {
    /// Queues a command. `words` begin with its name.
    pub fn push(&mut self, command: C, words: &[&[u8]]) {
        let lengths = words.iter().map(|word| word.len()).collect();
        let queued = Queued { command, text: words.concat().into(), lengths };
        self.bytes += size_of::<Queued<C>>() + queued.text.len() + size_of_val(&*queued.lengths);
        self.queue.push(queued);
    }
}

/// A command that waits for EXEC.
pub struct Queued<C> {
    pub command: C,
    /// All its words, in one allocation.
    text: Box<[u8]>,
    lengths: SmallVec<usize, 4>,
}

impl<C> Queued<C> {
    /// Its arguments, beginning with its name.
    #[inline]
    pub fn words(&self) -> SmallVec<&[u8], 8> {
        let mut words = SmallVec::with_capacity(self.lengths.len());
        let mut rest = &*self.text;
        for &length in &self.lengths {
            let (word, behind) = rest.split_at(length);
            words.push(word);
            rest = behind;
        }
        words
    }
}
