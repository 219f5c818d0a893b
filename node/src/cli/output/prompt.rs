//! Questions to the user. A missing terminal never counts as a yes.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};

use starling_api::types::Complaint;

use crate::cli::errors::Failed;

/// A longer answer is no yes.
const ANSWER_BYTES_MAX: u64 = 64;

/// Returns `refusal` unless somebody at a terminal agrees. Its hint must name the flag for scripts.
pub(crate) fn confirm(question: &str, refusal: Complaint) -> Result<(), Failed> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(refusal.because("there is no terminal to confirm it").into());
    }
    if is_confirmed(question)? { Ok(()) } else { Err(refusal.into()) }
}

pub(crate) fn is_confirmed(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer)?;
    Ok(is_yes(&answer))
}

fn is_yes(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms() {
        assert!(["y\n", " YES \n"].into_iter().all(is_yes));
        assert!(!["", "\n", "n\n", "yo"].into_iter().any(is_yes));
    }
}
