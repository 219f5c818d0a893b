//! Transfers between real directories, with seeded changes between the passes.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use super::chunks::SEGMENT_BYTES;
use super::frames::Frame;
use super::{Sender, receive};
use crate::image::chunks::split;

type Link = Sender<BufReader<UnixStream>, BufWriter<UnixStream>>;

fn transfer(from: &Path, to: &Path, passes: impl FnOnce(&mut Link)) {
    let (near, far) = UnixStream::pair().expect("a socket pair");
    let target = File::open(to).expect("the target");
    let receiver = std::thread::spawn(move || receive(target.as_fd(), &far, BufWriter::new(&far)));
    let scratch = [(); 2].map(|()| tempfile::tempfile().expect("a scratch file"));
    let input = BufReader::new(near.try_clone().expect("a clone"));
    let root = File::open(from).expect("the source").into();
    passes(&mut Sender::start(root, input, BufWriter::new(near), scratch).expect("a manifest"));
    let _interrupted = receiver.join().expect("no panic");
}

fn assert_equal(from: &Path, to: &Path) {
    let diff = Command::new("diff").args(["-r", "--no-dereference"]).args([from, to]).output();
    let diff = diff.expect("diff runs");
    assert!(diff.status.success(), "{}", String::from_utf8_lossy(&diff.stdout));
}

pub(super) fn next(seed: &mut u64, below: u64) -> u64 {
    *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*seed >> 33) % below
}

