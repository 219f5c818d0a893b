//! Checkouts in a temporary directory.

use std::os::unix::fs::symlink;
use std::process::Command;
use std::{fs, io};

use super::*;

struct Machine(tempfile::TempDir);

impl Machine {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn checkout(&self, name: &str, text: &str) -> io::Result<Checkout> {
        let (directory, file) = (self.path(name), self.path(name).join("compose.yaml"));
        fs::create_dir_all(&directory)?;
        fs::write(&file, text)?;
        Ok(describe("one".to_owned(), &directory, &[file]))
    }

    fn clone_of(&self, remote: &str, name: &str, path: &str) -> io::Result<Checkout> {
        fs::create_dir(self.path(name))?;
        for arguments in [&["init", "-q"][..], &["remote", "add", "origin", remote]] {
            let git = Command::new("git").current_dir(self.path(name)).args(arguments).status()?;
            assert!(git.success());
        }
        let machine = Some(name.to_owned());
        Ok(Checkout { machine, ..self.checkout(&format!("{name}/{path}"), name)? })
    }
}

#[test]
fn a_name_or_a_path_on_another_machine_is_no_evidence() -> io::Result<()> {
    let machine = Machine(tempfile::tempdir()?);
    let wiki = machine.checkout("wiki/docker", "same")?;
    assert!(recognises(&machine.checkout("wiki/docker", "edited")?, &wiki));
    assert!(!recognises(&machine.checkout("shop/docker", "same")?, &wiki));
    assert!(!recognises(&Checkout { machine: Some("two".to_owned()), ..wiki.clone() }, &wiki));
    assert!(!recognises(&wiki, &Checkout::default()));
    Ok(())
}

#[test]
fn a_moved_checkout_is_recognised_but_not_the_successor_of_a_deleted_one() -> io::Result<()> {
    let machine = Machine(tempfile::tempdir()?);
    let wiki = machine.checkout("old/docker", "wiki")?;
    let (copy, shop) =
        (machine.checkout("copy/docker", "wiki")?, machine.checkout("shop/docker", "shop")?);
    fs::rename(machine.path("old"), machine.path("new"))?;
    assert!(recognises(&machine.checkout("new/docker", "edited")?, &wiki));
    assert!(recognises(&copy, &wiki));
    assert!(!recognises(&shop, &wiki));
    symlink("new", machine.path("old"))?;
    assert!(recognises(&machine.checkout("new/docker", "edited")?, &wiki));
    Ok(())
}

#[test]
fn releases_behind_a_current_link_are_one_checkout() -> io::Result<()> {
    for (releases, target) in
        [("releases/", "releases/1"), ("releases/", "releases/2/shop"), ("", "2")]
    {
        let machine = Machine(tempfile::tempdir()?);
        let release = |name: &str| machine.checkout(&format!("app/{releases}{name}/shop"), name);
        let (first, second) = (release("1")?, release("2")?);
        assert!(!recognises(&second, &first));
        symlink(target, machine.path("app/current"))?;
        assert!(recognises(&second, &first), "{target}");
        assert!(!recognises(&machine.checkout("other/shop", "")?, &first));
    }
    Ok(())
}

#[test]
fn clones_need_the_same_remote_and_path() -> io::Result<()> {
    let machine = Machine(tempfile::tempdir()?);
    let known = machine.clone_of("git@git.example.com:team/site.git", "laptop", "wiki/docker")?;
    for (number, (remote, path, is_same)) in [
        ("https://ci:token@Git.Example.com/team/site", "wiki/docker", true),
        ("ssh://git@git.example.com:2222/team/site.git/", "wiki/docker", true),
        ("git.example.com:team/site", "wiki/docker", true),
        ("git@git.example.com:team/site.git", "shop/docker", false),
        ("git@git.example.com:other/site.git", "wiki/docker", false),
        ("git@example.org:team/site.git", "wiki/docker", false),
    ]
    .into_iter()
    .enumerate()
    {
        let clone = machine.clone_of(remote, &number.to_string(), path)?;
        assert_eq!(recognises(&clone, &known), is_same, "{remote} {path}");
    }
    Ok(())
}

#[test]
fn a_remote_that_is_a_path_means_something_else_on_another_machine() {
    let at = |remote, machine, top| address(remote, machine, Path::new(top));
    assert_eq!(at("../site.git", "a", "/srv/one"), at("file:///srv/site", "a", "/home/two"));
    assert_ne!(at("../site.git", "a", "/srv/one"), at("../site.git", "a", "/opt/two"));
    assert_ne!(at("/srv/site.git", "a", "/srv/one"), at("/srv/site.git", "b", "/srv/one"));
}
