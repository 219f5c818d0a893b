//! Finds the tasks that use a volume from their records, without a runtime or an agent.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;

use super::VOLUMES;
use crate::{Mount, TaskId, order, proc, record, spare};

/// The main processes of the running tasks that mount anything at or below `path`. Blocks.
pub fn users(runtime: &Path, path: &Path) -> io::Result<Vec<i32>> {
    let tasks = order::open_below(order::open_directory(runtime)?, order::TASKS)?;
    let boot = proc::boot_id()?;
    let is_inside = |mount: &Mount| match mount {
        Mount::Bind { source, .. } => source.starts_with(path),
        Mount::Volume { name, .. } => runtime.join(VOLUMES).join(name).starts_with(path),
        Mount::Tmpfs { .. } => false,
    };
    let process = |id: TaskId| {
        let task = spare::hold(&tasks, &id).ok()?;
        let (main, _) = record::main_process(task.as_fd(), &boot).ok()??;
        let mut launch = record::read_launch(task.as_fd()).ok()?;
        launch.place.mounts_mut().iter().any(is_inside).then_some(main.pid)
    };
    let ids = spare::names(tasks.as_fd())?.into_iter();
    Ok(ids.filter_map(|name| name.into_string().ok()?.parse().ok()).filter_map(process).collect())
}
