//! Records are read across versions, and the largest of them fit.

use super::*;
use crate::job::health::{OUTPUT_BYTES_MAX, READY_OUTPUT_BYTES_MAX};
use crate::protocol::witnesses::{Panel, VOTES_MAX, Vote};

#[test]
fn a_record_of_a_newer_kind_is_skipped_and_a_broken_one_refused() {
    let record = Record::Spec(vec![1, 2, 3]);
    let bytes = record.encode().expect("encodes");
    assert_eq!(Record::decode(&bytes).expect("decodes"), Some(record));
    let newer = codec::to_cbor(&std::collections::BTreeMap::from([("volume", 1)])).expect("cbor");
    assert_eq!(Record::decode(&newer).expect("skips"), None);
    let broken = codec::to_cbor(&std::collections::BTreeMap::from([("claim", 1)])).expect("cbor");
    assert!(Record::decode(&broken).is_err());
    assert!(Record::decode(b"\xff").is_err());
}

#[test]
fn an_opening_of_the_longest_claims_fits_a_record() {
    let group = "g".repeat(crate::job::slot::NAME_LENGTH_MAX).parse().expect("a name");
    let claim = Claim {
        slot: SlotId { job: JobId::new([255; 16]), group, index: u32::MAX },
        generation: Generation { counter: u64::MAX, spec: ContentHash::of(b"spec") },
        epoch: Epoch { counter: u64::MAX, tender: u64::MAX },
        state: ClaimState::Waiting {
            last: TaskEnd::NotStarted { code: i32::MIN, reason: "x".repeat(512) },
        },
        since: WallTime(u64::MAX),
        restarts: u32::MAX,
        paused: true,
        health: None,
        on_trial: true,
        items: Default::default(),
        gpus: Vec::new(),
        ailing: None,
        containers: Vec::new(),
        pod_times: None,
        last_restart: Some(Box::new(LastRestart::new(
            TaskEnd::NotStarted { code: i32::MIN, reason: "é".repeat(512) },
            WallTime(u64::MAX),
            u32::MAX,
            Some(&"x".repeat(512)),
        ))),
        address: None,
        readiness: None,
    };
    let next = vec![NodeId::new([255; 32]); crate::protocol::lease::WITNESSES_MAX];
    let vote = Vote { closes: Panel { term: u32::MAX, witnesses: next.clone() }, next };
    let jobs = (0..VOTES_MAX as u128).map(|it| JobId::new(it.to_be_bytes()));
    let chain = Chain::found(&crate::sign::Key::from_seed([1; 32]), 1).1;
    let card = NodeCard {
        addresses: vec!["a".repeat(256); 32],
        version: "v".repeat(256),
        votes: jobs.map(|job| (job, vote.clone())).collect(),
        ..NodeCard::of("n".repeat(256), chain)
    };
    // One that runs also reports its checks.
    let mut running = Claim { state: ClaimState::Running, ..claim.clone() };
    running.ailing = Some("x".repeat(AILING_BYTES_MAX).into());
    running.health =
        Some(Health { state: HealthState::Unhealthy, output: "x".repeat(OUTPUT_BYTES_MAX) });
    let output = "x".repeat(READY_OUTPUT_BYTES_MAX);
    running.readiness = Some(Health { state: HealthState::Unhealthy, output }.into());
    for claim in [claim, running] {
        let holdings = vec![claim; OPEN_CLAIMS_MAX];
        let open = Record::Open { card: card.clone(), holdings };
        let bytes = open.encode().expect("encodes").len();
        assert!(bytes < RECORD_BYTES_MAX, "{bytes}");
    }
}

#[test]
fn a_newer_field_does_not_hide_a_record() {
    #[derive(Serialize)]
    struct Newer {
        invitation: NodeId,
        subject: NodeId,
        color: &'static str,
    }
    let id = NodeId::new([1; 32]);
    let newer = Newer { invitation: id, subject: id, color: "red" };
    let map = std::collections::BTreeMap::from([("redeemed", newer)]);
    let bytes = codec::to_cbor(&map).expect("cbor");
    let known = Record::Redeemed { invitation: id, subject: id };
    assert_eq!(Record::decode(&bytes).expect("reads"), Some(known));
}
