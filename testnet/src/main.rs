//! `testnet`: builds a fabric of real agents, breaks it on demand, takes it away.
//!
//! Parses, dispatches, prints: every command returns a report or a complaint,
//! and only this file writes them out. Must never exit with a code other than
//! those in [`testnet::complaint`], except as the program `exec` became.

mod bench;
mod chaos;
mod cli;
mod commands;
mod plot;
mod rig;
mod script;
mod soak;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use testnet::complaint::{Complaint, FAILED};

use self::cli::Cli;

fn main() -> ExitCode {
    // Before anything else: a keeper has one thread and little memory.
    let mut words = std::env::args_os().skip(1);
    if let (Some(word), Some(dir)) = (words.next(), words.next())
        && word == "keeper"
    {
        return runtime::keeper_main(Path::new(&dir));
    }
    if std::env::args_os().next().is_some_and(|name| Path::new(&name).ends_with(chaos::pulse::NAME))
    {
        return chaos::pulse::main();
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) if error.exit_code() == 0 => {
            let _ = error.print();
            return ExitCode::SUCCESS;
        }
        Err(error) => return fail(&cli::complaint(&error)),
    };
    match commands::dispatch(&cli.directory(), &cli.command) {
        Ok(report) => {
            report.print(cli.json);
            if report.has_failed() { ExitCode::from(FAILED) } else { ExitCode::SUCCESS }
        }
        Err(complaint) => fail(&complaint),
    }
}

fn fail(complaint: &Complaint) -> ExitCode {
    eprintln!("{complaint}");
    ExitCode::from(complaint.code())
}
