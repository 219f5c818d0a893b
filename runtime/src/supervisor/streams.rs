//! Makes a task's standard streams: what it gets, and our ends of them.

use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};
use rustix::io::{Errno, fcntl_dupfd_cloexec};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

use super::input::{Input, resize};
use crate::container::Ids;
use crate::launch::{Launch, Place, Streams};
use crate::log::LogStream;
use crate::sandbox::{self, Ends};

/// Our ends.
#[derive(Debug)]
pub(crate) struct Ours {
    pub(crate) outputs: Vec<(LogStream, OwnedFd)>,
    pub(crate) input: Input,
}

/// Makes the streams of a launch; `null` is an open `/dev/null`, and `ready` what was made
/// ahead for what it writes. Whoever has the host's ids gets another `/dev/null`, through
/// which the host's node cannot be given away.
pub(crate) fn open(
    launch: &Launch,
    null: &OwnedFd,
    ready: Option<Outputs>,
) -> Result<(Ends, Ours), Errno> {
    let outputs = || ready.map_or_else(outputs, Ok);
    let sealed = match &launch.place {
        Place::Container(container) if container.ids == Ids::Host => Some(sandbox::sealed_null()?),
        _ => None,
    };
    let null = sealed.as_ref().unwrap_or(null);
    let nothing = || fcntl_dupfd_cloexec(null, 3);
    match (launch.streams, &launch.place) {
        (Streams::Logged, _) => {
            let (stdout, stderr, outputs) = outputs()?;
            let ends = Ends { stdin: nothing()?, stdout, stderr };
            Ok((ends, Ours { outputs, input: Input::default() }))
        }
        (Streams::Input, _) => {
            let (stdout, stderr, outputs) = outputs()?;
            let (stdin, typed) = stream_pipe()?;
            rustix::fs::fcntl_setfl(&typed, OFlags::NONBLOCK)?;
            Ok((Ends { stdin, stdout, stderr }, Ours { outputs, input: Input::pipe(typed) }))
        }
        (Streams::Terminal { rows, columns }, Place::Process(_)) => {
            let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
            let terminal = openpt(flags)?;
            unlockpt(&terminal)?;
            resize(&terminal, rows, columns);
            let stdin = ioctl_tiocgptpeer(&terminal, flags)?;
            if let Some(user) = launch.user() {
                let (uid, gid) =
                    (rustix::fs::Uid::from_raw(user.uid), rustix::fs::Gid::from_raw(user.gid));
                rustix::fs::fchown(&stdin, Some(uid), Some(gid))?;
            }
            let stdout = fcntl_dupfd_cloexec(&stdin, 3)?;
            let stderr = fcntl_dupfd_cloexec(&stdin, 3)?;
            Ok((Ends { stdin, stdout, stderr }, of_terminal(terminal)?))
        }
        // Made in the container's own file systems, by the sandbox.
        (Streams::Terminal { .. }, Place::Container(_)) => {
            let ends = Ends { stdin: nothing()?, stdout: nothing()?, stderr: nothing()? };
            Ok((ends, Ours { outputs: Vec::new(), input: Input::default() }))
        }
    }
}

/// Our ends of a terminal.
pub(crate) fn of_terminal(terminal: OwnedFd) -> Result<Ours, Errno> {
    rustix::fs::fcntl_setfl(&terminal, OFlags::NONBLOCK)?;
    let input = Input::terminal(fcntl_dupfd_cloexec(&terminal, 3)?);
    Ok(Ours { outputs: vec![(LogStream::Stdout, terminal)], input })
}

/// The pipes that a task writes to, and our ends of them.
pub(crate) type Outputs = (OwnedFd, OwnedFd, Vec<(LogStream, OwnedFd)>);

pub(super) fn outputs() -> Result<Outputs, Errno> {
    let (out, stdout) = stream_pipe()?;
    let (err, stderr) = stream_pipe()?;
    for pipe in [&out, &err] {
        rustix::fs::fcntl_setfl(pipe, OFlags::NONBLOCK)?;
    }
    Ok((stdout, stderr, vec![(LogStream::Stdout, out), (LogStream::Stderr, err)]))
}

/// A pipe that any user of the task can reopen as `/dev/stdout` and the like. Other processes
/// cannot: `/proc/PID/fd` is only open to those who may trace the task.
fn stream_pipe() -> Result<(OwnedFd, OwnedFd), Errno> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
    rustix::fs::fchmod(&read, Mode::from_raw_mode(0o666))?;
    Ok((read, write))
}
