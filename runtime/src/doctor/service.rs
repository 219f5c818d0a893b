//! What is around the agent: its unit, its user's session, other engines.

use super::{Finding, Ground, Host, Unit};
use crate::cgroup::{Layout, Standing};

const UNIT: &str = "systemd unit";

pub(super) fn findings(host: &Host) -> Vec<Finding> {
    let mut found = Vec::new();
    match &host.unit {
        _ if !host.ground.systemd => {}
        Some(unit) => found.push(of_unit(unit, host)),
        None if host.ground.is_root() => {
            let what = "no unit is installed, so the agent will not start after a reboot";
            found.push(Finding::warn(UNIT, what, "starling service install"));
        }
        None => {}
    }
    if host.ground.user_manager && !host.ground.is_root() {
        found.push(lingering(host));
    }
    found.extend(host.engines.iter().map(|(name, socket)| {
        let what = format!(
            "{name} is also present ({}): its workloads are not subtracted from this node's \
             capacity",
            socket.display()
        );
        Finding::ok("other engines", what)
    }));
    found
}

fn of_unit(unit: &Unit, host: &Host) -> Finding {
    let name = &unit.name;
    let systemctl = if host.ground.is_root() { "systemctl" } else { "systemctl --user" };
    let needs = |setting: &str, consequence: &str| {
        let fix = format!("{systemctl} edit {name}   add {setting} under [Service]");
        Finding::warn(UNIT, format!("{name} lacks {setting}: {consequence}"), fix)
    };
    // Root's keeper and tasks leave the unit's cgroup, so these settings do not affect them.
    if !host.ground.is_root() {
        if unit.kill_mode.as_deref() != Some("process") {
            return needs("KillMode=process", "a restart of the agent kills its tasks");
        }
        if matches!(unit.delegate.as_deref(), None | Some("" | "no" | "false" | "off" | "0")) {
            return needs("Delegate=yes", "systemd may undo the limits of tasks");
        }
        if unit.delegate_subgroup.as_deref() != Some("agent") {
            let consequence = "it cannot restart while tasks run (the setting needs systemd 254)";
            return needs("DelegateSubgroup=agent", consequence);
        }
    }
    if !unit.enabled {
        let what = format!("{name} is disabled, so the agent will not start after a reboot");
        return Finding::warn(UNIT, what, format!("{systemctl} enable {name}"));
    }
    Finding::ok(UNIT, format!("{name} is enabled, and tasks survive its restart"))
}

/// The warning for a user without lingering, if the tasks run under that user's systemd instance.
pub fn logout_warning(layout: &Layout, ground: &Ground) -> Option<String> {
    let Standing::Delegated { base } = &layout.unified.as_ref()?.standing else { return None };
    let manager = format!("user@{}.service", ground.uid);
    base.iter().any(|part| part == manager.as_str()).then(|| {
        format!(
            "systemd stops the agent and its tasks when {} logs out; `loginctl enable-linger` \
             prevents that",
            ground.user
        )
    })
}

fn lingering(host: &Host) -> Finding {
    const NAME: &str = "lingering";
    if host.lingers {
        return Finding::ok(
            NAME,
            format!("processes of {} keep running after logout", host.ground.user),
        );
    }
    let what = logout_warning(&host.layout, &host.ground).unwrap_or_else(|| {
        "the last logout removes the agent's default socket, and stops the agent if it runs \
         under `systemd-run --user` or logind has KillUserProcesses=yes"
            .to_owned()
    });
    Finding::warn(NAME, what, "loginctl enable-linger")
}

/// What a unit's files say, main file first, later ones over earlier ones.
pub(super) fn read_unit(name: &str, texts: &[String]) -> Unit {
    let mut unit = Unit { name: name.to_owned(), ..Unit::default() };
    for text in texts {
        let mut section = "";
        for line in text.lines().map(str::trim) {
            if line.starts_with('[') {
                section = line;
            }
            let Some((key, value)) = line.split_once('=').filter(|_| section == "[Service]") else {
                continue;
            };
            match key.trim() {
                "KillMode" => unit.kill_mode = Some(value.trim().to_owned()),
                "Delegate" => unit.delegate = Some(value.trim().to_owned()),
                "DelegateSubgroup" => unit.delegate_subgroup = Some(value.trim().to_owned()),
                _ => {}
            }
        }
    }
    unit
}
