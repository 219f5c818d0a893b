//! Deliveries between two temporary directories.

mod deletions;

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::PathBuf;

use super::*;

struct Setup {
    directory: tempfile::TempDir,
    history: History,
    commits: BTreeMap<PathBuf, Commit>,
}

impl Setup {
    fn new() -> io::Result<Self> {
        let (history, commits) = Default::default();
        let setup = Self { directory: tempfile::tempdir()?, history, commits };
        ["volume", "checkout", "other"]
            .iter()
            .try_for_each(|name| fs::create_dir(setup.path(name)))?;
        Ok(setup)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        fs::create_dir_all(self.path(name).with_file_name(""))?;
        fs::write(self.path(name), text)
    }

    fn read(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path(name)).ok()
    }

    fn scan(&self, source: &str, overwrite: &[PathBuf]) -> io::Result<Scan> {
        let checkout = Checkout {
            id: Some(hash(source.as_bytes())? as u32),
            is_home: source == "checkout",
            commits: self.commits.clone(),
        };
        let mounts = [("files".to_owned(), self.path(source))].into();
        Scan::new(&self.history, &mounts, overwrite, &checkout)
    }

    fn archive(&self, source: &str, overwrite: &[PathBuf]) -> io::Result<Vec<u8>> {
        let mut archive = Vec::new();
        self.scan(source, overwrite)?.write(false, &mut archive)?;
        Ok(archive)
    }

    fn apply(&mut self, archive: &[u8]) -> io::Result<Report> {
        let root = File::open(self.path("volume"))?;
        apply(root.as_fd(), &mut self.history, "files", false, |_| Ok(()), archive)
    }

    fn overwrite(&mut self, path: &str) -> io::Result<Report> {
        let source = path.split('/').next().unwrap_or_default();
        self.apply(&self.archive(source, &[self.path(path)])?)
    }

    /// Copies the checkout into the volume, as a conversion does.
    fn convert(&mut self, author: Option<u32>) -> io::Result<()> {
        let (root, mut archive) = (File::open(self.path("volume"))?, Vec::new());
        subtree::export(File::open(self.path(""))?.as_fd(), "checkout", &mut archive)?;
        let mut staging = subtree::Staging::new(root.as_fd())?;
        staging.unpack(&archive[..], false)?;
        staging.install("files", "aside", &[].into())?;
        self.history.capture(root.as_fd(), "files", &[].into(), author)
    }

    fn deliver(&mut self, source: &str) -> io::Result<Report> {
        self.apply(&self.archive(source, &[])?)
    }
}

#[test]
fn random_edits_arrive_and_no_write_of_a_task_is_lost() -> io::Result<()> {
    for seed in 0..4 {
        let (mut setup, mut delivered) = (Setup::new()?, [None, None, None]);
        setup.write("checkout/never-empty", "")?;
        setup.deliver("checkout")?;
        for step in 0..60 {
            let roll = hash(format!("{seed} {step}").as_bytes())?;
            let name = format!(
                "{}/{}",
                ["checkout", "volume/files"][(roll >> 8) as usize % 2],
                (roll >> 16) % 3
            );
            match roll % 6 {
                0 => _ = fs::remove_file(setup.path(&name)),
                1..=3 => setup.write(&name, &step.to_string())?,
                _ => {
                    let all = |setup: &Setup, side: &str| {
                        [0, 1, 2].map(|file| setup.read(&format!("{side}/{file}")))
                    };
                    let (own, mut live) = (all(&setup, "checkout"), all(&setup, "volume/files"));
                    let edited = Vec::from_iter(
                        (0..3).filter(|at| own[*at].is_some() && own[*at] != delivered[*at]),
                    );
                    let has_data = (0..3).any(|at| live[at].is_some() && live[at] != delivered[at]);
                    let conflicts = Vec::from_iter(edited.iter().filter(|at| {
                        live[**at] != delivered[**at] || (delivered[**at].is_none() && has_data)
                    }));
                    assert_eq!(
                        setup.deliver("checkout")?.conflicts.len(),
                        conflicts.len(),
                        "{seed} {step}"
                    );
                    if !conflicts.is_empty() {
                        assert_eq!(all(&setup, "volume/files"), live, "{seed} {step}");
                        let forced = Vec::from_iter(
                            conflicts.iter().map(|at| setup.path(&format!("checkout/{at}"))),
                        );
                        setup.apply(&setup.archive("checkout", &forced)?)?;
                    }
                    for at in (0..3).filter(|at| own[*at].is_none()) {
                        if live[at].is_none() || live[at] == delivered[at] {
                            (live[at], delivered[at]) = (None, None);
                        }
                    }
                    edited.into_iter().for_each(|at| {
                        (live[at], delivered[at]) = (own[at].clone(), own[at].clone())
                    });
                    assert_eq!(all(&setup, "volume/files"), live, "{seed} {step}");
                }
            }
        }
    }
    Ok(())
}

