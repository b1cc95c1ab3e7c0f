//! The disk of a server's host, which can lose power: an ext4 file system in a file.
//!
//! A power-off keeps what the server has fsynced, and anything else that the kernel happened to write before.

use std::fs::File;
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::ioctl::{Setter, ioctl, opcode};

use super::journal::run;
use super::lan::is_stale;
use crate::deadline::comes_true;

/// In bytes. The file takes only the space that is used.
const SIZE: u64 = 512 << 20;
/// Ends all input and output of a file system at once, and writes nothing more (`EXT4_IOC_SHUTDOWN`).
const SHUT_DOWN: rustix::ioctl::Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: neither data nor the journal are written first.
const WITHOUT_FLUSH: u32 = 2;
/// The beginning of the directories' names. The ID of the process follows.
const PREFIX: &str = "quorate-disk-";

pub struct Disk {
    directory: tempfile::TempDir,
}

impl Disk {
    /// Creates an empty disk.
    ///
    /// # Errors
    /// The reason if this machine has no `mkfs.ext4`, or does not let this process mount a file.
    pub fn create() -> Result<Disk, String> {
        remove_stale_disks();
        let named = tempfile::Builder::new().prefix(&format!("{PREFIX}{}-", std::process::id())).tempdir();
        let disk = Disk { directory: named.map_err(|error| error.to_string())? };
        let made = File::create(disk.image()).and_then(|image| image.set_len(SIZE));
        made.and_then(|()| std::fs::create_dir(disk.path())).map_err(|error| error.to_string())?;
        run(&["mkfs.ext4", "-q", "-F", &disk.image()], "")?;
        disk.mount()?;
        Ok(disk)
    }

    fn image(&self) -> String {
        format!("{}/image", self.directory.path().display())
    }

    /// The directory for the server's data.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    fn mount(&self) -> Result<(), String> {
        run(&["mount", "-t", "ext4", "-o", "loop", &self.image(), &self.path().to_string_lossy()], "")
    }

    /// Takes all free space, or gives it back.
    pub fn set_full(&self, is_full: bool) {
        let path = self.path().join("filler");
        if !is_full {
            return std::fs::remove_file(path).expect("the disk is full");
        }
        let file = File::create(path).expect("the disk has room for an empty file");
        let mut length = 0;
        for piece in [1 << 24, 1 << 17, 1 << 10] {
            while length < SIZE && fallocate(&file, FallocateFlags::empty(), length, piece).is_ok() {
                length += piece;
            }
        }
    }

    /// Switches the power off and on again. No process may use the disk.
    pub fn lose_power(&self) {
        let root = File::open(self.path()).expect("the disk is mounted");
        // SAFETY: the kernel reads a `u32` for this opcode, and writes nothing to this process's memory.
        unsafe { ioctl(&root, Setter::<SHUT_DOWN, u32>::new(WITHOUT_FLUSH)) }.expect("ext4 can be shut down");
        drop(root);
        unmount(&self.path()).expect("no process uses the disk");
        // The mount namespace of another test may still have the dead file system. The same file would lead to it again.
        let copy = self.image() + "-copy";
        run(&["cp", "--sparse=always", &self.image(), &copy], "").expect("there is room for a copy");
        std::fs::rename(copy, self.image()).expect("the copy exists");
        self.mount().expect("the disk was mounted before");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if let Err(why) = unmount(&self.path()) {
            eprintln!("{why}");
        }
    }
}

/// Waits while the disk is busy. A process that another thread is starting holds this one's descriptors for a moment.
fn unmount(path: &Path) -> Result<(), String> {
    let mut done = Ok(());
    comes_true(|| {
        done = run(&["umount", &path.to_string_lossy()], "");
        !done.as_ref().is_err_and(|why| why.contains("busy"))
    });
    done
}

/// Removes the disks of processes that were killed.
fn remove_stale_disks() {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
        if let Some(directory) = Path::new(path).parent()
            && directory.file_name().is_some_and(|name| is_stale(&name.to_string_lossy(), PREFIX))
            && run(&["umount", path], "").is_ok()
        {
            // Another process may be removing it, too.
            let _ = std::fs::remove_dir_all(directory);
        }
    }
}
