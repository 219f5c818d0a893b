//! The programs that a full member needs, and how each package manager installs them.

/// A program, and its package for apt, dnf, zypper, pacman and apk.
const PROGRAMS: [(&str, [&str; 5]); 6] = [
    ("restic", ["restic"; 5]),
    ("mke2fs", ["e2fsprogs"; 5]),
    ("resize2fs", ["e2fsprogs", "e2fsprogs", "e2fsprogs", "e2fsprogs", "e2fsprogs-extra"]),
    ("losetup", ["mount", "util-linux", "util-linux", "util-linux", "losetup"]),
    ("git", ["git", "git-core", "git-core", "git", "git"]),
    ("ssh", ["openssh-client", "openssh-clients", "openssh-clients", "openssh", "openssh-client"]),
];

/// Each one's program, and its commands that install packages and that refresh their list.
const MANAGERS: [(&str, &str, &str); 5] = [
    (
        "apt-get",
        "DEBIAN_FRONTEND=noninteractive NEEDRESTART_MODE=l apt-get install -qy --no-install-recommends --no-remove -o DPkg::Lock::Timeout=120",
        "apt-get update -q -o Acquire::Retries=0 --error-on=any",
    ),
    ("dnf", "dnf install -qy --setopt=install_weak_deps=False", "dnf makecache -qy"),
    (
        "zypper",
        "zypper --non-interactive install --no-recommends",
        "zypper --non-interactive refresh",
    ),
    // A refresh without a full upgrade can break the system.
    ("pacman", "pacman -S --needed --noconfirm", "true"),
    ("apk", "apk add", "apk update"),
];

/// A script that prints those of the programs and the package managers that the host has.
pub(super) fn find_script() -> String {
    let names = PROGRAMS.iter().map(|own| own.0).chain(MANAGERS.iter().map(|own| own.0));
    let names = Vec::from_iter(names.chain(["tar", "gzip"])).join(" ");
    // BusyBox's losetup has no long options.
    let is_usable = "{ [ $name != losetup ] || losetup --version; }";
    format!(
        "for name in {names}; do {{ command -v $name && {is_usable}; }} >/dev/null 2>&1 && printf '%s ' $name; done"
    )
}

/// The programs that are not in the output of [`find_script`].
pub(super) fn missing(found: &str) -> Vec<&'static str> {
    PROGRAMS.iter().map(|own| own.0).filter(|name| !has(found, name)).collect()
}

pub(super) fn has(found: &str, program: &str) -> bool {
    found.split_whitespace().any(|own| own == program)
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Installation {
    pub(super) manager: &'static str,
    pub(super) packages: Vec<&'static str>,
    pub(super) script: String,
}

impl Installation {
    /// `None` if nothing is missing, or if the host has no known package manager.
    pub(super) fn of(found: &str) -> Option<Self> {
        let (index, &(manager, install, refresh)) =
            MANAGERS.iter().enumerate().find(|(_, own)| has(found, own.0))?;
        let lacking = PROGRAMS.iter().filter(|(name, _)| !has(found, name));
        let mut packages = Vec::from_iter(lacking.map(|(_, names)| names[index]));
        packages.dedup();
        let all = packages.join(" ");
        // A lost connection must not interrupt it, and one unknown package must not stop the others.
        let script = format!(
            "trap '' HUP PIPE; {{ {install} {all} || {{ {refresh}; {install} {all}; }} || \
             for name in {all}; do {install} $name; done; }} </dev/null >&2"
        );
        (!packages.is_empty()).then_some(Self { manager, packages, script })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_known_manager_installs_what_is_missing() {
        let packages =
            |found| Installation::of(found).map(|own| (own.manager, own.packages.join(" ")));
        assert_eq!(
            packages("losetup git dnf"),
            Some(("dnf", "restic e2fsprogs openssh-clients".to_owned()))
        );
        assert_eq!(packages("restic mke2fs resize2fs losetup git ssh apt-get"), None);
        assert_eq!(packages("ssh"), None);
        assert_eq!(missing("restic mke2fs resize2fs losetup ssh-agent"), ["git", "ssh"]);
    }
}