/// Compressible bytes without a period, so that chunks vary in length.
pub(super) fn text(seed: &mut u64, length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while bytes.len() < length {
        let row = next(seed, 1 << 30);
        bytes.extend_from_slice(format!("insert into ledger (id) values ({row});\n").as_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// Many changes fail, for example for a missing parent. The others are enough.
fn change(root: &Path, seed: &mut u64) {
    let mut path = || {
        let depth = next(seed, 3);
        (0..=depth).fold(root.to_owned(), |path, _| path.join(next(seed, 3).to_string()))
    };
    let (one, other) = (path(), path());
    let open = || File::options().create(true).truncate(false).write(true).open(&one);
    let offset = next(seed, 400_000);
    let _failed = match next(seed, 10) {
        0 | 1 => fs::create_dir(&one),
        2 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        3 => fs::rename(&one, other),
        4 => fs::hard_link(&one, other),
        5 => symlink("missing/target", &one),
        6 => open().and_then(|file| file.set_len(offset)),
        _ => open().and_then(|file| file.write_all_at(&[next(seed, 3) as u8; 150_000], offset)),
    };
}

#[test]
fn any_changes_between_passes_and_interruptions_end_in_an_equal_copy() {
    for mut seed in 0..25 {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        for verify in [false, true] {
            transfer(from.path(), to.path(), |sender| {
                for is_last in [false, true] {
                    (0..30).for_each(|_| change(from.path(), &mut seed));
                    sender.pass(verify && is_last).expect("a pass");
                }
            });
        }
        assert_equal(from.path(), to.path());
    }
}

#[test]
fn writes_that_move_chunk_boundaries_leave_no_old_data() {
    for mut seed in 0..10 {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let file = File::create(from.path().join("data")).expect("a file");
        let mut edit = || {
            let offset = next(&mut seed, 3 * SEGMENT_BYTES);
            let length = next(&mut seed, SEGMENT_BYTES) as usize;
            match next(&mut seed, 5) {
                0 => file.set_len(offset),
                1 | 2 => file.write_all_at(&vec![0; length], offset),
                _ => file.write_all_at(&text(&mut seed, length), offset),
            }
        };
        for _ in 0..2 {
            transfer(from.path(), to.path(), |sender| {
                for _ in 0..4 {
                    (0..3).try_for_each(|_| edit()).expect("an edit");
                    sender.pass(false).expect("a pass");
                    assert_equal(from.path(), to.path());
                }
            });
        }
    }
}

#[test]
fn only_changed_chunks_are_sent_and_links_modes_and_holes_are_kept() {
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let file = File::create(from.path().join("data")).expect("a file");
    let content = text(&mut 1, 2 * SEGMENT_BYTES as usize);
    file.write_all_at(&content, 1 << 30).expect("a write");
    file.set_permissions(fs::Permissions::from_mode(0o4750)).expect("a mode");
    fs::hard_link(from.path().join("data"), from.path().join("link")).expect("a link");
    transfer(from.path(), to.path(), |sender| {
        assert_eq!(sender.pass(false).expect("a pass"), 2 * SEGMENT_BYTES);
    });
    file.write_all_at(b"x", 1 << 30).expect("a write");
    transfer(from.path(), to.path(), |sender| {
        let (_, changed) = split(&content).next().expect("a chunk");
        assert_eq!(sender.pass(true).expect("a pass"), changed.len() as u64);
    });
    let (original, copy) = (file.metadata(), fs::metadata(to.path().join("link")));
    let (original, copy) = (original.expect("metadata"), copy.expect("metadata"));
    assert_eq!((copy.nlink(), copy.mode(), copy.len()), (2, original.mode(), original.len()));
    assert!(copy.blocks() * 512 < 3 * SEGMENT_BYTES);
}

#[test]
fn a_sender_cannot_reach_outside_the_volume() {
    let parent = tempfile::tempdir().expect("a directory");
    let (root, outside) = (parent.path().join("root"), parent.path().join("outside"));
    [&root, &outside].into_iter().for_each(|it| fs::create_dir(it).expect("a directory"));
    fs::write(outside.join("file"), "x").expect("a file");
    symlink(&outside, root.join("link")).expect("a link");
    let path = |parts: &[&str]| parts.iter().map(|it| it.as_bytes().to_vec()).collect();
    for frame in [
        Frame::Remove(b"../outside".to_vec()),
        Frame::Enter(b"..".to_vec()),
        Frame::Enter(b"link".to_vec()),
        Frame::HardLink(b"copy".to_vec(), path(&["link", "file"])),
        Frame::HardLink(b"copy".to_vec(), path(&["..", "outside", "file"])),
    ] {
        let mut input = Vec::new();
        for frame in [Frame::Enter(Vec::new()), frame, Frame::Remove(b"file".to_vec())] {
            frame.write(&mut input).expect("a frame");
        }
        let target = File::open(&root).expect("the target");
        assert!(receive(target.as_fd(), input.as_slice(), Vec::new()).is_err());
        assert_eq!(fs::metadata(outside.join("file")).expect("it is still there").nlink(), 1);
    }
}

#[test]
fn an_archive_keeps_acls_and_adds_none() {
    use rustix::fs::{FileType, Mode, XattrFlags};

    const NAMES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];
    // The owner, user 1234, the group, the mask and others, each with its permissions.
    let entries = [(1_u16, 7_u16), (2, 6), (4, 0), (0x10, 6), (0x20, 0)].map(|(tag, allowed)| {
        [&tag.to_le_bytes()[..], &allowed.to_le_bytes(), &1234_u32.to_le_bytes()].concat()
    });
    let acl = [2_u32.to_le_bytes().to_vec(), entries.concat()].concat();
    let [from, to] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let at = |path: &str| from.path().join(path);
    fs::create_dir_all(at("shared/plain")).expect("created");
    for name in ["shared/granted", "shared/private"] {
        fs::write(at(name), "text").expect("written");
    }
    for name in ["shared/granted-fifo", "shared/private-fifo"] {
        rustix::fs::mknodat(rustix::fs::CWD, at(name), FileType::Fifo, Mode::RUSR, 0)
            .expect("made");
    }
    for (path, name) in
        [("shared", 0), ("shared", 1), ("shared/granted", 0), ("shared/granted-fifo", 0)]
    {
        rustix::fs::setxattr(at(path), NAMES[name], &acl, XattrFlags::empty()).expect("set");
    }
    let (source, target) = (File::open(&from).expect("open"), File::open(&to).expect("open"));
    let mut archive = Vec::new();
    super::export(source.as_fd(), &mut archive).expect("exported");
    super::import(target.as_fd(), &archive[..]).expect("imported");
    for path in ["", "plain", "granted", "private", "granted-fifo", "private-fifo"] {
        let [old, new] = [&from, &to].map(|root| {
            let path = root.path().join("shared").join(path);
            let read = |name: &str| {
                let mut value = [0; 64];
                rustix::fs::getxattr(&path, name, &mut value[..]).ok().map(|_| value)
            };
            (NAMES.map(read), path.metadata().expect("it exists").mode())
        });
        assert_eq!(old, new, "{path}");
    }
}
