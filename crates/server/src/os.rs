//! The operating system: the process, its log, its allocator and its sockets. Nothing here knows the server.

pub mod allocator;
pub mod clock;
pub mod descriptors;
pub mod dial;
pub mod first_process;
pub mod group;
pub mod huge_pages;
pub mod link;
pub mod log;
pub mod mappings;
pub mod partition;
pub mod pressure;
pub mod process;
pub mod socket;
pub mod ticks;
pub mod writer;
