//! Gives `ssh` a key and a list of host keys that are never written to a disk.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};

/// How another process reaches an open file of this one.
pub fn path_of(file: BorrowedFd<'_>) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}

/// Only its owner can read it.
pub fn memory_file(content: &[u8]) -> io::Result<File> {
    let mut file = File::from(rustix::fs::memfd_create("input", rustix::fs::MemfdFlags::CLOEXEC)?);
    rustix::fs::fchmod(&file, rustix::fs::Mode::RUSR)?;
    file.write_all(content).and_then(|()| file.rewind()).map(|()| file)
}

/// The options of a login without prompts. They are valid until this is dropped.
#[derive(Debug)]
pub struct Login {
    pub options: Vec<String>,
    _files: Vec<File>,
}

impl Login {
    /// For an omitted text, `ssh` reads the user's own files.
    pub fn new(key: Option<&str>, known_hosts: Option<&str>) -> io::Result<Self> {
        let mut options = ["-oBatchMode=yes", "-oUpdateHostKeys=no"].map(str::to_owned).to_vec();
        let mut files = Vec::new();
        for (option, text) in [("IdentityFile", key), ("UserKnownHostsFile", known_hosts)] {
            let Some(text) = text else { continue };
            let file = memory_file(format!("{text}\n").as_bytes())?;
            options.push(format!("-o{option}={}", path_of(file.as_fd())));
            files.push(file);
        }
        Ok(Self { options, _files: files })
    }
}
