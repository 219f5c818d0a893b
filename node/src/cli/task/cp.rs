//! `cp`: files out of a task and into it, in Docker's ways.
//!
//! ```text
//! TASK:PATH ──archive──▶ unpacked here        packed here ──archive──▶ TASK:PATH
//! ```
//!
//! What is at the destination decides the name, so each end is looked at first: into
//! a directory that is there, with its own name; as that name where nothing is; the
//! contents alone of a source that ends in `/.`. Links are copied as links.
//!
//! A file that did not come whole leaves nothing, on either side. Of a directory what came
//! before stays, which is said.
//!
//! Invariant: what comes out of a task is unpacked by the runtime's applier, which
//! writes nothing outside of the directory it is given, whatever the task says.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use clap::Args;
use gossip_core::slot::check_name;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use runtime::unpack::{self, Bounds, Digest, Form, Options, Owners, UnpackError, Unpacked};
use starling_api::session::{Frame, Opening, PIECE_BYTES, receive, send};
use starling_api::text::chain;
use starling_api::types::Complaint;
use tokio::io::{AsyncReadExt as _, ReadHalf};
use tokio::sync::mpsc;

use crate::cli::errors::{Failed, READER_LEFT, without_number};
use crate::cli::interrupt::Interrupts;
use crate::cli::output::Output;
use crate::cli::output::progress::Progress;
use crate::cli::task::inside::{Session, broken};
use crate::client::Client;

/// Pieces that wait between the network and the disk.
const PIECES: usize = 16;

/// The flags of `cp`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CpArgs {
    /// TASK:PATH, a local path, or - for a tar archive
    #[arg(value_name = "FROM", value_parser = end, allow_hyphen_values = true)]
    from: End,
    /// TASK:PATH, a local path, or - for a tar archive
    #[arg(value_name = "TO", value_parser = end, allow_hyphen_values = true)]
    to: End,
}

/// One end of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum End {
    Task { task: String, path: String },
    Here(PathBuf),
    Stream,
}

/// As Docker reads it: a path here begins with a dot or a slash, or has no colon.
fn end(text: &str) -> Result<End, String> {
    if text == "-" {
        return Ok(End::Stream);
    }
    match text.split_once(':') {
        Some((task, path)) if !text.starts_with(['.', '/']) && is_task(task) => {
            if task.is_empty() || path.is_empty() {
                return Err(format!("{text:?} lacks a task or a path; use TASK:PATH"));
            }
            Ok(End::Task { task: task.to_owned(), path: path.to_owned() })
        }
        _ if text.is_empty() => Err("a path is missing".to_owned()),
        _ => Ok(End::Here(text.into())),
    }
}

/// Whether it may be one: `web.2`, `team/web.2`, `web.2/log`.
fn is_task(text: &str) -> bool {
    let has_index =
        |it: &str| it.rsplit_once('.').is_some_and(|(_, index)| index.parse::<u32>().is_ok());
    let copy =
        text.rsplit_once('/').filter(|(copy, name)| has_index(copy) && check_name(name).is_ok());
    let text = copy.map_or(text, |(copy, _)| copy);
    let Some((namespace, task)) = text.split_once('/') else { return true };
    check_name(namespace).is_ok() && !task.contains('/') && has_index(task)
}

impl CpArgs {
    pub(crate) fn is_from_path(&self) -> bool {
        matches!(self.from, End::Here(_))
    }

    /// The path after the colon.
    pub(crate) fn task_path(&self) -> Option<&str> {
        [&self.from, &self.to].into_iter().find_map(|end| {
            if let End::Task { path, .. } = end { Some(path.as_str()) } else { None }
        })
    }

    /// The name before the colon.
    pub(crate) fn task_mut(&mut self) -> Option<&mut String> {
        [&mut self.from, &mut self.to]
            .into_iter()
            .find_map(|end| if let End::Task { task, .. } = end { Some(task) } else { None })
    }
}

