//! What is told of a command line that cannot be read: one error, one reason, one hint, in
//! the shape of every other failure, and as JSON for whoever asked for that.
//!
//! ```text
//! clap's error ──▶ error: what it is about      why: what clap or a flag's reader says
//!                   hint: Docker's word here, the word that was meant, or where help is
//! ```
//!
//! Whoever named a command that has only others under it said nothing wrong: they get its
//! help, and 0, as of Docker.
//!
//! Clap's own tips are not shown: it proposes to pass a flag on behind `--`, which is no
//! help to whoever wanted that flag.

use std::ffi::OsString;
use std::io::Write as _;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use starling_agent::host::launch::words;
use starling_api::text::{TYPOS_MAX, typos};
use starling_api::types::Complaint;

use crate::cli::docker;
use crate::cli::errors::{Failed, Json};

/// Tells of a command line that cannot be read; the exit code.
pub(super) fn told(command: &Command, error: &clap::Error, words: &[OsString]) -> u8 {
    if is_unfinished(error.kind()) {
        // Nobody is left to be told that stderr is closed.
        let _closed = write!(std::io::stderr(), "{}", help(command, words));
        return 0;
    }
    let before_program = words.iter().take_while(|word| *word != "--");
    let wants_json = before_program.into_iter().any(|word| word == "--json");
    let json = if wants_json { Json::Yes } else { Json::No };
    Failed::from(complaint(command, error, words)).report(json)
}

/// Whether a command was named that has only others under it.
fn is_unfinished(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// The help of the command that the words lead to.
fn help(command: &Command, words: &[OsString]) -> String {
    let mut built = command.clone();
    // Each command learns by it what it is called in full, and of the global flags.
    built.build();
    let at = path(&built, words).last().copied().unwrap_or(&built);
    at.clone().render_help().to_string()
}

/// The complaint. `words` are those behind the program's name.
fn complaint(command: &Command, error: &clap::Error, words: &[OsString]) -> Complaint {
    let path = path(command, known(error, words));
    let called = path.iter().map(|command| command.get_name()).collect::<Vec<_>>().join(" ");
    let (message, why) = match (error.kind(), unknown(error)) {
        (ErrorKind::InvalidSubcommand, Some(word)) => {
            (format!("`{called}` has no command {word}"), Vec::new())
        }
        (ErrorKind::UnknownArgument, Some(word)) if word.starts_with('-') => {
            (format!("`{called}` has no flag {word}"), Vec::new())
        }
        (ErrorKind::UnknownArgument, Some(word)) => {
            (format!("`{called}` does not accept the argument {word:?}"), Vec::new())
        }
        _ => of_clap(error),
    };
    let complaint = Complaint::new("usage", message);
    let complaint = why.into_iter().fold(complaint, Complaint::because);
    complaint.hint(hint(command, &path, error, &called))
}

/// The commands that the words lead to, the program's own first.
fn path<'a>(command: &'a Command, words: &[OsString]) -> Vec<&'a Command> {
    let mut path = vec![command];
    for word in words.iter().filter_map(|word| word.to_str()) {
        let at = path.last().copied().unwrap_or(command);
        match at.find_subcommand(word) {
            Some(sub) => path.push(sub),
            None if at.has_subcommands() || word.starts_with('-') => {}
            None => break,
        }
    }
    path
}

/// The words before the one that is no command: what stands behind it may be one elsewhere.
fn known<'a>(error: &clap::Error, words: &'a [OsString]) -> &'a [OsString] {
    let wrong = unknown(error).filter(|_| error.kind() == ErrorKind::InvalidSubcommand);
    let at = wrong.and_then(|wrong| words.iter().position(|word| *word == *wrong));
    words.get(..at.unwrap_or(words.len())).unwrap_or(words)
}

/// The word that clap does not know.
fn unknown(error: &clap::Error) -> Option<&str> {
    let kind = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidArg,
    };
    match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word),
        _ => None,
    }
}

/// The first sentence of clap's, and what stands below it, without tips and usage.
pub(crate) fn of_clap(error: &clap::Error) -> (String, Vec<String>) {
    let text = error.to_string();
    let mut lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default();
    let first = first.strip_prefix("error: ").unwrap_or(first);
    let mut why: Vec<String> = Vec::new();
    let mut message = first.trim_end_matches(':').to_owned();
    if let Some(source) = std::error::Error::source(error).map(ToString::to_string) {
        if let Some(before) = first.strip_suffix(&source) {
            message = before.trim_end_matches([':', ' ']).to_owned();
        }
        why.push(source);
    } else {
        why.extend(lines.map(|line| line.trim_matches(['[', ']']).to_owned()));
    }
    (message, why)
}

fn hint(command: &Command, path: &[&Command], error: &clap::Error, called: &str) -> String {
    let at = path.last().copied().unwrap_or(command);
    let runs = at.get_name() == "run";
    let known = match error.kind() {
        ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand => {
            let meant = || meant(error).map(|word| format!("did you mean {word}?"));
            let docker = || docker::hint(error, runs);
            docker().or_else(meant).or_else(|| elsewhere(command, unknown(error)?))
        }
        ErrorKind::ValueValidation if runs => unknown(error).and_then(of_flag),
        _ => None,
    };
    known.unwrap_or_else(|| format!("{called} --help"))
}