#[test]
fn a_truncated_or_altered_archive_changes_nothing() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.write("checkout/a", "first")?;
    setup.write("checkout/b", "second")?;
    let mut archive = setup.archive("checkout", &[])?;
    let end = archive.iter().rposition(|byte| *byte != 0).expect("content");
    for length in (0..=end).rev().step_by(97) {
        assert!(setup.apply(&archive[..length]).is_err(), "{length}");
    }
    archive[end] ^= 1;
    assert!(setup.apply(&archive).is_err());
    assert_eq!(setup.path("volume").read_dir()?.count(), 0);
    Ok(())
}

#[test]
fn a_link_in_the_volume_redirects_nothing() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.deliver("checkout")?;
    symlink(setup.path("other"), setup.path("volume/files/conf"))?;
    setup.write("checkout/conf/a", "new")?;
    let forced = setup.archive("checkout", &[setup.path("checkout")])?;
    assert_eq!(setup.apply(&forced)?.conflicts, ["files/conf", "files/conf/a"]);
    assert_eq!(setup.read("other/a"), None);
    Ok(())
}

#[test]
fn an_untouched_checkout_does_not_undo_an_edit() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.write("checkout/a", "old")?;
    setup.deliver("checkout")?;
    std::thread::sleep(std::time::Duration::from_millis(20));
    setup.write("other/a", "new")?;
    setup.deliver("other")?;
    assert_eq!(setup.deliver("checkout")?.written, 0);
    std::thread::sleep(std::time::Duration::from_millis(20));
    setup.write("checkout/a", "old")?;
    assert_eq!(setup.deliver("checkout")?.written, 1);
    Ok(())
}

#[test]
fn without_a_history_only_later_edits_arrive() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.history.forget("");
    setup.write("volume/files/table", "live")?;
    setup.write("checkout/table", "seed")?;
    setup.write("checkout/log", "seed")?;
    assert_eq!(setup.deliver("checkout")?.differing, ["files/log", "files/table"]);
    setup.write("checkout/added", "new")?;
    assert_eq!(setup.deliver("checkout")?.conflicts, ["files/added"]);
    assert_eq!(setup.overwrite("checkout/added")?.written, 1);
    assert_eq!(setup.read("volume/files/table").as_deref(), Some("live"));
    assert_eq!(setup.read("volume/files/log"), None);
    Ok(())
}

#[test]
fn a_mounted_file_keeps_its_inode() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.write("checkout/a", "longer")?;
    setup.deliver("checkout/a")?;
    let inode = setup.path("volume/files").metadata()?.ino();
    setup.write("checkout/a", "new")?;
    setup.deliver("checkout/a")?;
    assert_eq!(setup.path("volume/files").metadata()?.ino(), inode);
    assert_eq!(setup.read("volume/files").as_deref(), Some("new"));
    Ok(())
}

#[test]
fn a_copy_of_a_directory_spares_the_live_data_below_it() -> io::Result<()> {
    let (mut setup, mut archive, kept) =
        (Setup::new()?, Vec::new(), ["files/db".to_owned()].into());
    setup.write("checkout/db/table", "seed")?;
    setup.deliver("checkout")?;
    setup.write("volume/files/db/table", "live")?;
    setup.write("checkout/conf", "new")?;
    subtree::export(File::open(setup.path(""))?.as_fd(), "checkout", &mut archive)?;
    let root = File::open(setup.path("volume"))?;
    let mut staging = subtree::Staging::new(root.as_fd())?;
    staging.unpack(&archive[..], false)?;
    staging.install("files", "aside", &kept)?;
    setup.history.capture(root.as_fd(), "files", &kept, None)?;
    assert_eq!(setup.deliver("checkout")?.written, 0);
    assert_eq!(setup.read("volume/files/db/table").as_deref(), Some("live"));
    assert_eq!(setup.read("volume/files/conf").as_deref(), Some("new"));
    Ok(())
}

#[test]
fn a_new_clone_does_not_undo_what_a_task_wrote_before_the_conversion() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.write("volume/files/table", "live")?;
    setup.write("volume/files/conf", "old")?;
    setup.history.capture(File::open(setup.path("volume"))?.as_fd(), "files", &[].into(), None)?;
    setup.write("other/table", "seed")?;
    setup.write("other/conf", "old")?;
    assert_eq!(setup.deliver("other")?.differing, ["files/table"]);
    setup.write("other/conf", "new")?;
    assert_eq!(setup.deliver("other")?.conflicts, ["files/conf"]);
    assert_eq!(setup.overwrite("other/conf")?.written, 1);
    setup.write("other/conf", "newer")?;
    assert_eq!(setup.deliver("other")?.written, 1);
    assert_eq!(setup.read("volume/files/table").as_deref(), Some("live"));
    Ok(())
}

