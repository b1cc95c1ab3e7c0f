//! A file that survives the end of its process, and a power failure only after a sync.

#[derive(Debug, Clone, Default)]
pub struct Disk<T> {
    durable: T,
    cached: Option<T>,
}

impl<T> Disk<T> {
    pub fn read(&self) -> &T {
        self.cached.as_ref().unwrap_or(&self.durable)
    }

    pub fn write(&mut self, content: T) {
        self.cached = Some(content);
    }

    pub fn sync(&mut self) {
        if let Some(content) = self.cached.take() {
            self.durable = content;
        }
    }

    pub fn lose_power(&mut self) {
        self.cached = None;
    }
}
