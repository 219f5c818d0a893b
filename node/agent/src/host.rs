//! This host: what it has, its clocks, systemd, and the launches of its runtime.

pub mod authority;
pub(crate) mod budget;
pub mod checkout;
pub mod clock;
pub mod dockerd;
pub(crate) mod grants;
pub(crate) mod hooks;
pub mod launch;
#[cfg(test)]
pub(crate) mod mock_server;
pub(crate) mod paths;
pub mod programs;
pub mod systemd;
pub(crate) mod tls;
pub mod usage;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use std::{fs, thread};

use gossip_core::limits::LimitKind;
use runtime::cgroup::Layout;
use runtime::doctor::{self, Finding, Ground, State};
use runtime::gpu::Gpus;
use starling_core::gpus::Gpu;
use starling_core::stock::PRESSURE_USUAL;

/// Kept back for the host itself, as a part of its memory.
const MEMORY_KEPT_PERCENT: u64 = 10;

/// What is offered where the host does not say how much memory it has.
const MEMORY_UNKNOWN: u64 = 512 << 20;

/// NVIDIA's unit that writes the CDI file at boot, and how long a starting agent waits for it.
const CDI_UNIT: &str = "nvidia-cdi-refresh.service";
const CDI_TIMEOUT: Duration = Duration::from_secs(15);
const CDI_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often, and for how long after its start, the agent looks for more GPUs.
const GPU_SCAN_INTERVAL: Duration = Duration::from_secs(5);
const GPU_SCAN_PERIOD: Duration = Duration::from_secs(600);

/// Probed once, because a start needs it several times.
static GROUND: LazyLock<Ground> = LazyLock::new(Ground::probe);

/// All cores this process may use, in thousandths.
pub(crate) fn cpu_milli() -> u64 {
    thread::available_parallelism().map_or(1000, |cores| cores.get() as u64 * 1000)
}

/// Memory to offer: all but a tenth.
pub(crate) fn memory_bytes() -> u64 {
    offered_memory(usage::memory().map_or(MEMORY_UNKNOWN, |memory| memory.mem_total))
}

pub(crate) fn offered_memory(total: u64) -> u64 {
    total / 100 * (100 - MEMORY_KEPT_PERCENT)
}