/// `starling cp`.
pub(crate) async fn run(args: CpArgs, client: &mut Client, out: Output) -> Result<u8, Failed> {
    let mut progress = Progress::new(out);
    let done = match (args.from, args.to) {
        (End::Task { task, path }, End::Stream) => to_stream(client, &task, path).await,
        (End::Task { task, path }, End::Here(to)) => {
            from_task(client, &task, path, &to, &mut progress).await
        }
        (End::Stream, End::Task { task, path }) => from_stream(client, &task, path).await,
        (End::Here(from), End::Task { task, path }) => {
            to_task(client, &from, &task, path, &mut progress).await
        }
        (End::Task { .. }, End::Task { .. }) => Err(usage(
            "both source and destination are tasks",
            "copy to a local path first, or pipe through -",
        )),
        _ => Err(usage(
            "neither source nor destination is a task",
            "starling cp TASK:PATH .   or cp FILE TASK:PATH",
        )),
    };
    progress.clear();
    if let Some(note) = done? {
        out.note(&note);
    }
    Ok(0)
}

fn usage(what: &str, hint: &str) -> Failed {
    Complaint::new("usage", what).hint(hint).into()
}

fn cannot(what: impl Into<String>, why: impl ToString) -> Failed {
    Complaint::new("copy", what).because(why).into()
}

/// What the task's side says when it cannot copy, or not all.
fn refused(exit: i32, said: &str) -> Failed {
    if exit == runtime::COPIED_IN_PART {
        return in_part(said);
    }
    let complaint = Complaint::new("copy", "the copy failed in the task").because(said);
    let lacks_path = said.ends_with(&without_number(&io::Error::from(rustix::io::Errno::NOENT)));
    if lacks_path { complaint.hint(PATHS).into() } else { complaint.into() }
}

const PATHS: &str = "paths are relative to a container's root or a process's scratch directory";

fn in_part(said: impl ToString) -> Failed {
    Complaint::new("copied_in_part", "the copy is incomplete").because(said).into()
}

/// A task's side of a source or destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Directory,
    File,
    Nothing,
}

async fn look(client: &Client, task: &str, path: &str) -> Result<Kind, Failed> {
    let session = Session::open(client, task, Opening::Look { path: path.to_owned() }).await?;
    let (mut from, _to) = session.halves();
    let mut word = Vec::new();
    hear(&mut from, |bytes| {
        word.extend(bytes);
        Ok(())
    })
    .await?;
    match word.as_slice() {
        b"directory" => Ok(Kind::Directory),
        b"file" => Ok(Kind::File),
        b"nothing" => Ok(Kind::Nothing),
        _ => Err(broken(io::ErrorKind::InvalidData.into())),
    }
}

/// Takes what a copying session says, to its end.
async fn hear(
    from: &mut ReadHalf<TokioIo<Upgraded>>,
    mut take: impl FnMut(Vec<u8>) -> io::Result<()>,
) -> Result<Note, Failed> {
    let mut said = String::new();
    loop {
        match receive(from).await.map_err(broken)? {
            Some(Frame::Stdout(bytes)) => take(bytes)?,
            Some(Frame::Stderr(bytes)) => said += &String::from_utf8_lossy(&bytes),
            Some(Frame::Exit(0)) => return Ok(note(said)),
            Some(Frame::Exit(exit)) => return Err(refused(exit, &said)),
            Some(Frame::Failed(complaint)) => return Err((*complaint).into()),
            Some(_) => {}
            None => return Err(broken(io::ErrorKind::UnexpectedEof.into())),
        }
    }
}

/// What is said of a copy that went well.
type Note = Option<String>;

type Done = Result<Note, Failed>;

/// Says what there is of a directory that did not come whole.
fn in_the_midst(failed: Failed, source: Kind) -> Failed {
    if source == Kind::Directory {
        return failed.because("some files may already have been copied");
    }
    failed
}

fn note(said: String) -> Note {
    (!said.is_empty()).then_some(said)
}

async fn to_stream(client: &Client, task: &str, path: String) -> Result<Note, Failed> {
    let opening = Opening::CopyOut { path, name: None };
    let (mut from, _to) = Session::open(client, task, opening).await?.halves();
    let note = hear(&mut from, |bytes| io::stdout().write_all(&bytes)).await?;
    io::stdout().flush()?;
    Ok(note)
}

