//! Files that do not come whole: nothing of them stays, and what they were to replace does.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read};
use std::time::Instant;

use runtime::unpack::{Bounds, Form, Options, UnpackError};

use crate::stage::{Stage, options};
use crate::tarball::Tarball;

/// An archive with a large file between two others, and where that one is half.
fn archive() -> (Vec<u8>, usize) {
    let before = Tarball::new().file("d/a", "new").end();
    let tar = Tarball::new().file("d/a", "new").file("d/f", vec![7; 1 << 20]).file("d/z", "new");
    (tar.end(), before.len() + (1 << 19))
}

/// Fails after so many bytes.
struct Broken<'a>(&'a [u8]);

impl Read for Broken<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.0.read(into)? {
            0 => Err(io::ErrorKind::ConnectionReset.into()),
            read => Ok(read),
        }
    }
}

fn names(stage: &Stage) -> BTreeSet<String> {
    let entries = fs::read_dir(stage.at("d")).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

/// What may have the name before: how it is made, and how it reads while it is there.
type Before = (&'static str, fn(&Stage), fn(&Stage) -> String);

#[test]
fn what_breaks_off_leaves_no_part_of_a_file_and_what_was_there() {
    let befores: [Before; 4] = [
        ("nothing", |_| {}, |stage| stage.exists("d/f").to_string()),
        ("a file", |stage| fs::write(stage.at("d/f"), "old").unwrap(), |stage| stage.read("d/f")),
        (
            "a link",
            |stage| std::os::unix::fs::symlink("a", stage.at("d/f")).unwrap(),
            |stage| format!("{:?}", fs::read_link(stage.at("d/f"))),
        ),
        (
            "a directory",
            |stage| {
                fs::create_dir(stage.at("d/f")).unwrap();
                fs::write(stage.at("d/f/old"), "old").unwrap();
            },
            |stage| stage.read("d/f/old"),
        ),
    ];
    let (whole, half) = archive();
    let late = || Bounds { until: Some(Instant::now()), ..Bounds::default() };
    type Try<'a> = (&'a str, &'a dyn Fn(&Stage) -> Option<UnpackError>);
    let tries: [Try<'_>; 3] = [
        ("truncated", &|stage| stage.rootfs(&whole[..half]).err()),
        ("broken", &|stage| stage.unpack(Broken(&whole[..half]), &options(Form::Rootfs)).err()),
        ("late", &|stage| {
            let options = Options { bounds: late(), ..options(Form::Rootfs) };
            stage.unpack(&whole[..], &options).err()
        }),
    ];
    for (what, make, reads) in befores {
        for (how, attempt) in &tries {
            let stage = Stage::new();
            fs::create_dir(stage.at("d")).unwrap();
            make(&stage);
            let before = reads(&stage);
            let mut there = names(&stage);
            assert!(attempt(&stage).is_some(), "{how} over {what}: all came");
            assert_eq!(reads(&stage), before, "{how} over {what}");
            // What came whole before it may be there.
            there.extend(stage.exists("d/a").then(|| "a".to_owned()));
            assert_eq!(names(&stage), there, "{how} over {what}");
            // And what comes whole takes the place of anything.
            stage.rootfs(&whole).unwrap();
            assert_eq!(stage.stat("d/f").len(), 1 << 20, "over {what}");
            assert!(stage.stat("d/f").is_file() && stage.read("d/z") == "new");
            assert_eq!(names(&stage).len(), 3, "over {what}");
        }
    }
}
