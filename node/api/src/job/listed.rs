//! Files that list NAME=VALUE line by line: `--env-file` and `--label-file`.
//!
//! Docker's format: blank lines and lines that begin with `#` are skipped, what stands
//! before a name is not part of it, and everything behind the first `=` is the value as it
//! is, quotes and blanks included. Pure; somebody else reads the file.

use std::path::{Path, PathBuf};

use runtime::input::Text;

use crate::file::{FILE_BYTES_MAX, Files};
use crate::text::unix_line_ends;
use crate::types::Complaint;

/// How much of a bad name is shown.
const SHOWN_MAX: usize = 40;

/// A name, and its value where the line has one.
pub type Pair = (String, Option<String>);

/// The pairs of files, and then `given`: as with Docker, those of the command line count.
pub fn all(
    flag: &str,
    files: &[PathBuf],
    given: Vec<Pair>,
    read: Files<'_>,
) -> Result<Vec<Pair>, Complaint> {
    let mut all = Vec::new();
    for path in files {
        all.extend(pairs(flag, path, read)?);
    }
    all.extend(given);
    Ok(all)
}

/// The pairs of a file, in its order.
fn pairs(flag: &str, path: &Path, read: Files<'_>) -> Result<Vec<Pair>, Complaint> {
    let refused = |why: String| {
        Complaint::new("bad_file", format!("{flag} {} cannot be used", path.display())).because(why)
    };
    let bytes = read(path, FILE_BYTES_MAX).map_err(|error| refused(error.to_string()))?;
    parse(&bytes).map_err(|(line, why)| {
        refused(format!("line {line}: {why}"))
            .hint("each line must be NAME=VALUE, NAME or a # comment")
    })
}

fn parse(bytes: &[u8]) -> Result<Vec<Pair>, (usize, String)> {
    let text = Text::decode(bytes);
    let mut pairs = Vec::new();
    for (number, line) in (1..).zip(unix_line_ends(text.lossy()).lines()) {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if text.is_damaged(line) {
            return Err((number, "it is not valid UTF-8; save the file as UTF-8".to_owned()));
        }
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line, None),
        };
        if name.is_empty() {
            return Err((number, "there is no name before the =".to_owned()));
        }
        if name.contains(char::is_whitespace) {
            let shown: String = name.chars().take(SHOWN_MAX).collect();
            return Err((number, format!("{shown:?} has whitespace in its name")));
        }
        pairs.push((name.to_owned(), value));
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_docker_reads_them() {
        let text = "\u{feff}# remark\r  A=b\nB=c=d \nC=\"quoted\"\n\nHOME\n\tD=\r\nE=x # y\n";
        let read = parse(text.as_bytes()).expect("reads");
        let shown: Vec<_> = read.iter().map(|(n, v)| (n.as_str(), v.as_deref())).collect();
        let expected = [
            ("A", Some("b")),
            ("B", Some("c=d ")),
            ("C", Some("\"quoted\"")),
            ("HOME", None),
            ("D", Some("")),
            ("E", Some("x # y")),
        ];
        assert_eq!(shown, expected);
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        for (bytes, why) in [
            (b"A=b\n=c\n".to_vec(), "line 2: there is no name"),
            (b"A B=c".to_vec(), "line 1: \"A B\""),
            (b"# Gr\xf6\xdfe\nA=\xf6".to_vec(), "line 2"),
        ] {
            let told =
                pairs("--env-file", Path::new("f"), &|_, _| Ok(bytes.clone())).expect_err(why);
            assert!(told.why.concat().contains(why), "{told:?}");
            assert!(told.message.contains("--env-file f") && told.hint.is_some(), "{told:?}");
        }
        let gone = |_: &Path, _| Err(std::io::ErrorKind::NotFound.into());
        let told = pairs("--label-file", Path::new("f"), &gone).expect_err("gone");
        assert!(told.why.concat().contains("not found"), "{told:?}");
    }
}
