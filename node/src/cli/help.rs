//! The help that `starling --help` prints: all commands, in groups, on one screen.
//!
//! The sentences are the commands' own, so that they cannot differ; a command
//! that is in no group fails a test.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &[&str]); 5] = [
    (
        "Jobs",
        &[
            "run", "dispatch", "plan", "deploy", "compose", "update", "rollout", "scale", "ps",
            "jobs", "why", "inspect", "logs", "wait", "stop", "start", "rm",
        ],
    ),
    ("Running tasks", &["exec", "cp", "attach", "kill", "pause", "stats", "top", "port-forward"]),
    (
        "Images and data",
        &["image", "build", "registry", "bundle", "volume", "network", "secret", "config"],
    ),
    (
        "Cluster",
        &[
            "status",
            "ui",
            "events",
            "cluster",
            "alert",
            "syslog",
            "namespace",
            "quota",
            "framework",
            "reservation",
            "kubeconfig",
            "kube-node",
            "token",
            "invite",
            "login",
            "context",
            "operator",
            "node",
            "upgrade",
        ],
    ),
    (
        "This host",
        &[
            "up",
            "join",
            "down",
            "service",
            "backup",
            "restore",
            "agent",
            "doctor",
            "demo",
            "completions",
        ],
    ),
];

/// The flags that `run --help` lists first.
const COMMON_RUN_FLAGS: [(&str, &str); 20] = [
    ("detach", "Run in the background"),
    ("name", "Name the job"),
    ("rm", "Remove the job when it ends"),
    ("interactive", "Keep standard input open"),
    ("tty", "Allocate a terminal"),
    ("env", "Set an environment variable"),
    ("publish", "Publish a port, as in 8080:80"),
    ("route", "Serve a host name over HTTP or HTTPS"),
    ("volume", "Mount a volume or a path, as in data:/data"),
    ("secret", "Provide a secret"),
    ("replicas", "Keep this many replicas running"),
    ("restart", "Set the restart policy"),
    ("health-cmd", "Check the task's health with a command"),
    ("cpus", "Limit the CPUs"),
    ("memory", "Limit the memory, as in 512m"),
    ("constraint", "Run only on matching nodes"),
    ("user", "Run as this user"),
    ("entrypoint", "Replace the image's entrypoint"),
    ("cron", "Run on a schedule"),
    ("exec", "Run a program of the node instead of an image"),
];

fn common_flags_first(run: Command) -> Command {
    let mut flags = String::new();
    for (name, help) in COMMON_RUN_FLAGS {
        let Some(arg) = run.get_arguments().find(|arg| arg.get_long() == Some(name)) else {
            continue;
        };
        let short = arg.get_short().map_or(String::new(), |short| format!("-{short},"));
        let value = arg
            .get_value_names()
            .and_then(<[_]>::first)
            .filter(|_| arg.get_action().takes_values());
        let long = value.map_or(name.to_owned(), |value| format!("{name} {value}"));
        let _infallible = writeln!(flags, "  {short:3} --{long:<24}{help}");
    }
    run.help_template(format!(
        "{{about}}\n\nUsage: {{usage}}{{after-help}}\n\nCommon options:\n{flags}\n{{all-args}}"
    ))
}

/// Gives the command its help.
pub(crate) fn grouped(command: Command) -> Command {
    let text = text(&command);
    command.mut_subcommand("run", common_flags_first).help_template(format!("{{about}}\nUsage: starling [OPTIONS] COMMAND …\n\n{text}Global options:\n{{options}}\n\n\
         `starling COMMAND --help` has examples. First: starling up && starling run --exec -- echo hello\n"
    ))
}

fn text(command: &Command) -> String {
    let mut text = String::new();
    for (group, names) in GROUPS {
        let _infallible = writeln!(text, "{group}:");
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string).unwrap_or_default();
            let _infallible = writeln!(text, "  {name:<13}{about}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command;

    #[test]
    fn every_command_is_in_one_group_and_explains_itself_with_examples() {
        let command = command();
        let grouped: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            let name = sub.get_name();
            assert_eq!(grouped.iter().filter(|n| **n == name).count(), 1, "{name}");
            assert!(sub.get_about().is_some(), "{name}");
            let examples = sub.get_after_help().map(ToString::to_string).unwrap_or_default();
            let count = examples.lines().filter(|line| line.contains("starling")).count();
            assert!((2..=3).contains(&count), "{name} has {count} examples");
        }
        for name in grouped {
            assert!(command.find_subcommand(name).is_some_and(|sub| !sub.is_hide_set()), "{name}");
        }
    }

    #[test]
    fn the_top_help_fits_one_screen() {
        let help = command().render_help().to_string();
        assert!(help.lines().count() <= 81, "{} lines\n{help}", help.lines().count());
        assert!(help.lines().all(|line| line.chars().count() <= 100), "{help}");
    }

    #[test]
    fn the_help_of_run_starts_with_examples_and_common_flags() {
        let help =
            command().find_subcommand_mut("run").expect("run").render_long_help().to_string();
        let start = Vec::from_iter(help.lines().take(32)).join("\n");
        assert!(start.contains("starling run -d"), "{start}");
        for (name, _) in COMMON_RUN_FLAGS {
            assert!(start.contains(&format!("--{name} ")), "{name}");
        }
    }

    #[test]
    fn every_flag_of_run_and_update_has_a_heading() {
        let command = command();
        for name in ["run", "update"] {
            for arg in command.find_subcommand(name).expect(name).get_arguments() {
                let is_exempt = arg.is_positional() || arg.is_hide_set() || arg.get_id() == "help";
                assert!(is_exempt || arg.get_help_heading().is_some(), "{name}: {}", arg.get_id());
            }
        }
    }
}