/// The GPUs to offer at start. Waits for a pending CDI file, so that tasks that restart after a
/// boot get the driver's libraries.
pub(crate) async fn gpus(directories: Vec<PathBuf>) -> Gpus {
    if systemd::is_booted() && Path::new("/usr/bin/nvidia-ctk").exists() {
        let written = async {
            while systemd::property(Some(CDI_UNIT), "Job").await.is_ok_and(|job| !job.is_empty()) {
                tokio::time::sleep(CDI_POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(CDI_TIMEOUT, written).await.is_err() {
            tracing::warn!(unit = CDI_UNIT, "starting before the CDI file has been refreshed");
        }
    }
    scan_gpus(directories).await
}

/// Returns true as soon as a GPU appears or gets new names, and false after the scan period.
pub(crate) async fn gpus_added(known: &Gpus, directories: &[PathBuf]) -> bool {
    let deadline = Instant::now() + GPU_SCAN_PERIOD;
    while Instant::now() < deadline {
        tokio::time::sleep(GPU_SCAN_INTERVAL).await;
        let found = scan_gpus(directories.to_vec()).await;
        // While a CDI file is being replaced, the scan falls back to the device nodes.
        if known.described && !found.described {
            continue;
        }
        for new in &found.all {
            if !known.all.iter().any(|old| old.id == new.id && old.names == new.names) {
                return true;
            }
        }
    }
    false
}

/// The GPUs to offer: none where this is no agent of root, which alone gives out devices.
async fn scan_gpus(directories: Vec<PathBuf>) -> Gpus {
    let look = move || {
        let mut gpus = Gpus::find(&directories);
        if !rustix::process::geteuid().is_root() {
            gpus.all.clear();
        }
        gpus
    };
    tokio::task::spawn_blocking(look).await.unwrap_or_default()
}

/// A GPU as the ledger knows it.
pub(crate) fn gpu(gpu: &runtime::gpu::Gpu) -> Gpu {
    Gpu { id: gpu.id.clone(), names: gpu.names.clone(), vendor: gpu.vendor.clone() }
}

/// The processors that are switched on, as the kernel lists them.
pub(crate) fn show_processors() -> String {
    let text = fs::read_to_string("/sys/devices/system/cpu/online").unwrap_or_default();
    text.trim().to_owned()
}

/// The same, one by one.
pub(crate) fn processors() -> Vec<u32> {
    runtime::cgroup::processors(&show_processors()).collect()
}

/// The cgroup layout that applies to tasks. Call it after opening the runtime.
pub(crate) fn cgroup_layout(data: &Path) -> Layout {
    Layout::in_use(&data.join("run")).unwrap_or_else(|| Layout::probe().unwrap_or_default())
}

/// What of the finer limits this host has no controller for, each with the reason. Whether
/// the kernel has each file is seen when a task starts.
pub(crate) fn lacks(layout: &Layout) -> BTreeMap<LimitKind, String> {
    let held = layout.enforces();
    let kinds = [
        (LimitKind::High, held.memory_high()),
        (LimitKind::Cpuset, held.cpuset),
        (LimitKind::Io, held.io.clone()),
        (LimitKind::IoWeight, held.io),
        (LimitKind::Swap, held.memory.clone()),
        (LimitKind::Reservation, held.memory),
    ];
    kinds
        .into_iter()
        .filter(|(_, held)| !held.holds())
        .map(|(kind, held)| (kind, held.why))
        .collect()
}

/// The limits that a job may ask for and this host may fail to enforce, by the doctor's names.
const LIMITS: [&str; 4] = ["cpu limit", "memory limit", "pids limit", "tracking"];

/// What this host cannot enforce of a job's limits, and what its tasks can do to the
/// agent, each in a sentence.
pub(crate) fn warnings(layout: &Layout) -> Vec<String> {
    let open = doctor::processes(&runtime::Facts::probe(), &GROUND);
    let open = open.into_iter().filter(|finding| finding.state != State::Ok);
    let mut warnings: Vec<_> =
        unenforced(layout).into_iter().chain(open).map(|finding| finding.what).collect();
    let is_limited = |layout: &Layout| layout.enforces().memory.holds();
    if !is_limited(layout) && Layout::probe().is_ok_and(|probed| is_limited(&probed)) {
        warnings.push(
            "tasks do not use the cgroups available to this agent; run `starling down \
             --stop-tasks` and start it again to switch"
                .to_owned(),
        );
    }
    let enforced = layout.enforces();
    let uncapped = [("memory", enforced.memory), ("process ids", enforced.pids)];
    let uncapped: Vec<_> =
        uncapped.iter().filter(|(_, limit)| !limit.holds()).map(|(name, _)| *name).collect();
    if !uncapped.is_empty() {
        warnings.push(format!(
            "tasks are neither capped nor evicted when they use up this host's {}; \
             see `starling doctor`",
            uncapped.join(" or ")
        ));
    }
    warnings.extend(doctor::logout_warning(layout, &GROUND).filter(|_| !GROUND.lingers()));
    warnings
}

/// Whether CPU, memory and number of processes of each task are held to their limits.
pub(crate) fn enforces_limits(layout: &Layout) -> bool {
    unenforced(layout).iter().all(|finding| finding.name == "tracking")
}

fn unenforced(layout: &Layout) -> Vec<Finding> {
    let mut found = doctor::limits(layout, &GROUND);
    found.retain(|finding| finding.state != State::Ok && LIMITS.contains(&finding.name));
    found
}

/// A user of this host, as `USER[:GROUP]` by name or number; the user's own group where none
/// is said. None if there is no such user or group.
pub(crate) fn user(text: &str) -> Option<runtime::User> {
    let passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let group = fs::read_to_string("/etc/group").unwrap_or_default();
    user_in(text, &passwd, &group)
}

fn user_in(text: &str, passwd: &str, groups: &str) -> Option<runtime::User> {
    let (user, group) = text.split_once(':').map_or((text, None), |(u, g)| (u, Some(g)));
    let field = |line: &str, at: usize| line.split(':').nth(at)?.parse::<u32>().ok();
    let named = |file: &str, name: &str| {
        file.lines().find(|line| line.split(':').next() == Some(name)).map(str::to_owned)
    };
    let numbered =
        |uid: u32| passwd.lines().find(|line| field(line, 2) == Some(uid)).map(str::to_owned);
    // A name goes before a number, as for chown.
    let line = named(passwd, user);
    let uid = match &line {
        Some(line) => field(line, 2)?,
        None => user.parse().ok()?,
    };
    let gid = match group {
        Some(group) => match named(groups, group) {
            Some(line) => field(&line, 2)?,
            None => group.parse().ok()?,
        },
        None => line.or_else(|| numbered(uid)).and_then(|line| field(&line, 3))?,
    };
    // The kernel takes the greatest number for "as it is".
    (uid != u32::MAX && gid != u32::MAX).then_some(runtime::User { uid, gid })
}

/// The worst of the kernel's pressure stall information, in percent, where it has that and it is much.
pub(crate) fn pressure() -> Option<u8> {
    let of = |kind| stalled(&std::fs::read_to_string(format!("/proc/pressure/{kind}")).ok()?);
    ["cpu", "memory", "io"].into_iter().filter_map(of).max().filter(|it| *it > PRESSURE_USUAL)
}

/// `some avg10=1.67 avg60=6.01 avg300=13.12 …`: the last, for a burst is no reason to go elsewhere.
fn stalled(text: &str) -> Option<u8> {
    text.split_once("avg300=")?.1.split_once('.')?.0.parse().ok()
}

pub use runtime::trim_heaps;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_is_that_of_some_over_five_minutes() {
        let text = "some avg10=1.67 avg60=6.01 avg300=13.12 total=8\nfull avg10=0.00 avg300=2.00";
        assert_eq!([text, ""].map(stalled), [Some(13), None]);
    }

    #[test]
    fn users_are_named_or_numbered_and_never_guessed() {
        let passwd = "root:x:0:0::/:/bin/sh\nweb:x:33:34::/:/bin/sh\n7777777777:x:0:0::/:/bin/sh\n";
        let groups = "root:x:0:\ndata:x:60:\n";
        for (text, wanted) in [
            ("web", Some((33, 34))),
            ("33", Some((33, 34))),
            ("web:data", Some((33, 60))),
            ("4000:4000", Some((4000, 4000))),
            ("4000", None),
            ("nobody-here", None),
            ("web:nogroup", None),
            ("4294967295:0", None),
            ("4294967296:0", None),
            ("-1:0", None),
        ] {
            let found = user_in(text, passwd, groups).map(|user| (user.uid, user.gid));
            assert_eq!(found, wanted, "{text}");
        }
    }
}
