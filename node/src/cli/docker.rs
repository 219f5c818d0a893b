//! Docker's words that mean nothing here, and what does instead: for the error that whoever
//! typed one gets.
//!
//! Words that mean the same are plain aliases of ours and do not stand here.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Flags of `docker run` and its kin, and of `podman run` where people know those better.
const FLAGS: [(&str, &str); 43] = [
    ("--annotation", LABELS),
    ("--attach", FOREGROUND),
    ("-a", FOREGROUND),
    ("--blkio-weight-device", "--blkio-weight is for all disks; --device-read-bps limits one"),
    ("--cgroup-parent", CGROUPS),
    ("--cgroupns", CGROUPS),
    ("--cpu-count", CORES),
    ("--cpu-percent", CORES),
    ("--cpu-period", CORES),
    ("--cpu-quota", CORES),
    ("--cpu-rt-period", REAL_TIME),
    ("--cpu-rt-runtime", REAL_TIME),
    ("--cpu-shares", "--reserve-cpu CORES sets the CPU share under contention"),
    ("-c", "--reserve-cpu CORES sets the CPU share under contention"),
    ("--cpuset-mems", "--cpuset-cpus LIST pins the task to CPUs; memory placement follows them"),
    ("--detach-keys", "Ctrl-P Ctrl-Q detaches from starling attach; the keys cannot be changed"),
    ("--device-cgroup-rule", "--device /dev/… adds one device of the node"),
    (
        "--disable-content-trust",
        "image signatures are not verified; pin an image with NAME@sha256:…",
    ),
    ("--domainname", "only --hostname NAME is supported"),
    ("--ip", "the node assigns addresses; use -p to publish a port"),
    ("--ip6", "the node assigns addresses; use -p to publish a port"),
    ("--link-local-ip", "the node assigns addresses; use -p to publish a port"),
    ("--mac-address", "the node assigns addresses; use -p to publish a port"),
    ("--isolation", "containers are isolated with namespaces, id mapping and seccomp"),
    ("--kernel-memory", "-m includes the task's kernel memory"),
    ("--link", "nothing: containers of one network reach each other by job name"),
    ("--memory-swappiness", "--memory-swap limits swap usage"),
    ("--no-trunc", "columns are truncated only on a terminal; --json prints full values"),
    (
        "--oom-kill-disable",
        "--oom-score-adj N adjusts the OOM score; memory limits are always enforced",
    ),
    ("--pod", "run one job per container; --network container:JOB shares a network"),
    ("--runtime", "containers use the built-in runtime; starling doctor lists its features"),
    ("--sig-proxy", "in the foreground Ctrl-C stops the job; starling kill sends other signals"),
    (
        "--storage-opt",
        "the writable layer is on the node's disk; use --tmpfs or -v for separate storage",
    ),
    ("--use-api-socket", "-v PATH:PATH mounts a socket of the node, on nodes with --trust-jobs"),
    ("--uidmap", "containers use a user namespace; --trust host-ids uses the node's ids"),
    ("--gidmap", "containers use a user namespace; --trust host-ids uses the node's ids"),
    ("--volume-driver", VOLUMES),
    ("--volumes-from", VOLUMES),
    ("--env-host", "-e NAME passes one variable, --env-file FILE passes several"),
    ("--env-merge", "-e NAME=VALUE sets a variable"),
    ("--systemd", "--init runs a minimal init; there is no systemd mode"),
    ("--requires", "run one job per container; starling wait JOB waits for a job"),
    ("--replace", "starling rm JOB && starling run …"),
];

const LABELS: &str = "--label NAME=VALUE sets a job label";
const FOREGROUND: &str = "output is attached in the foreground; -i attaches input and -d detaches";
const CGROUPS: &str = "the node manages cgroups; set limits with flags such as -m and --cpus";
const CORES: &str = "--cpus CORES sets a CPU limit, such as 0.5";
const REAL_TIME: &str = "real-time scheduling is not supported; --cpuset-cpus LIST pins CPUs";
const VOLUMES: &str = "-v NAME:TARGET shares a named volume between tasks on one node";

/// Commands of `docker`.
const COMMANDS: [(&str, &str); 3] = [
    ("history", "starling image inspect IMAGE"),
    ("create", "starling run -d …"),
    ("info", "starling status, and starling doctor for this host"),
];

/// Flags of other commands as well.
const EVERYWHERE: [&str; 1] = ["--no-trunc"];

/// What to type instead, for an error about a word that is not known; `runs` if it was
/// typed behind `run`.
pub(super) fn hint(error: &clap::Error, runs: bool) -> Option<String> {
    let (kind, known): (_, &[_]) = match error.kind() {
        ErrorKind::UnknownArgument => (ContextKind::InvalidArg, &FLAGS),
        ErrorKind::InvalidSubcommand => (ContextKind::InvalidSubcommand, &COMMANDS),
        _ => return None,
    };
    let Some(ContextValue::String(word)) = error.get(kind) else { return None };
    let word = word.split('=').next().unwrap_or_default();
    let (_, hint) = known.iter().find(|(of_docker, _)| *of_docker == word)?;
    let of_run = kind == ContextKind::InvalidArg && !runs && !EVERYWHERE.contains(&word);
    Some(if of_run { format!("in starling run: {hint}") } else { (*hint).to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;

    fn refused(words: &str) -> clap::Error {
        let words = std::iter::once("starling").chain(words.split(' '));
        command().try_get_matches_from(words).expect_err("refused")
    }

    #[test]
    fn a_flag_is_never_taken_for_the_command_to_run() {
        for words in
            ["run --rootfs /r -a -- sh", "run --exec --cgroupns=host x", "run --oom-kill-disable x"]
        {
            let error = refused(words);
            assert_eq!(error.kind(), ErrorKind::UnknownArgument, "{words}");
            assert!(hint(&error, true).is_some(), "{words}: {error}");
        }
        let error = refused("exec --detach t sh");
        assert_eq!((error.kind(), hint(&error, false)), (ErrorKind::UnknownArgument, None));
        for fine in [
            "run --exec -- -weird",
            "run --exec sh -c x --rm",
            "run --rm alpine --privileged",
            "exec t ls --rm",
            "rm -f x",
            "stats --no-stream",
            "run --rootfs /r --net host sh",
        ] {
            let words = std::iter::once("starling").chain(fine.split(' '));
            assert!(command().try_get_matches_from(words).is_ok(), "{fine}");
        }
    }

    #[test]
    fn commands_of_docker_lead_to_ours() {
        let hint_of = |words| hint(&refused(words), false).unwrap_or_default();
        assert!(hint_of("history app").contains("image inspect"));
        assert!(hint(&refused("info"), false).is_some_and(|hint| hint.contains("starling status")));
        assert_eq!(hint(&refused("frobnicate"), false), None);
    }

    #[test]
    fn no_word_of_ours_stands_among_dockers() {
        let command = command();
        for (word, _) in COMMANDS {
            assert!(command.find_subcommand(word).is_none(), "{word}");
        }
        let run = command.find_subcommand("run").expect("run");
        for (word, hint) in FLAGS {
            assert!(!hint.is_empty() && hint.len() < 120, "{word}");
            let known =
                |arg: &clap::Arg| arg.get_long().is_some_and(|long| word == format!("--{long}"));
            assert!(!run.get_arguments().any(known), "{word}");
        }
    }
}