/// The name that a path ends with; none for one that ends in `/.` or is a root.
fn name(path: &str) -> Option<&str> {
    let is_contents = path == "." || path.ends_with("/.");
    let name = path.trim_end_matches('/').rsplit('/').next();
    name.filter(|name| !is_contents && !name.is_empty() && *name != "..")
}

/// Where an archive goes, and what its first entry is called.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Place {
    directory: String,
    name: String,
    /// Whether that directory is to be made.
    fresh: bool,
}

/// Docker's rules, for either direction.
fn place(source: Kind, from: &str, to: &str, there: Kind) -> Result<Place, Complaint> {
    let refused = |why: &str| Complaint::new("copy", "invalid source or destination").because(why);
    let at = |directory: &str, name: &str, fresh| {
        Ok(Place { directory: directory.to_owned(), name: name.to_owned(), fresh })
    };
    let plain = to.trim_end_matches('/');
    let (parent, last) = match plain.rsplit_once('/') {
        Some(("", last)) => ("/", last),
        Some((parent, last)) => (parent, last),
        None => (".", plain),
    };
    match (source, there, name(from)) {
        (Kind::Nothing, ..) => Err(refused(&format!("{from} does not exist"))),
        (Kind::Directory, Kind::File, _) => {
            Err(refused(&format!("{from} is a directory, and {to} is a file")))
        }
        (_, Kind::Directory, Some(name)) => at(to, name, false),
        (_, Kind::Directory, None) => at(to, ".", false),
        (Kind::Directory, Kind::Nothing, None) => at(to, ".", true),
        (Kind::File, Kind::Nothing, _) if to.ends_with('/') => {
            Err(refused(&format!("the directory {to} does not exist")).hint("create it first"))
        }
        _ if last.is_empty() || last == ".." => Err(refused(&format!("{to} has no file name"))),
        _ => at(parent, last, false),
    }
}

fn kind_here(path: &Path) -> Kind {
    match std::fs::metadata(path) {
        Ok(found) if found.is_dir() => Kind::Directory,
        Ok(_) => Kind::File,
        // A link that leads nowhere can be copied all the same.
        Err(_) if path.is_symlink() => Kind::File,
        Err(_) => Kind::Nothing,
    }
}

fn text(path: &Path) -> Result<&str, Failed> {
    path.to_str().ok_or_else(|| cannot("cannot copy", "the path is not UTF-8"))
}

async fn from_task(
    client: &Client,
    task: &str,
    path: String,
    to: &Path,
    progress: &mut Progress,
) -> Result<Note, Failed> {
    let source = look(client, task, &path).await?;
    // A link that leads nowhere: only the copy itself can tell.
    let source = if source == Kind::Nothing { Kind::File } else { source };
    let Place { directory, name, fresh } = place(source, &path, text(to)?, kind_here(to))?;
    let opening = Opening::CopyOut { path, name: Some(name) };
    let (mut from, _to) = Session::open(client, task, opening).await?.halves();
    if fresh {
        std::fs::create_dir(&directory)
            .map_err(|error| cannot(format!("no {directory}"), error))?;
    }
    let into = File::open(&directory)
        .map_err(|error| cannot(format!("cannot copy into {directory}"), error))?;
    let mut interrupts = Interrupts::catch()?;
    let (pieces, queue) = mpsc::channel(PIECES);
    let unpacking = tokio::task::spawn_blocking(move || {
        let options = Options {
            bounds: Bounds::default(),
            form: Form::Rootfs,
            owners: Owners::Mine,
            digest: Digest::Skip,
        };
        unpack::unpack(Queue { queue, piece: Vec::new(), at: 0 }, into.as_fd(), &options)
    });
    // Whatever ends the feeding, what is half goes before this program does.
    let heard = tokio::select! {
        heard = feed(&mut from, pieces, progress) => heard,
        exit = interrupted(&mut interrupts) => Err(Failed::silently(exit)),
    };
    let unpacked = unpacking.await.map_err(|error| cannot("unpacking did not finish", error))?;
    let done = came_of(heard, unpacked);
    if done.is_err() && fresh {
        // If there is nothing in it.
        let _ = std::fs::remove_dir(&directory);
    }
    done.map_err(|failed| in_the_midst(failed, source))
}

