//! `--security-opt`: Docker's and Podman's words for what a container is kept from.
//!
//! Each either is what is done anyway, or becomes trust that a node must grant, or is
//! refused. None is ever left out in silence: whoever asks for less than Docker's usual
//! confinement gets it by name, and whoever asks for more is told.

use gossip_core::container::Trust;

/// What one of them asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityWord {
    /// What is done anyway.
    Usual,
    /// What only a node that trusts its jobs grants.
    Trusted(Trust),
    /// Whether setuid programs gain nothing.
    NoNewPrivileges(bool),
}

/// Reads `seccomp=unconfined`, `no-new-privileges`, `label:disable` and their kin.
pub fn option(text: &str) -> Result<SecurityWord, String> {
    let at = text.find(['=', ':']);
    let (name, value) = at.map_or((text, ""), |at| (&text[..at], &text[at + 1..]));
    let refused = |why: &str| Err(why.to_owned());
    match (name, value) {
        ("no-new-privileges", "" | "true" | "1") => Ok(SecurityWord::NoNewPrivileges(true)),
        ("no-new-privileges", "false" | "0") => Ok(SecurityWord::NoNewPrivileges(false)),
        ("seccomp", "unconfined") => Ok(SecurityWord::Trusted(Trust::AllCalls)),
        ("seccomp", "builtin" | "default") => Ok(SecurityWord::Usual),
        ("seccomp", _) => refused("custom profiles are not supported; use builtin or unconfined"),
        ("systempaths", "unconfined") => Ok(SecurityWord::Trusted(Trust::SystemPaths)),
        // Podman's name for the same.
        ("unmask", "ALL" | "all") => Ok(SecurityWord::Trusted(Trust::SystemPaths)),
        ("mask" | "unmask", _) => {
            refused("individual paths cannot be unmasked; systempaths=unconfined unmasks all")
        }
        // No profile is loaded, so there is none to do without.
        ("apparmor", "unconfined") | ("label", "disable") => Ok(SecurityWord::Usual),
        ("apparmor", _) => refused(
            "AppArmor profiles are not supported; containers use a user namespace, reduced \
             capabilities and seccomp",
        ),
        ("label", _) => refused(
            "SELinux labels are not supported; containers use a user namespace, reduced \
             capabilities and seccomp",
        ),
        _ => refused(
            "unknown option; use seccomp=unconfined, systempaths=unconfined or no-new-privileges",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_asked_for_is_granted_by_name_or_refused() {
        use SecurityWord::{NoNewPrivileges, Trusted, Usual};
        for (text, word) in [
            ("no-new-privileges", NoNewPrivileges(true)),
            ("no-new-privileges=false", NoNewPrivileges(false)),
            ("no-new-privileges:true", NoNewPrivileges(true)),
            ("no-new-privileges=true", NoNewPrivileges(true)),
            ("seccomp=unconfined", Trusted(Trust::AllCalls)),
            ("seccomp:unconfined", Trusted(Trust::AllCalls)),
            ("seccomp=builtin", Usual),
            ("systempaths=unconfined", Trusted(Trust::SystemPaths)),
            ("unmask=ALL", Trusted(Trust::SystemPaths)),
            ("apparmor=unconfined", Usual),
            ("label=disable", Usual),
            ("label:disable", Usual),
        ] {
            assert_eq!(option(text), Ok(word), "{text}");
        }
        for (text, why) in [
            ("seccomp=/etc/profile.json", "builtin or unconfined"),
            ("apparmor=docker-default", "AppArmor"),
            ("label=type:svirt_t", "SELinux"),
            ("unmask=/proc/acpi", "systempaths=unconfined"),
            ("writable-cgroups=true", "unknown option"),
            ("", "unknown option"),
        ] {
            let told = option(text).expect_err(text);
            assert!(told.contains(why), "{text}: {told}");
        }
    }
}
