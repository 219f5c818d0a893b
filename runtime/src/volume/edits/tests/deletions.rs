//! Which files a checkout deletes from a volume.

use super::*;

impl Setup {
    fn with(files: &[&str]) -> io::Result<Self> {
        let mut setup = Self::new()?;
        files.iter().try_for_each(|name| setup.write(&format!("checkout/{name}"), name))?;
        setup.deliver("checkout").map(|_| setup)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name)).or_else(|_| fs::remove_dir_all(self.path(name)))
    }

    fn live<'a>(&self, files: &[&'a str]) -> Vec<&'a str> {
        let is_live = |name: &&str| self.path(&format!("volume/files/{name}")).exists();
        files.iter().copied().filter(is_live).collect()
    }

    /// Makes `source` a clone with these tracked files. `HEAD` is the first of its `commits`.
    fn clone_to(&mut self, source: &str, commits: &[u64], files: &[&str]) -> io::Result<()> {
        files.iter().try_for_each(|name| self.write(&format!("{source}/{name}"), name))?;
        let paths = files.iter().map(|name| self.path(source).join(name));
        let files = paths.map(|path| checkout::blob_id(&path, false).map(|id| (path, id)));
        let (ancestors, files) =
            (commits.iter().copied().collect(), files.collect::<Result<_, _>>()?);
        self.commits.insert(self.path(source), Commit { id: commits[0], ancestors, files });
        Ok(())
    }
}

#[test]
fn only_what_no_task_changed_is_deleted() -> io::Result<()> {
    let files = ["stays", "same", "changed", "whole/a/b", "used/a", "last/a"];
    let mut setup = Setup::with(&files)?;
    setup.write("volume/files/changed", "task")?;
    setup.write("volume/files/used/table", "task")?;
    for name in ["same", "changed", "whole", "used", "last/a"] {
        setup.remove(&format!("checkout/{name}"))?;
    }
    let report = setup.deliver("checkout")?;
    assert_eq!(report.deleted, ["files/last/a", "files/same", "files/whole"]);
    assert_eq!(report.kept, ["files/changed", "files/used"]);
    assert_eq!(setup.live(&files), ["stays", "changed", "used/a"]);
    assert_eq!(setup.deliver("checkout")?.deleted, [""; 0]);
    Ok(())
}

#[test]
fn deleted_files_outlast_later_deletions_until_they_expire() -> io::Result<()> {
    let mut setup = Setup::with(&["stays", "whole/a", "b"])?;
    let [recent, expired] = [-1, 1]
        .map(|more| format!("volume/deleted/{}/x", now_ms() - (TRASH_DAYS + more) * 86_400_000));
    [&recent, &expired].into_iter().try_for_each(|path| setup.write(path, ""))?;
    let mut saved = Vec::new();
    for (name, file) in [("whole", "whole/a"), ("b", "b")] {
        setup.remove(&format!("checkout/{name}"))?;
        saved.push((setup.deliver("checkout")?.trash.unwrap_or_default(), file));
    }
    for (trash, file) in saved {
        assert_eq!(setup.read(&format!("volume/{trash}/files/{file}")).as_deref(), Some(file));
    }
    assert!(setup.path(&recent).exists() && !setup.path(&expired).exists());
    Ok(())
}

#[test]
fn a_checkout_deletes_no_file_that_it_never_had() -> io::Result<()> {
    let files = ["a", "b", "sub/c", "sub/d"];
    let mut setup = Setup::with(&files)?;
    setup.write("other/a", "a")?;
    setup.write("other/sub/c", "sub/c")?;
    assert_eq!(setup.deliver("other")?.kept, ["files/b", "files/sub/d"]);
    setup.remove("other/sub")?;
    setup.deliver("other")?;
    assert_eq!(setup.live(&files), files);
    Ok(())
}

