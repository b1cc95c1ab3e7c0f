//! The journal of backups and standbys.
