//! The simulator as part of every test run: no violation without a flaw, and
//! every judge complains about the flaw that it is there for.
//!
//! Long runs are `cargo testnet sim --seeds 2000`; these are short enough for
//! the debug profile.

use std::collections::BTreeSet;

use gossip_core::resources::Resources;
use gossip_core::spec::{JobKind, JobSpec, OnLoss, Program, TaskSpec};
use starling_api::file::compose::{Project, Site};
use starling_api::file::project::Home;
use starling_api::file::revision::SourceFile;
use starling_core::view::impact::Outcome;
use testnet::sim::{self, Judge, MUTANTS, Mutant, Options, SITUATIONS, Weather};

/// Seeds of the unharmed run.
const SEEDS: u64 = 30;

/// A flaw must be caught within so many seeds: the rarest is in one of about eighty.
const FLAWED_SEEDS_MAX: u64 = 200;

/// Where the rare ones were caught last: to try that first saves minutes. Changes to the cores
/// outdate these; `every_judge_catches_its_mutant` prints the current ones.
const CAUGHT_IN: [(Mutant, u64); 13] = [
    (Mutant::IgnoreUsage, 8),
    (Mutant::IgnoreConditions, 5),
    (Mutant::NoEpochOrder, 11),
    (Mutant::StopUnheard, 5),
    (Mutant::StopOnSilence, 7),
    (Mutant::HastyUpdate, 11),
    (Mutant::Impatience, 3),
    (Mutant::Forgiveness, 13),
    (Mutant::Credulity, 6),
    (Mutant::Selfishness, 30),
    (Mutant::EarlyLeave, 5),
    (Mutant::Oversight, 6),
    (Mutant::Amnesia, 17),
];

/// A service of each contract, with a copy on every node.
fn trial() -> Weather {
    let service = |(name, on_loss): (&str, _)| {
        let task = TaskSpec::of(Program::process(vec!["serve".to_owned()], None));
        JobSpec { on_loss, ..JobSpec::of_task(name.to_owned(), JobKind::Service, 5, task) }
    };
    let all = [("web", OnLoss::Replace), ("single", OnLoss::NeverTwice), ("pinned", OnLoss::Wait)];
    Weather::Trial(all.map(service).to_vec())
}

fn options(mutant: Option<Mutant>) -> Options {
    Options { nodes: 5, mutant, ..Options::default() }
}

#[test]
fn faults_break_no_invariant_and_heal_within_the_bound() {
    let summary = sim::run_many(1, SEEDS, &options(None));
    assert_eq!(summary.failed, []);
    assert!(summary.promised > 0 && summary.worst_copies.0 > 1, "the runs are too tame");
    // The rarest are in one seed of thirty.
    assert!(summary.reached.len() + 3 >= SITUATIONS.len(), "only {:?}", summary.reached);
    assert!(summary.worst_heal_ms.0 <= sim::HEAL_MS_MAX);
}

#[test]
fn volumes_rules_and_frameworks_hold_under_faults() {
    let summary = sim::run_many(1, 10, &Options { weather: Weather::Mixed, ..options(None) });
    assert_eq!(summary.failed, []);
    for (situation, what) in sim::MIXED_SITUATIONS {
        assert!(summary.reached.contains_key(&situation), "never reached: {what}");
    }
}

#[test]
fn a_gang_that_does_not_fit_keeps_nobody_out() {
    assert_eq!(
        sim::run_many(8260, 1, &Options { weather: Weather::Calm, ..options(None) }).failed,
        []
    );
}

#[test]
fn clusters_of_other_sizes_hold_too() {
    for nodes in [1, 2, 3, 8] {
        let summary = sim::run_many(1, 2, &Options { nodes, ..options(None) });
        assert_eq!(summary.failed, [], "{nodes} nodes");
    }
}

#[test]
fn so_does_one_that_is_large_enough_for_shortlists() {
    assert_eq!(sim::run_many(1, 1, &Options { nodes: 18, ..options(None) }).failed, []);
}

#[test]
fn every_judge_catches_its_mutant() {
    for (name, mutant, judge) in MUTANTS {
        let weather = match judge {
            Judge::Bounds => trial(),
            Judge::Commits
            | Judge::Data
            | Judge::Harm
            | Judge::Fitness
            | Judge::Originals
            | Judge::Rules
            | Judge::Offers
            | Judge::Deliveries => Weather::Mixed,
            _ => Weather::Storm,
        };
        let options = Options { weather, ..options(Some(mutant)) };
        let known = CAUGHT_IN.iter().filter(|(it, _)| *it == mutant).map(|(_, seed)| *seed);
        let caught = known.chain(1..=FLAWED_SEEDS_MAX).find(|seed| {
            let outcome = sim::run(*seed, &options);
            outcome.violations.iter().any(|violation| violation.judge == judge)
        });
        let seed = caught
            .unwrap_or_else(|| panic!("{name} went past `{judge}` in {FLAWED_SEEDS_MAX} seeds"));
        println!("(Mutant::{mutant:?}, {seed}),");
    }
}

