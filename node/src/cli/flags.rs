//! Flags as people write them who come from Docker: `-h` for a container's own name, and
//! `--rm=true` or `-d=false` for what is said or not.
//!
//! The second form is read only where the first reading fails, so that no help is cluttered
//! with it.

pub(crate) mod change;
mod container;
mod health;
pub(crate) mod job;
pub(crate) mod listeners;
mod log_options;
mod loss;
mod names;
mod objects;
mod placement;
mod resources;
mod rollout;

use clap::builder::{
    BoolishValueParser, PossibleValue, PossibleValuesParser, RangedI64ValueParser, TypedValueParser,
};
use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args as _, Command, Error};
use gossip_core::spec::PRIORITIES;
use starling_api::job::options::{Choice, choice};

/// Gives `run` Docker's `-h`; its help keeps `--help`.
pub(super) fn hostname(command: Command) -> Command {
    command.mut_subcommand("run", |run| {
        let help = Arg::new("help").long("help").help("Print help").action(ArgAction::Help);
        run.disable_help_flag(true)
            .arg(help.help_heading(None))
            .mut_arg("hostname", |name| name.short('h'))
    })
}

/// Reads words; the program's own name is the first.
pub(super) fn read(
    command: fn() -> Command,
    words: &[std::ffi::OsString],
) -> Result<ArgMatches, Error> {
    command().try_get_matches_from(words).or_else(|error| match error.kind() {
        // `--rm=true`, and `-d=false`.
        ErrorKind::TooManyValues | ErrorKind::UnknownArgument => {
            said_or_not(command()).try_get_matches_from(words)
        }
        _ => Err(error),
    })
}

/// The same for a `run` without a mistake, which scripts call by the thousand: to set up all other
/// commands takes half as long as to place and run a task.
pub(super) fn read_run(words: &[std::ffi::OsString]) -> Option<ArgMatches> {
    words.iter().find(|word| *word == "run")?;
    let run = crate::cli::job::run::RunArgs::augment_args(Command::new("run"));
    let all = crate::cli::Global::augment_args(Command::new("starling")).subcommand_required(true);
    hostname(all.subcommand(run)).try_get_matches_from(words).ok()
}

/// Lets each flag that is said or not take `=true` and `=false`.
fn said_or_not(command: Command) -> Command {
    let change = |arg: Arg| match arg.get_action() {
        ArgAction::SetTrue if !arg.is_global_set() => arg
            .action(ArgAction::Set)
            .value_parser(BoolishValueParser::new())
            .value_name("BOOL")
            .num_args(0..=1)
            .require_equals(true)
            .default_value("false")
            .default_missing_value("true"),
        _ => arg,
    };
    command.mut_args(change).mut_subcommands(said_or_not)
}

fn priorities() -> RangedI64ValueParser<u8> {
    RangedI64ValueParser::new().range(i64::from(*PRIORITIES.start())..=i64::from(*PRIORITIES.end()))
}

/// A parser that lists the values of `T` in help and completions.
fn choices<T: Choice>() -> impl TypedValueParser<Value = T> {
    let values = T::VALUES.iter().map(|(name, help, _)| {
        let value = PossibleValue::new(*name);
        if help.is_empty() { value } else { value.help(*help) }
    });
    PossibleValuesParser::new(values).try_map(|name: String| choice::<T>(&name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_words(words: &str) -> Result<ArgMatches, Error> {
        let words = std::iter::once("starling").chain(words.split(' '));
        read(crate::cli::command, &words.map(Into::into).collect::<Vec<_>>())
    }

    #[test]
    fn what_is_said_or_not_may_be_said_in_full() {
        for (words, flag, is_said) in [
            ("run --rm alpine", "rm", true),
            ("run --rm=true alpine", "rm", true),
            ("run --rm=false alpine", "rm", false),
            ("run -d=false alpine", "detach", false),
            ("run -i=true alpine", "interactive", true),
            ("run -it --init=true alpine --rm=x", "tty", true),
            ("run --read-only=1 -dit alpine", "interactive", true),
            ("run --read-only=false alpine", "read_only", false),
            ("exec -i=true web sh", "interactive", true),
        ] {
            let matches = read_words(words).expect(words);
            let (_, command) = matches.subcommand().expect("a command");
            assert_eq!(command.get_one::<bool>(flag), Some(&is_said), "{words}");
        }
        for bad in ["run --rm=x alpine", "run -d=false --foo alpine", "run --name=x=true -=true"] {
            assert!(read_words(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_run_is_read_alike_both_ways_and_nothing_else_is_taken_for_one() {
        let quickly = |words: &str| {
            let words = std::iter::once("starling").chain(words.split(' '));
            read_run(&words.map(Into::into).collect::<Vec<_>>())
        };
        let meant =
            |it| format!("{:?}", <crate::cli::Cli as clap::FromArgMatches>::from_arg_matches(&it));
        for words in ["-q run --exec -- ls -l", "run --json -dit -h web -m 1g alpine sh --rm"] {
            assert_eq!(quickly(words).map(meant), Some(meant(read_words(words).expect(words))));
        }
        for words in ["logs run", "--data run", "run --help", "help run", "run --rm=true alpine"] {
            assert!(quickly(words).is_none(), "{words}");
        }
    }

    #[test]
    fn the_h_of_run_is_a_name_and_help_is_asked_for_in_full() {
        let matches = read_words("run -h web alpine hostname").expect("a job");
        let (_, run) = matches.subcommand().expect("a command");
        assert_eq!(run.get_one::<String>("hostname").map(String::as_str), Some("web"));
        for asked in ["run --help", "run --rm=true --help", "ps -h"] {
            assert_eq!(read_words(asked).expect_err(asked).kind(), ErrorKind::DisplayHelp);
        }
    }
}
