//! Images that somebody may have meant who named one that is nowhere: the same with another
//! tag, from another registry, or mistyped.
//!
//! Must never: choose for them. It is a hint.

use runtime::image::Reference;
use starling_api::text::{TYPOS_MAX, typos};

use super::census::{self, Whom};
use crate::error::ServiceError;
use crate::images::ImageManager;

/// More names are no help.
const NAMES_MAX: usize = 3;

/// How near a name is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Near {
    /// It differs in its tag alone.
    Tag,
    /// It differs in what stands before the last slash.
    Place,
    /// It is mistyped.
    Letters,
}

/// The same refusal with what may have been meant before its other hints.
pub(super) async fn hinted(
    manager: &ImageManager,
    text: &str,
    refused: ServiceError,
) -> ServiceError {
    let Ok(wanted) = text.parse::<Reference>() else { return refused };
    // Without an answer there is no hint.
    let Ok(census) = census::take(manager, Whom::All, None).await else { return refused };
    let names: Vec<_> = census.merged().into_iter().flat_map(|view| view.names).collect();
    let near = near(&wanted, &names);
    if near.is_empty() {
        return refused;
    }
    refused.hint_first(&format!("did you mean {}?", near.join(", ")))
}

/// The nearest names, the nearest first.
fn near(wanted: &Reference, names: &[Reference]) -> Vec<String> {
    let found = names.iter().filter(|name| *name != wanted);
    let found = found.filter_map(|name| Some((how(wanted, name)?, name.familiar())));
    let mut found: Vec<_> = found.collect();
    found.sort();
    found.dedup();
    found.into_iter().take(NAMES_MAX).map(|(_, name)| name).collect()
}

fn how(wanted: &Reference, name: &Reference) -> Option<Near> {
    if (wanted.host(), wanted.path()) == (name.host(), name.path()) {
        return Some(Near::Tag);
    }
    let (wanted, name) = (last(wanted), last(name));
    if wanted == name {
        return Some(Near::Place);
    }
    let typos = typos(wanted, name);
    // Of a short word two letters are most of it.
    (typos <= TYPOS_MAX && typos * 3 <= name.len()).then_some(Near::Letters)
}

/// What stands behind the last slash, without what says which of its images.
fn last(name: &Reference) -> &str {
    name.path().rsplit('/').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_be_meant_is_the_same_elsewhere_or_mistyped() {
        let parse = |text: &&str| text.parse::<Reference>().expect("a name");
        let names: Vec<_> =
            ["bb:1", "bb:2", "h:5000/bb:1", "nginx:1.27", "redis:7"].iter().map(parse).collect();
        for (wanted, expected) in [
            ("bb", &["bb:1", "bb:2", "h:5000/bb:1"][..]),
            ("h:5000/bb:3", &["h:5000/bb:1", "bb:1", "bb:2"]),
            ("ngnix:1.27", &["nginx:1.27"]),
            ("nginx", &["nginx:1.27"]),
            ("bc", &[]),
            ("postgres:16", &[]),
        ] {
            assert_eq!(near(&parse(&wanted), &names), expected, "{wanted}");
        }
    }
}