#[test]
fn a_node_that_only_hears_its_peer_creates_no_empty_volume() {
    for seed in [2994, 13736] {
        let outcome = sim::run(seed, &Options { weather: Weather::Mixed, ..options(None) });
        assert_eq!(outcome.violations, [], "seed {seed}");
    }
}

#[test]
fn an_original_stays_once_its_drain_is_cancelled() {
    assert_eq!(
        sim::run(9152, &Options { weather: Weather::Mixed, ..options(None) }).violations,
        []
    );
}

#[test]
fn a_node_that_reboots_alone_does_not_yield_to_a_dead_one() {
    let only = Some([0, 2, 3, 4, 12, 13, 14, 15].into());
    let options = Options { weather: Weather::Mixed, only, ..options(None) };
    assert_eq!(sim::run(910_040, &options).violations, []);
}

#[test]
fn a_drained_task_whose_stop_was_not_recorded_may_run_again() {
    let only = Some([1, 2, 3, 4, 8, 9, 10, 18, 19, 22, 24, 26, 28].into());
    let options = Options { weather: Weather::Mixed, only, ..options(None) };
    assert_eq!(sim::run(10_325, &options).violations, []);
}

#[test]
fn a_restarted_original_may_yield_to_a_replacement_that_dies_after_its_answer() {
    let only = Some([1, 2, 3, 4, 5, 9, 12, 14, 15, 21, 25, 26, 27, 29, 30].into());
    let options = Options { weather: Weather::Mixed, only, ..options(None) };
    assert_eq!(sim::run(19_233, &options).violations, []);
}

#[test]
fn a_seed_repeats_its_run() {
    let once = sim::run(7, &options(None));
    let again = sim::run(7, &options(None));
    assert_eq!((once.packets, once.heal_ms), (again.packets, again.heal_ms));
    assert_ne!(once.packets, sim::run(8, &options(None)).packets);
}

#[test]
fn slow_disks_and_stalling_agents_double_nothing() {
    // In these an update came while a first copy was being claimed.
    for seed in [26, 129, 191] {
        assert_eq!(
            sim::run(seed, &Options { weather: Weather::Calm, ..options(None) }).violations,
            []
        );
    }
}

#[test]
fn jobs_of_a_user_fare_as_their_contracts_say() {
    let summary = sim::run_many(1, 2, &Options { weather: trial(), ..options(None) });
    assert_eq!(summary.failed, []);
    let [web, single, pinned] = ["web", "single", "pinned"].map(|name| summary.worst[name]);
    assert!(Some(0) < web.gap_ms && web.gap_ms < single.gap_ms && single.gap_ms < pinned.gap_ms);
    assert!(web.overlap_ms.is_some() && single.overlap_ms.or(pinned.overlap_ms).is_none());
}

#[test]
fn a_failing_run_shrinks_to_the_few_faults_that_it_takes_and_fails_with_those() {
    let options = Options { nodes: 2, ..options(Some(Mutant::StopOnSilence)) };
    let shrunk = sim::shrink(1, &options, Judge::Gaps);
    assert!(shrunk.of > 8 && (1..=2).contains(&shrunk.faults.len()), "{shrunk:?}");
    let again = sim::run(1, &Options { only: Some(shrunk.only), ..options });
    assert!(!again.violations.is_empty() && again.violations == shrunk.violations);
}

#[test]
fn a_copy_follows_the_one_that_it_joins_though_their_agent_died_while_that_was_down() {
    assert_eq!(sim::run(8940, &options(None)).violations, []);
}

#[test]
fn room_between_a_copy_and_its_successor_is_not_idle() {
    assert_eq!(sim::run(16202, &options(None)).violations, []);
}

#[test]
fn a_copy_that_is_slow_to_stop_keeps_its_turn_when_the_next_update_comes() {
    assert_eq!(sim::run(4695, &options(None)).violations, []);
}

#[test]
fn a_job_that_was_taken_twice_with_other_witnesses_gets_one_panel() {
    assert_eq!(sim::run(13428, &options(None)).violations, []);
}

#[test]
fn what_a_placer_ran_alone_before_it_was_lost_for_good_does_not_run_again() {
    assert_eq!(sim::run(8947, &options(None)).violations, []);
}

