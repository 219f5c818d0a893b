//! The binary `starling`: who is being started, decided before anything else.
//!
//! Seven programs share it: the fetcher; the follower; the keeper and the two daemons, which fork and so
//! are recognised here by hand before clap, a thread or tokio exists; the agent,
//! which runs on many threads; and the client, which runs on one.
//!
//! Nothing here may allocate a thread, read configuration or print: that is
//! for whoever is dispatched to.

mod cli;
mod client;
mod demo;
mod fetcher;

use std::path::Path;
use std::process::ExitCode;

fn main() -> ExitCode {
    runtime::use_builtin_nss();
    let mut args = std::env::args_os().skip(1);
    let helper = match args.next() {
        Some(word) if word == "keeper" => runtime::keeper_main,
        Some(word) if word == "network-daemon" => runtime::net::overlay::daemon_main,
        Some(word) if word == "mirror-daemon" => mirror::daemon_main,
        Some(word) if word == "fetcher" => return fetcher::main(),
        Some(word) if word == "follower" => return cli::follower_main(),
        _ => return cli::main(),
    };
    let Some(dir) = args.next() else {
        eprintln!("error: this command is started by the agent, with a directory");
        return ExitCode::from(2);
    };
    helper(Path::new(&dir))
}
