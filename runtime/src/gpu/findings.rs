//! What the doctor says of GPUs.

use super::Gpus;
use crate::doctor::Finding;

const NAME: &str = "gpus";

/// Writes a description of NVIDIA's.
const DESCRIBE: &str = "nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml";

/// How they stand, for an agent of this user.
pub fn findings(gpus: &Gpus, uid: u32) -> Vec<Finding> {
    let shown: Vec<_> = gpus.all.iter().map(|gpu| format!("{} ({})", gpu.id, gpu.vendor)).collect();
    let shown = shown.join(", ");
    let is_nvidias = gpus.all.iter().any(|gpu| gpu.vendor == "nvidia");
    let first = match gpus.all.len() {
        0 => Finding::ok(NAME, "none found: jobs with --gpus run on other nodes"),
        _ if uid != 0 => {
            let what = format!("{shown}: GPU jobs need an agent that runs as root");
            Finding::warn(NAME, what, "sudo starling up")
        }
        _ if is_nvidias && !gpus.described => {
            let what = format!("{shown}: containers get no driver libraries with them");
            let fix = format!("{DESCRIBE}   then restart the agent: starling down && starling up");
            Finding::warn(NAME, what, fix)
        }
        _ => Finding::ok(NAME, shown),
    };
    let flaw = |flaw: &String| {
        Finding::warn(NAME, flaw.clone(), format!("{DESCRIBE}   regenerates the NVIDIA CDI spec"))
    };
    std::iter::once(first).chain(gpus.flaws.iter().map(flaw)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::State;
    use crate::gpu::Gpu;

    #[test]
    fn what_would_not_work_has_a_fix() {
        let gpu = |vendor: &str| Gpu {
            id: "/dev/x0".to_owned(),
            names: ["0".to_owned()].into(),
            vendor: vendor.to_owned(),
            parts: Default::default(),
        };
        let of = |vendor: &str, described, uid| {
            let gpus = Gpus { all: vec![gpu(vendor)], described, flaws: Vec::new() };
            let found = findings(&gpus, uid);
            assert!(found.len() == 1 && found[0].what.starts_with("/dev/x0"), "{found:?}");
            (found[0].state, found[0].fix.clone().unwrap_or_default())
        };
        assert_eq!(of("nvidia", true, 0), (State::Ok, String::new()));
        assert_eq!(of("amd", false, 0), (State::Ok, String::new()));
        let (state, fix) = of("nvidia", false, 0);
        assert!(state == State::Warn && fix.starts_with("nvidia-ctk cdi generate"), "{fix}");
        assert_eq!(of("nvidia", true, 1000).0, State::Warn);
        let flawed = Gpus { flaws: vec!["x.json cannot be used".to_owned()], ..Gpus::default() };
        let states = findings(&flawed, 0).into_iter().map(|finding| finding.state);
        assert_eq!(states.collect::<Vec<_>>(), [State::Ok, State::Warn]);
    }
}
