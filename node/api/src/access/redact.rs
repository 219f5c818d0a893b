//! Hides the values that may be passwords: from viewers, and from everyone in previews.
//!
//! Names stay, and so does the structure, so a front end translates a redacted reply like any other.
//! Users' labels stay too, because proxies such as Traefik are configured through them.

mod definition;
mod replies;
mod spec;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use gossip_core::health::program_of;

pub use self::spec::placeholder_in;
use crate::access::Role;

/// Stands for a hidden value.
pub const REDACTED: &str = "<redacted>";

/// Something that may contain values of variables, arguments or passwords.
pub trait Redact: Sized {
    fn redact(&mut self);

    #[must_use]
    fn redacted(mut self) -> Self {
        self.redact();
        self
    }

    /// What a caller with this role gets.
    #[must_use]
    fn shown_to(self, role: Role) -> Self {
        if role == Role::Viewer { self.redacted() } else { self }
    }
}

impl<T: Redact> Redact for Option<T> {
    fn redact(&mut self) {
        self.iter_mut().for_each(T::redact);
    }
}

impl<T: Redact, E> Redact for Result<T, E> {
    fn redact(&mut self) {
        self.iter_mut().for_each(T::redact);
    }
}

impl<T: Redact> Redact for Vec<T> {
    fn redact(&mut self) {
        self.iter_mut().for_each(T::redact);
    }
}

impl<T: Redact> Redact for Box<T> {
    fn redact(&mut self) {
        T::redact(self);
    }
}

impl<T: Redact + Clone> Redact for Arc<T> {
    fn redact(&mut self) {
        T::redact(Arc::make_mut(self));
    }
}

fn hide(value: &mut String) {
    REDACTED.clone_into(value);
}

/// `NAME=VALUE`.
fn assignment(text: &mut String) {
    if let Some((name, _)) = text.split_once('=') {
        *text = format!("{name}={REDACTED}");
    }
}

/// Keeps only the program of a command line.
fn command_line(line: &mut String) {
    *line = match program_of(line) {
        Some(program) if program == line.trim() => return,
        Some(program) => format!("{program} {REDACTED}"),
        None if line.is_empty() => return,
        None => REDACTED.to_owned(),
    };
}

/// Keeps only the program.
fn command(words: &mut Vec<String>) {
    let mut rest = words.split_off(words.len().min(1));
    words.iter_mut().for_each(command_line);
    arguments(&mut rest);
    words.append(&mut rest);
}

/// Words that may follow an entrypoint, so that even the first is no program.
fn arguments(words: &mut Vec<String>) {
    words.truncate(1);
    words.iter_mut().for_each(hide);
}

/// Hides the login and the query of a URL or a path.
fn url(text: &mut String) {
    // A password may contain any character, so the last `@` ends the login.
    if let Some((scheme, rest)) = text.split_once("://")
        && let Some((_, host)) = rest.rsplit_once('@')
    {
        *text = format!("{scheme}://{REDACTED}@{host}");
    }
    if let Some((path, _)) = text.split_once('?') {
        *text = format!("{path}?{REDACTED}");
    }
}

/// A password may contain commas, so the options after it are dropped too.
fn mount_options(options: &mut String) {
    let mut kept = Vec::new();
    for option in options.split(',') {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        // SMB also takes `user=NAME%PASSWORD`.
        if name.to_ascii_lowercase().contains("pass") || value.contains('%') {
            kept.push(format!("{name}={REDACTED}"));
            break;
        }
        kept.push(option.to_owned());
    }
    *options = kept.join(",");
}
