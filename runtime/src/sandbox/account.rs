//! A name for the temporary user of a plain process.
//!
//! Many programs refuse to run under a uid without a passwd entry. The process sees copies of
//! `/etc/passwd` and `/etc/group` with one more line; the host's files are never changed.

use std::ffi::CStr;
use std::os::fd::{AsFd, BorrowedFd};

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::io::Errno;

use super::outside::clone_tree;
use super::place::attach;
use crate::launch::User;
use crate::sys::mount::Reach;

/// For each file: its path, the name of its copy, and the copy's contents.
#[derive(Debug, Default)]
pub(super) struct Account(Vec<(&'static CStr, &'static CStr, Vec<u8>)>);

impl Account {
    pub(super) fn new(name: &str, User { uid, gid }: User, home: &str) -> Self {
        let home = if home.contains([':', '\n']) { "/" } else { home };
        let lines = [
            (
                c"/etc/passwd",
                c".passwd",
                format!("{name}:x:{uid}:{gid}:Starling task:{home}:/bin/sh\n"),
            ),
            (c"/etc/group", c".group", format!("{name}:x:{gid}:\n")),
        ];
        let copies = lines.into_iter().filter_map(|(path, copy, line)| {
            let host = std::fs::read(path.to_str().ok()?).ok()?;
            Some((path, copy, [line.into_bytes(), host].concat()))
        });
        Self(copies.collect())
    }

    /// Writes the copies into an attached tmpfs and mounts them. Allocates nothing.
    pub(super) fn mount(&self, tmpfs: BorrowedFd<'_>) -> Result<(), Errno> {
        for (path, name, contents) in &self.0 {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let copy = openat(tmpfs, *name, flags, Mode::from_raw_mode(0o644))?;
            if rustix::io::write(&copy, contents)? < contents.len() {
                return Err(Errno::NOSPC);
            }
            let original = open(*path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            attach(clone_tree(copy.as_fd(), Reach::This)?.as_fd(), original.as_fd())?;
        }
        Ok(())
    }
}