/// What clap proposes, if it is only mistyped.
fn meant(error: &clap::Error) -> Option<&str> {
    let typed = unknown(error)?;
    let proposed = match error.get(ContextKind::SuggestedArg) {
        None => error.get(ContextKind::SuggestedSubcommand),
        found => found,
    };
    let proposed: Vec<&str> = match proposed {
        Some(ContextValue::String(word)) => vec![word],
        Some(ContextValue::Strings(words)) => words.iter().map(String::as_str).collect(),
        _ => return None,
    };
    let close = proposed.into_iter().map(|word| (typos(typed, word), word));
    let (typos, word) = close.min_by_key(|(typos, _)| *typos)?;
    // Of a short word two letters are most of it.
    (typos <= TYPOS_MAX && typos * 3 <= word.len()).then_some(word)
}

/// The commands that have a flag which this one does not.
fn elsewhere(command: &Command, word: &str) -> Option<String> {
    let word = word.split('=').next().unwrap_or(word);
    let has = |sub: &&Command| {
        let mut arguments = sub.get_arguments();
        arguments.any(|arg| match word.strip_prefix("--") {
            Some(long) => arg.get_long() == Some(long),
            None => arg.get_short().is_some_and(|short| word == format!("-{short}")),
        })
    };
    let subs = command.get_subcommands().filter(|sub| !sub.is_hide_set());
    let names: Vec<_> =
        subs.filter(has).map(|sub| format!("`starling {}`", sub.get_name())).collect();
    (!names.is_empty()).then(|| format!("{word} is a flag of {}", names.join(", ")))
}

/// What may be written behind a flag of `run`; clap names it like `--memory <MEMORY>`.
fn of_flag(argument: &str) -> Option<String> {
    let flag = argument.split(' ').next().unwrap_or(argument);
    words::of_flag(flag).map(|word| word.hint.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told_of(words: &str) -> Complaint {
        let command = crate::cli::command();
        let words: Vec<OsString> = words.split(' ').map(OsString::from).collect();
        let all = std::iter::once("starling".into()).chain(words.clone());
        let error = command.clone().try_get_matches_from(all).expect_err("refused");
        complaint(&command, &error, &words)
    }

    #[test]
    fn there_is_one_error_and_one_hint_that_helps() {
        for (words, message, why, hint) in [
            ("history", "`starling` has no command history", "", "starling image inspect"),
            ("nosuch", "`starling` has no command nosuch", "", "starling --help"),
            ("info x", "`starling` has no command info", "", "starling status"),
            ("image info x", "`starling image` has no command info", "", "starling status"),
            ("statsu", "`starling` has no command statsu", "", "did you mean stat"),
            ("ps --rm", "`starling ps` has no flag --rm", "", ", `starling run`"),
            ("run --nmae x --exec x", "`starling run` has no flag --nmae", "", "mean --name?"),
            ("run --foo --exec x", "`starling run` has no flag --foo", "", "starling run --help"),
            (
                "ps --replicas 2",
                "`starling ps` has no flag --replicas",
                "",
                "of `starling update`, `starling run`",
            ),
            ("exec --cpu-quota t sh", "has no flag --cpu-quota", "", "in starling run: --cpus"),
            (
                "node ls x",
                "`starling node ls` does not accept the argument \"x\"",
                "",
                "node ls --help",
            ),
            ("run -m -5 --exec x", "invalid value '-5' for '--memory", "like 512m", "such as 64m"),
            ("run -m --exec x", "invalid value '--exec' for", "like 512m", "such as 64m"),
            (
                "run --tmpfs x y",
                "invalid value 'x' for '--tmpfs",
                "in the container",
                "such as /tmp",
            ),
            ("run --network x:y y", "invalid value 'x:y'", "container:JOB", "starling doctor"),
            (
                "logs --tail x c",
                "invalid value 'x' for '--tail",
                "such as 20, or all",
                "logs --help",
            ),
            ("run --exec", "required arguments were not provided", "<IMAGE|CMD>...", "run --help"),
            ("--json exec", "required arguments were not provided", "<TASK>", "exec --help"),
        ] {
            let told = told_of(words);
            let given = told.hint.clone().unwrap_or_default();
            assert!(told.message.contains(message), "{words}: {told:?}");
            assert!(told.why.join("\n").contains(why), "{words}: {told:?}");
            assert!(given.contains(hint) && !given.contains("-- -"), "{words}: {told:?}");
            assert!(!told.message.contains('\n') && told.why.len() <= 2, "{words}: {told:?}");
        }
    }

    #[test]
    fn a_command_with_only_others_under_it_shows_its_own_help() {
        let command = crate::cli::command();
        let needs_more = |sub: &&Command| sub.is_subcommand_required_set();
        let names: Vec<_> =
            command.get_subcommands().filter(needs_more).map(Command::get_name).collect();
        assert!(
            ["image", "bundle", "runtime"].iter().all(|name| names.contains(name)),
            "{names:?}"
        );
        for name in names {
            for words in [&[name][..], &["--json", name], &[name, "-q"], &["--data", "/d", name]] {
                let words: Vec<OsString> = words.iter().map(OsString::from).collect();
                let all = std::iter::once("starling".into()).chain(words.clone());
                let error = command.clone().try_get_matches_from(all).expect_err("unfinished");
                assert!(is_unfinished(error.kind()), "{words:?}: {error}");
                let help = help(&command, &words);
                assert!(help.contains(&format!("Usage: starling {name} [OPTIONS]")), "{help}");
                assert!(help.contains("Examples:") && help.contains("--peer"), "{help}");
            }
        }
        assert!(help(&command, &[]).contains("starling up && starling run"));
    }

    #[test]
    fn only_what_is_mistyped_is_proposed() {
        for (typed, meant, count) in
            [("statsu", "status", 1), ("nmae", "name", 1), ("ps", "ps", 0), ("nosuch", "nodes", 4)]
        {
            assert_eq!(typos(typed, meant), count, "{typed}");
        }
    }
}