/// Waits for a signal that ends the copy. Nothing of it goes to stdout, so nobody who reads
/// there ends it by leaving.
async fn interrupted(interrupts: &mut Interrupts) -> u8 {
    loop {
        match interrupts.next().await {
            READER_LEFT => {}
            exit => return exit,
        }
    }
}

/// What a copy out of a task came to.
fn came_of(heard: Result<Note, Failed>, unpacked: Result<Unpacked, UnpackError>) -> Done {
    match (heard, unpacked) {
        // The disk's failure ends the feeding, so it comes first.
        (_, Err(error)) if !is_cut(&error) => {
            Err(cannot("cannot unpack the files locally", chain(&error)))
        }
        (Err(failed), _) => Err(failed),
        (Ok(_), Err(error)) => Err(cannot("cannot unpack the files locally", chain(&error))),
        (Ok(note), Ok(_)) => Ok(note),
    }
}

/// Whether an archive ended before its end, because the task's side failed.
fn is_cut(error: &UnpackError) -> bool {
    matches!(error, UnpackError::CutOff { .. })
}

async fn feed(
    from: &mut ReadHalf<TokioIo<Upgraded>>,
    pieces: mpsc::Sender<Vec<u8>>,
    progress: &mut Progress,
) -> Result<Note, Failed> {
    let mut said = String::new();
    loop {
        match receive(from).await.map_err(broken)? {
            Some(Frame::Stdout(bytes)) => {
                progress.add(bytes.len());
                if pieces.send(bytes).await.is_err() {
                    // Who unpacks has failed, and says why.
                    return Ok(None);
                }
            }
            Some(Frame::Stderr(bytes)) => said += &String::from_utf8_lossy(&bytes),
            Some(Frame::Exit(0)) => return Ok(note(said)),
            Some(Frame::Exit(exit)) => return Err(refused(exit, &said)),
            Some(Frame::Failed(complaint)) => return Err((*complaint).into()),
            Some(_) => {}
            None => return Err(broken(io::ErrorKind::UnexpectedEof.into())),
        }
    }
}

/// Pieces as a reader, for a thread that may wait.
struct Queue {
    queue: mpsc::Receiver<Vec<u8>>,
    piece: Vec<u8>,
    at: usize,
}

impl Read for Queue {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.at >= self.piece.len() {
            match self.queue.blocking_recv() {
                Some(piece) => (self.piece, self.at) = (piece, 0),
                None => return Ok(0),
            }
        }
        let rest = self.piece.get(self.at..).unwrap_or_default();
        let length = rest.len().min(into.len());
        into.iter_mut().zip(rest).for_each(|(slot, byte)| *slot = *byte);
        self.at += length;
        Ok(length)
    }
}

/// The other way: what is packed, as pieces.
struct Pieces(mpsc::Sender<Vec<u8>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = bytes.get(..bytes.len().min(PIECE_BYTES)).unwrap_or_default();
        let gone = |_| io::Error::from(io::ErrorKind::BrokenPipe);
        self.0.blocking_send(piece.to_vec()).map_err(gone)?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn to_task(
    client: &Client,
    from: &Path,
    task: &str,
    path: String,
    progress: &mut Progress,
) -> Result<Note, Failed> {
    let there = look(client, task, &path).await?;
    let source = kind_here(from);
    let Place { directory, name, fresh } = place(source, text(from)?, &path, there)?;
    if fresh {
        let why = format!("the directory {directory} is not in the task");
        return Err(Complaint::new("copy", "invalid source or destination")
            .because(why)
            .hint("omit the trailing /. from the source to create the directory")
            .into());
    }
    let (pieces, queue) = mpsc::channel(PIECES);
    let from = from.to_owned();
    let packing = tokio::task::spawn_blocking(move || {
        let buffered = io::BufWriter::with_capacity(PIECE_BYTES, Pieces(pieces));
        runtime::pack(&from, Path::new(&name), buffered)
    });
    let sent = fill(client, task, directory, queue, progress).await;
    let sent = sent.map_err(|failed| in_the_midst(failed, source));
    match packing.await.map_err(|error| cannot("reading did not finish", error))? {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            // The archive is sound, so what became of it comes first.
            if error.kind() == io::ErrorKind::Other {
                return sent.and(Err(in_part(error)));
            }
            Err(cannot("cannot read the local files", without_number(&error)))
        }
        Ok(note) => sent.map(|_| note),
        Err(_) => sent,
    }
}

