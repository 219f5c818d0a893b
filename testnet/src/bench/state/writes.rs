//! What a user waits for: a write that is on two of three disks, by the API over a warm
//! connection. Ours is a job of no copies; etcd gets as many bytes, through its own door for JSON.

use std::fs::File;
use std::io::{self, Write as _};
use std::time::Duration;

use gossip_core::spec::{JobKind, JobSpec, Program, TaskSpec};
use serde_json::json;

use super::Options;
use super::etcd::Etcd;
use crate::bench::cluster::Cluster;
use crate::bench::figures::Figure;
use crate::bench::peers::{or_without, unless_broken};
use crate::bench::place::Place;
use crate::bench::timed;

/// Writes of each in a round.
const EACH: u32 = 40;

pub(super) fn figures(options: &Options) -> io::Result<[Figure; 4]> {
    eprintln!("writes to three members");
    let (place, cluster) = (Place::make("writes")?, Cluster::start(&options.starling)?);
    let mut etcd = or_without("etcd", Etcd::start(place.path()));
    let (mut api, mut file) = (cluster.api(0)?, File::create(place.path().join("bare"))?);
    let [mut floor, mut ours, mut theirs] = [const { Vec::<Duration>::new() }; 3];
    for round in 0..options.rounds {
        let bodies: Vec<_> = (round * EACH..).take(EACH as usize).map(|it| (it, job(it))).collect();
        for (_, body) in &bodies {
            floor.push(timed(|| file.write_all(body.as_bytes()).and_then(|()| file.sync_data()))?);
        }
        for (_, body) in &bodies {
            ours.push(timed(|| api.ask("POST", "/v1/jobs", body).map(drop))?);
        }
        for (number, body) in &bodies {
            let put = |etcd: &mut Etcd| timed(|| etcd.put(*number, body.len()));
            theirs.extend(unless_broken("etcd", &mut etcd, put));
        }
    }
    let (floor, theirs) = (
        Figure::timed("one sync", &floor),
        Figure::timed("etcd's put, by its JSON gateway", &theirs),
    );
    let ours = Figure::timed("a job is on two of three disks, by the API", &ours);
    Ok([ours.clone().beside(&floor), ours.beside(&theirs), floor, theirs])
}

fn job(number: u32) -> String {
    let (name, run) = (format!("job-{number}"), Program::process(vec!["true".to_owned()], None));
    let spec = JobSpec::of_task(name.clone(), JobKind::Service, 0, TaskSpec::of(run));
    json!({"key": name, "spec": spec}).to_string()
}