#[test]
fn a_drain_goes_on_when_its_node_is_cordoned_as_well() {
    assert_eq!(sim::run(2114, &options(None)).violations, []);
}

#[test]
fn a_newcomer_that_has_met_nobody_names_no_witnesses() {
    assert_eq!(sim::run(19231, &options(None)).violations, []);
}

#[test]
fn a_call_and_its_award_that_come_again_after_the_end_start_nothing() {
    assert_eq!(sim::run(18450, &options(None)).violations, []);
}

#[test]
fn a_copy_that_is_rescheduled_gets_the_room_of_what_matters_less() {
    assert_eq!(sim::run(16806, &options(None)).violations, []);
}

/// Each kind of service that a project's verdict tells apart.
const PROJECT: &str = "
x-always: &always {image: app, restart: always}
services:
  stateless: *always
  once: {image: app}
  forbidden: {image: app, deploy: {restart_policy: {condition: none}}}
  volume: {<<: *always, volumes: ['data:/data']}
  opted-out: {<<: *always, volumes: ['bulk:/data']}
  relative: {<<: *always, volumes: ['./data:/data']}
  absolute: {<<: *always, volumes: ['/srv/media:/data']}
  zone: {<<: *always, volumes: ['/etc/localtime:/etc/localtime:ro']}
  loopback: {<<: *always, ports: ['127.0.0.1:80:80']}
  joined: {<<: *always, network_mode: 'service:volume'}
  spread: {image: app, deploy: {replicas: 3}}
  apart: {image: app, deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}}
  global: {image: app, deploy: {mode: global}}
  constrained: {image: app, deploy: {placement: {constraints: [node.hostname==h1]}}}
  leased: {<<: *always, x-starling: {on-loss: never-twice}}
  large: {<<: *always, deploy: {resources: {reservations: {cpus: '2'}}}}
  ballast:
    image: app
    deploy: {resources: {reservations: {cpus: '2'}}, placement: {constraints: [node.hostname==h2]}}
volumes: {data: , bulk: {x-starling: {copies: 1}}}
";

#[test]
fn the_impact_of_a_loss_is_what_happens() {
    let file = SourceFile { text: format!("name: app\n{PROJECT}"), ..SourceFile::default() };
    let project = Project::of_text(&file, Default::default(), None).expect("valid");
    let mut outcomes = BTreeSet::new();
    for (seed, copies) in (0..6).zip([1, 2].into_iter().cycle()) {
        let cores = [&[8, 8, 8][..], &[8, 3, 1], &[8, 8]][seed as usize % 3];
        let hosts = Vec::from_iter(cores.iter().map(|cores| Resources::new(1000 * cores, 8 << 30)));
        let jobs = |node| {
            let home = Home { node, directory: Some(project.directory.clone()), files: Vec::new() };
            let stack =
                project.translate(&Site { copies, ..Site::new("default", &home, |_| Ok(())) });
            stack.expect("valid").jobs.into_iter().map(|job| job.spec).collect()
        };
        for (name, job) in sim::lose_host(seed, &hosts, jobs) {
            let is_right = match job.outcome {
                None | Some(Outcome::Moves) => job.tasks_after == job.tasks_before,
                Some(Outcome::Continues) => (1..job.tasks_before).contains(&job.tasks_after),
                Some(Outcome::Stops) => job.tasks_after == 0,
            };
            assert!(is_right && job.tasks_before > 0, "{name} in seed {seed}: {job:?}");
            outcomes.extend(job.outcome.filter(|_| name == "app-relative" || name == "app-apart"));
        }
    }
    assert_eq!(outcomes, [Outcome::Moves, Outcome::Continues, Outcome::Stops].into());
}

#[test]
fn no_acknowledged_change_of_a_project_is_lost() {
    let (mut acknowledged, mut refused) = (0, 0);
    for seed in 1..=2000 {
        let outcome = sim::projects::run(seed, None);
        assert!(outcome.lost.is_empty(), "seed {seed}: {outcome:?}");
        acknowledged += outcome.acknowledged;
        refused += outcome.refused;
    }
    assert!(acknowledged > 10_000 && refused > 10_000, "{acknowledged} {refused}");
}

#[test]
fn each_flaw_in_the_order_of_a_project_loses_a_change() {
    for flaw in sim::projects::FLAWS {
        let is_caught = |seed| !sim::projects::run(seed, Some(flaw)).lost.is_empty();
        assert!((1..=FLAWED_SEEDS_MAX).any(is_caught), "{flaw:?}");
    }
}