async fn from_stream(client: &Client, task: &str, path: String) -> Result<Note, Failed> {
    let (pieces, queue) = mpsc::channel(PIECES);
    let reading = tokio::spawn(async move {
        let mut stdin = tokio::io::stdin();
        let mut piece = vec![0; PIECE_BYTES];
        while let Ok(length @ 1..) = stdin.read(&mut piece).await {
            if pieces.send(piece.get(..length).unwrap_or_default().to_vec()).await.is_err() {
                return;
            }
        }
    });
    let sent = fill(client, task, path, queue, &mut Progress::default()).await;
    reading.abort();
    sent
}

/// Sends an archive, and waits until it is unpacked.
async fn fill(
    client: &Client,
    task: &str,
    path: String,
    mut queue: mpsc::Receiver<Vec<u8>>,
    progress: &mut Progress,
) -> Result<Note, Failed> {
    let session = Session::open(client, task, Opening::CopyIn { path }).await?;
    let (mut from, mut to) = session.halves();
    let sending = async {
        while let Some(piece) = queue.recv().await {
            progress.add(piece.len());
            if send(&mut to, Frame::Input(piece)).await.is_err() {
                break;
            }
        }
        // Its end tells what came of it, if this is not heard.
        let _ = send(&mut to, Frame::InputEnd).await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        heard = hear(&mut from, |_| Ok(())) => heard,
        () = sending => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_told_apart_as_docker_does() {
        let task =
            |task: &str, path: &str| Ok(End::Task { task: task.to_owned(), path: path.to_owned() });
        assert_eq!(end("web.2:/etc"), task("web.2", "/etc"));
        assert_eq!(end("team/web:x"), Ok(End::Here("team/web:x".into())));
        assert_eq!(end("./a:b"), Ok(End::Here("./a:b".into())));
        assert_eq!(end("-"), Ok(End::Stream));
        assert!(end("web:").is_err() && end(":x").is_err() && end("").is_err());
    }

    #[test]
    fn names_follow_dockers_rules() {
        use Kind::{Directory, File, Nothing};
        let at = |source, from, to, there| {
            place(source, from, to, there).ok().map(|p| (p.directory, p.name, p.fresh))
        };
        let is = |directory: &str, name: &str, fresh| Some((directory.into(), name.into(), fresh));
        assert_eq!(at(File, "a/f", "d", Directory), is("d", "f", false));
        assert_eq!(at(File, "a/f", "/d/g", Nothing), is("/d", "g", false));
        assert_eq!(at(File, "f", "g", File), is(".", "g", false));
        assert_eq!(at(File, "f", "/g", Nothing), is("/", "g", false));
        assert_eq!(at(File, "f", "g/", Nothing), None);
        assert_eq!(at(Directory, "a/", "d", Directory), is("d", "a", false));
        assert_eq!(at(Directory, "a", "d/e", Nothing), is("d", "e", false));
        assert_eq!(at(Directory, "a/.", "d", Directory), is("d", ".", false));
        assert_eq!(at(Directory, "a/.", "d", Nothing), is("d", ".", true));
        assert_eq!(at(Directory, "/", "d", Directory), is("d", ".", false));
        assert_eq!(at(Directory, "a", "f", File), None);
        assert_eq!(at(Nothing, "a", "f", File), None);
        assert_eq!(at(File, "f", "..", Nothing), None);
    }
}
