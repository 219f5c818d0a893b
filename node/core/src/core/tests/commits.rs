//! A commit is one append, or nothing.

use gossip_core::fact::Entry;
use gossip_core::object::{Blob, Kind, ObjectName};

use super::*;
use crate::effect::{Commit, JobEdit, ObjectWrite};

/// The effects of a commit of a document and a job. They are not performed.
fn commit(
    cluster: &mut Cluster,
    expected: Option<Generation>,
    more: Option<JobEdit>,
) -> Vec<Effect> {
    let name = ObjectName::new(Kind::Kubernetes, "default", "deployments/web");
    let mut commit = Commit::from(JobEdit::Submit { job: job(), spec: spec(100).into() });
    commit.objects.push(ObjectWrite { name, expected, data: Some(Blob(vec![1])), keys: None });
    commit.jobs.extend(more);
    let (now, mut out) = (cluster.clock(), Vec::new());
    let input = Input::Asked { request: 1, ask: Ask::Commit(commit.into()), ack: Ack::Local };
    cluster.cores[0].handle(now, &mut cluster.dice, input, &mut out);
    out
}

#[test]
fn a_document_precedes_its_job_in_one_append() {
    let effects = commit(&mut Cluster::new(&[1000]), None, None);
    let appends: Vec<_> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Append { entries, .. } => Some(&entries[..]),
            _ => None,
        })
        .collect();
    assert!(
        matches!(appends[..], [[_, Entry::EditObject(..), _, Entry::Edit { .. }]]),
        "{appends:?}"
    );
}

#[test]
fn a_refused_commit_has_no_effect() {
    let mut cluster = Cluster::new(&[1000]);
    let is_stale = |effects: Vec<Effect>| {
        matches!(effects[..], [Effect::Reply { reply: Reply::ChangedBefore { .. }, .. }])
    };
    assert!(is_stale(commit(
        &mut cluster,
        Some(Generation { counter: 1, spec: ContentHash::of(b"other") }),
        None
    )));
    let effects = commit(&mut cluster, None, Some(JobEdit::Stop(JobId::of_quota("unknown"))));
    assert!(
        matches!(effects[..], [Effect::Reply { reply: Reply::NoSuchJob { .. }, .. }]),
        "{effects:?}"
    );
    assert!(!is_stale(commit(&mut cluster, None, None)));
    assert!(is_stale(commit(&mut cluster, None, None)), "the first is not on disk yet");
}
