//! Trees whose runtime directory is no more.

use std::sync::Barrier;

use super::*;
use crate::cgroup::deserted::hold;
use crate::cgroup::group::recreate_if_removed;

/// Where a tree is, in all hierarchies.
fn places(tree: &Tree) -> Vec<PathBuf> {
    let branches = tree.0.branches.iter();
    branches.map(|branch| branch.above.path().join(&tree.0.name)).collect()
}

#[test]
fn a_tree_that_nobody_holds_is_removed_unless_something_is_in_it() {
    for ground in Ground::each("deserted") {
        let [held, empty, used] = [1, 2, 3].map(|number| {
            let tag = format!("{:x}-{number:x}", std::process::id());
            Tree::open(&ground.tree.0.layout, &tag).expect("a tree")
        });
        let [_, _, slot] = [&held, &empty, &used].map(|it| Slot::make(it, "a").expect("a slot"));
        let mut child = shell(&slot, "echo in; exec sleep 600");
        assert_eq!(line(&mut child), "in");
        let [at, empty_at, used_at] = [&held, &empty, &used].map(places);
        let is_there = |at: &[PathBuf]| at.iter().any(|path| path.exists());
        drop((empty, slot, used));
        // A child that another test is just making holds all that this program has open.
        await_that("what nobody holds and nothing is in is removed", || {
            ground.tree.remove_deserted().expect("looked");
            !is_there(&empty_at)
        });
        assert!(is_there(&used_at), "{used_at:?}");
        assert!(at.iter().all(|path| path.exists()), "{at:?}");
        child.kill().expect("killed");
        child.wait().expect("waited");
        drop(held);
        // What has died leaves its group a moment later.
        await_that("what nobody holds is removed", || {
            ground.tree.remove_deserted().expect("looked");
            !is_there(&used_at) && !is_there(&at)
        });
    }
}

#[test]
fn a_group_that_is_removed_before_it_is_opened_is_created_again() {
    for ground in Ground::each("raced") {
        let above = &ground.tree.0.branches[0].dir;
        let (path, start) = (above.path().join("a"), Barrier::new(2));
        for _ in 0..200 {
            std::thread::scope(|scope| {
                let owner = scope.spawn(|| {
                    start.wait();
                    hold(above, "a")
                });
                start.wait();
                while std::fs::remove_dir(&path).is_err() && !owner.is_finished() {
                    std::hint::spin_loop();
                }
                owner.join().expect("no panic").expect("a group");
            });
            assert!(above.remove("a").expect("removed"));
        }
    }
}

#[test]
fn a_parent_that_is_removed_while_it_is_empty_is_created_again() {
    for ground in Ground::each("parent") {
        for branch in &ground.tree.0.branches {
            let mut is_first = true;
            let held = recreate_if_removed(|| {
                let (parent, _) = branch.dir.make("top")?;
                if std::mem::take(&mut is_first) {
                    assert!(branch.dir.remove("top").expect("removed"));
                }
                hold(&parent, "a")
            });
            assert!(held.expect("a group").0.path().exists());
            assert!(branch.remove("top").expect("removed"));
        }
    }
}
