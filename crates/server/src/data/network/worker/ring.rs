//! Reads from several sockets, or writes to several, with one system call (`io-uring`).
//!
//! For a short request, entering and leaving the kernel twice costs up to a fifth of all time. The ring saves only that. epoll
//! still tells which sockets are ready, no operation waits for its socket, and all have ended when a call returns. So a
//! thread behaves the same without a ring, as it must in most containers.

use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::RawFd;

use io_uring::types::Fd;
use io_uring::{IoUring, Probe, opcode};

/// The most operations of one call. Long replies take 6 % less time than in calls of 16.
pub(super) const BATCH_OPERATIONS: usize = 64;

const SEND: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;

pub(super) struct Ring(IoUring);

/// The results of the operations of one call, in their order.
pub(super) struct Results([i32; BATCH_OPERATIONS]);

impl Results {
    /// The number of bytes that an operation has moved, or its error.
    #[inline]
    pub(super) fn get(&self, index: usize) -> io::Result<usize> {
        let result = self.0[index];
        usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
    }
}

impl Ring {
    /// # Errors
    /// The kernel is too old, or io_uring is forbidden here.
    pub(super) fn open() -> io::Result<Ring> {
        let ring = IoUring::new(BATCH_OPERATIONS as u32)?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;
        // Kernels without fast poll pass operations on sockets to threads of their own.
        let knows_sockets = probe.is_supported(opcode::Recv::CODE) && probe.is_supported(opcode::Send::CODE);
        if !knows_sockets || !ring.params().is_feature_fast_poll() {
            return Err(ErrorKind::Unsupported.into());
        }
        // A filter may allow a ring, but not its use.
        ring.submit()?;
        Ok(Ring(ring))
    }

    /// Reads what each socket holds into its buffer.
    pub(super) fn receive<'a>(&mut self, reads: impl Iterator<Item = (RawFd, &'a mut [u8])>) -> Results {
        let mut queue = self.0.submission();
        for (index, (socket, buffer)) in (0..).zip(reads) {
            let read = opcode::Recv::new(Fd(socket), buffer.as_mut_ptr(), length(buffer)).flags(libc::MSG_DONTWAIT);
            // SAFETY: the buffer is borrowed until this function returns, and `complete` waits for the operation.
            unsafe { queue.push(&read.build().user_data(index)) }.expect("a batch fits into the queue");
        }
        drop(queue);
        self.complete()
    }

    /// Writes as many of its bytes to each socket as that takes.
    pub(super) fn send<'a>(&mut self, writes: impl Iterator<Item = (RawFd, &'a [u8])>) -> Results {
        let mut queue = self.0.submission();
        for (index, (socket, bytes)) in (0..).zip(writes) {
            let write = opcode::Send::new(Fd(socket), bytes.as_ptr(), length(bytes)).flags(SEND);
            // SAFETY: as above.
            unsafe { queue.push(&write.build().user_data(index)) }.expect("a batch fits into the queue");
        }
        drop(queue);
        self.complete()
    }

    /// As [`Ring::send`], for bytes in several pieces.
    pub(super) fn send_pieces<'a>(&mut self, writes: impl Iterator<Item = (RawFd, &'a [IoSlice<'a>])>) -> Results {
        let mut messages = [const { MaybeUninit::<libc::msghdr>::uninit() }; BATCH_OPERATIONS];
        let mut queue = self.0.submission();
        for (index, (socket, pieces)) in writes.enumerate() {
            // SAFETY: zeros are a message without an address, pieces and control data.
            let message = messages[index].write(unsafe { std::mem::zeroed() });
            // An `IoSlice` has the layout of an `iovec`.
            message.msg_iov = pieces.as_ptr().cast_mut().cast();
            message.msg_iovlen = pieces.len() as _;
            let write = opcode::SendMsg::new(Fd(socket), message).flags(SEND.cast_unsigned());
            // SAFETY: as above. The message lives until this function returns, too.
            unsafe { queue.push(&write.build().user_data(index as u64)) }.expect("a batch fits into the queue");
        }
        drop(queue);
        self.complete()
    }

    /// Submits the queued operations, and returns when the kernel has completed them all.
    fn complete(&mut self) -> Results {
        let mut pending_count = self.0.submission().len();
        let mut results = Results([0; BATCH_OPERATIONS]);
        while pending_count > 0 {
            if let Err(error) = self.0.submit_and_wait(pending_count) {
                let is_transient = matches!(error.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock);
                assert!(is_transient, "a ring that has worked fails for no other reason: {error}");
            }
            for completion in self.0.completion() {
                results.0[completion.user_data() as usize] = completion.result();
                pending_count -= 1;
            }
        }
        results
    }
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    /// Asks the kernel itself, so that a fault in `Ring::open` is no reason to skip a test.
    fn ring() -> Option<Ring> {
        if !IoUring::new(1).is_ok_and(|ring| ring.params().is_feature_fast_poll() && ring.submit().is_ok()) {
            quorate_stdx::report_skip("io_uring: the kernel forbids it, or is too old");
            return None;
        }
        Some(Ring::open().unwrap())
    }

    fn pairs<const N: usize>() -> [(UnixStream, UnixStream); N] {
        std::array::from_fn(|_| UnixStream::pair().unwrap())
    }

    #[test]
    fn each_read_has_its_own_result_and_none_waits() {
        let Some(mut ring) = ring() else { return };
        let [(full, mut sender), (empty, _silent), (ended, closed)] = pairs();
        sender.write_all(b"abcdef").unwrap();
        drop(closed);
        let mut buffers = [0; 12];
        let results =
            ring.receive([&full, &empty, &ended].map(AsRawFd::as_raw_fd).into_iter().zip(buffers.chunks_mut(4)));
        let results = [0, 1, 2].map(|index| results.get(index).map_err(|error| error.kind()));
        assert_eq!(results, [Ok(4), Err(ErrorKind::WouldBlock), Ok(0)]);
        assert_eq!(&buffers, b"abcd\0\0\0\0\0\0\0\0");
    }

    #[test]
    fn each_write_has_its_own_result_and_none_waits() {
        let Some(mut ring) = ring() else { return };
        let [(free, mut receiver), (slow, _idle), (broken, closed)] = pairs();
        drop(closed);
        let much = vec![0; 64 << 20];
        let writes = [(&free, &b"abc"[..]), (&slow, &much), (&slow, &much), (&broken, b"x")];
        let results = ring.send(writes.into_iter().map(|(socket, bytes)| (socket.as_raw_fd(), bytes)));
        let [whole, part, none, failed] = std::array::from_fn(|index| results.get(index).map_err(|error| error.kind()));
        assert_eq!([whole, none, failed], [Ok(3), Err(ErrorKind::WouldBlock), Err(ErrorKind::BrokenPipe)]);
        assert!(part.is_ok_and(|count| (1..much.len()).contains(&count)), "{part:?}");
        let mut received = [0; 3];
        receiver.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"abc");
    }
}
