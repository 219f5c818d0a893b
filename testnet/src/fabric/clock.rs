//! A host's own clock, which can be set and made to run wrong while its agent runs.
//!
//! A small library stands between the agent and the C library's clocks, and reads two numbers from
//! a file. Supervisors and tasks keep the true time: by that they are measured. Must never set the
//! machine's clock.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::program::run_to_end;

/// A clock, by the file that says how it goes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Clock(PathBuf);

impl Clock {
    pub fn at(file: PathBuf) -> Self {
        Self(file)
    }

    /// Makes one that is right. Needs the C compiler that links Rust's programs.
    pub fn make(&self) -> io::Result<()> {
        let (source, library) = (self.0.with_file_name("clock.c"), self.library());
        if !library.exists() {
            fs::write(&source, include_str!("clock.c"))?;
            let how = ["-O2", "-shared", "-fPIC", "-o"];
            run_to_end(Command::new("cc").args(how).args([library, source]).arg("-ldl"))?;
        }
        fs::write(&self.0, [0; 16])
    }

    /// The time of day is so many seconds ahead from now on.
    pub fn skew(&self, seconds: i64) -> io::Result<()> {
        self.set(0, seconds)
    }

    /// Timers and the time of day gain so many millionths from now on.
    pub fn drift(&self, ppm: i64) -> io::Result<()> {
        self.set(8, ppm)
    }

    /// Has a program go by this clock.
    pub fn give_to(&self, command: &mut Command) {
        command.env("LD_PRELOAD", self.library()).env("TESTNET_CLOCK", &self.0);
    }

    fn set(&self, at: u64, value: i64) -> io::Result<()> {
        File::options().write(true).open(&self.0)?.write_all_at(&value.to_ne_bytes(), at)
    }

    fn library(&self) -> PathBuf {
        self.0.with_file_name("clock.so")
    }
}