#[test]
fn a_backup_in_the_outdated_directory_does_not_reach_the_live_data() -> io::Result<()> {
    for (file, conflicts) in [
        ("balance", &["files/balance"][..]),
        ("unpaid", &["files/unpaid"]),
        ("queue/order", &["files/queue/order"]),
        ("log/1", &["files/log", "files/log/1"]),
    ] {
        let mut setup = Setup::new()?;
        setup.write("checkout/balance", "250")?;
        fs::create_dir(setup.path("checkout/queue"))?;
        setup.convert(None)?;
        setup.write(&format!("checkout/{file}"), "100")?;
        assert_eq!(setup.deliver("checkout")?.conflicts, conflicts);
        assert_ne!(setup.read(&format!("volume/files/{file}")).as_deref(), Some("100"));
        assert_eq!(setup.overwrite("checkout")?.conflicts, [""; 0]);
        assert_eq!(setup.read(&format!("volume/files/{file}")).as_deref(), Some("100"));
    }
    Ok(())
}

#[test]
fn an_author_edits_its_files_but_not_those_of_tasks() -> io::Result<()> {
    let mut setup = Setup::new()?;
    for name in ["conf/a", "conf/b", "data/seed"] {
        setup.write(&format!("checkout/{name}"), "first")?;
    }
    setup.convert(Some(setup.path("checkout").metadata()?.uid()))?;
    setup.write("volume/files/data/table", "live")?;
    fs::create_dir(setup.path("volume/files/conf/mount-point"))?;
    for name in ["conf/a", "conf/new/file", "data/seed", "top"] {
        setup.write(&format!("checkout/{name}"), "second")?;
    }
    assert_eq!(setup.deliver("checkout")?.written, 4);

    setup.write("checkout/data/journal", "old")?;
    setup.write("checkout/conf/b", "restored")?;
    File::open(setup.path("checkout/conf/b"))?.set_modified(UNIX_EPOCH)?;
    assert_eq!(setup.deliver("checkout")?.conflicts, ["files/conf/b", "files/data/journal"]);
    Ok(())
}

#[test]
fn an_edit_is_found_among_files_that_the_history_does_not_list() -> io::Result<()> {
    let mut setup = Setup::new()?;
    for name in ["conf/a", "data/table"] {
        setup.write(&format!("checkout/{name}"), "old")?;
        setup.write(&format!("volume/files/{name}"), "old")?;
    }
    setup.write("volume/files/data/table", "live")?;
    let pause = || std::thread::sleep(std::time::Duration::from_millis(20));
    pause();
    setup.history = serde_json::from_str(r#"{"files": {}, "untracked": ["files"]}"#)?;
    setup.history.complete(now_ms());
    pause();
    assert_eq!(setup.deliver("checkout")?.conflicts, [""; 0]);
    setup.write("checkout/conf/a", "new")?;
    assert_eq!(setup.deliver("checkout")?.conflicts, ["files/conf/a"]);
    assert_eq!(setup.overwrite("checkout/conf/a")?.written, 1);
    setup.write("checkout/conf/a", "newer")?;
    assert_eq!(setup.deliver("checkout")?.written, 1);
    assert_eq!(setup.read("volume/files/data/table").as_deref(), Some("live"));
    Ok(())
}

#[test]
fn a_draft_replaces_only_the_version_that_was_read() -> io::Result<()> {
    let mut setup = Setup::new()?;
    setup.write("checkout/a", "seed")?;
    setup.deliver("checkout")?;
    setup.write("other/draft", "edited")?;
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o440);
    setup.write("volume/files/a", "live")?;
    fs::set_permissions(setup.path("volume/files/a"), mode)?;
    for (read, result) in [("seed", "live"), ("live", "edited")] {
        let mut archive = Vec::new();
        Scan::of_draft("files/a", read.as_bytes(), &setup.path("other/draft"), false)?
            .write(false, &mut archive)?;
        assert_eq!(setup.apply(&archive)?.conflicts.is_empty(), result == "edited");
        assert_eq!(setup.read("volume/files/a").as_deref(), Some(result));
    }
    assert_eq!(setup.path("volume/files/a").metadata()?.mode() & 0o777, 0o440);
    assert_eq!(setup.deliver("checkout")?.written, 0);
    setup.write("checkout/a", "new")?;
    assert_eq!(setup.deliver("checkout")?.conflicts, ["files/a"]);
    Ok(())
}

#[test]
fn lists_and_histories_have_a_limit() -> io::Result<()> {
    let list = |count: usize| {
        let deleted = vec!["\"a\""; count].join(",");
        reencode_list(
            format!(r#"{{"at":0,"mounts":[],"files":{{}},"deleted":[{deleted}]}}"#).as_bytes(),
        )
    };
    assert!(list(FILES_MAX).is_ok() && list(FILES_MAX + 1).is_err());

    let mut setup = Setup::new()?;
    setup.write("checkout/a", "first")?;
    setup.deliver("checkout")?;
    let old = setup.history.files["files/a"].clone();
    setup.history.files.insert("x".repeat(PATH_BYTES_MAX), old);
    setup.write("checkout/b", "second")?;
    assert_eq!(setup.deliver("checkout")?.written, 1);
    assert_eq!(Vec::from_iter(setup.history.files.keys()), ["files", "files/a", "files/b"]);
    Ok(())
}