#[test]
fn an_untouched_checkout_does_not_undo_a_deletion() -> io::Result<()> {
    let files = ["a", "sub/b"];
    let mut setup = Setup::with(&files)?;
    files.iter().try_for_each(|name| setup.write(&format!("other/{name}"), name))?;
    std::thread::sleep(std::time::Duration::from_millis(20));
    fs::rename(setup.path("checkout/sub"), setup.path("away"))?;
    setup.deliver("checkout")?;
    setup.deliver("other")?;
    assert_eq!(setup.live(&files), ["a"]);
    fs::rename(setup.path("away"), setup.path("checkout/sub"))?;
    setup.deliver("checkout")?;
    assert_eq!(setup.live(&files), files);
    Ok(())
}

#[test]
fn a_clone_deletes_only_what_a_descendant_commit_lacks() -> io::Result<()> {
    let files = ["a", "sub/tracked", "untracked"];
    let mut setup = Setup::new()?;
    setup.clone_to("checkout", &[2, 1], &files[..2])?;
    setup.write("checkout/untracked", "")?;
    setup.deliver("checkout")?;
    setup.clone_to("sparse", &[2, 1], &files[..2])?;
    setup.remove("sparse/sub")?;
    setup.deliver("sparse")?;
    assert_eq!(setup.live(&files), files);
    for (clone, commits, live) in [
        ("old", &[1][..], &files[..]),
        ("branch", &[3, 1], &files),
        ("shallow", &[4], &files),
        ("new", &[4, 2, 1], &["a", "untracked"]),
    ] {
        setup.clone_to(clone, commits, &["a"])?;
        setup.deliver(clone)?;
        assert_eq!(setup.live(&files), live, "{clone}");
    }
    Ok(())
}

#[test]
fn a_converted_file_is_deleted_only_if_it_is_known_to_be_source() -> io::Result<()> {
    let files = ["a", "tracked", "untracked"];
    // A history of the previous release has no holders, like one that no delivery has followed.
    for (is_author, is_recorded, live) in
        [(true, true, &files[..1]), (false, true, &["a", "untracked"]), (true, false, &files)]
    {
        let mut setup = Setup::new()?;
        setup.clone_to("checkout", &[1], &files[..2])?;
        setup.write("checkout/untracked", "")?;
        setup.convert(is_author.then_some(setup.path("checkout").metadata()?.uid()))?;
        if is_recorded {
            setup.deliver("checkout")?;
        }
        files[1..].iter().try_for_each(|name| setup.remove(&format!("checkout/{name}")))?;
        setup.deliver("checkout")?;
        assert_eq!(setup.live(&files), live, "{is_author} {is_recorded}");
    }
    Ok(())
}

#[test]
fn a_tracked_file_that_a_task_wrote_before_the_conversion_stays() -> io::Result<()> {
    let files = ["a", "source", "db", "sub/db"];
    for deleter in ["checkout", "other"] {
        let mut setup = Setup::new()?;
        setup.clone_to("checkout", &[1], &files)?;
        files[2..].iter().try_for_each(|name| setup.write(&format!("checkout/{name}"), "rows"))?;
        setup.convert(None)?;
        setup.deliver("checkout")?;
        setup.remove(deleter)?;
        setup.clone_to(deleter, &[2, 1], &["a"])?;
        setup.deliver(deleter)?;
        assert_eq!(setup.live(&files), ["a", "db", "sub/db"], "{deleter}");
    }
    Ok(())
}

#[test]
fn deleting_everything_needs_an_overwrite() -> io::Result<()> {
    let mut setup = Setup::with(&["a"])?;
    setup.remove("checkout")?;
    setup.deliver("checkout")?;
    fs::create_dir(setup.path("checkout"))?;
    assert_eq!(setup.scan("checkout", &[])?.emptied, [setup.path("checkout")]);
    setup.deliver("checkout")?;
    assert_eq!(setup.live(&["a"]), ["a"]);
    assert_eq!(setup.overwrite("checkout")?.deleted, ["files/a"]);
    Ok(())
}
