//! Turns the tables of a job file into specs.

use std::io;
use std::path::Path;

use gossip_core::spec::{JobKind, JobSpec, TaskSpec};

use crate::file;
use crate::job::ship::Shipment;
use crate::job::{JobRequest, Outside};
use crate::types::Complaint;

/// A job of the file, sound as far as can be seen from here.
#[derive(Debug)]
pub struct Job {
    pub spec: JobSpec,
    pub shipment: Option<Shipment>,
}

pub fn with_sidecars(table: file::Table, context: &mut Context<'_>) -> Result<Job, Complaint> {
    let mut job = prepare(&table.name, table.job, context)?;
    let refused = |name: &str, why: String| {
        let complaint = Complaint::new("bad_file", format!("{name} cannot be run"));
        complaint.because(why).hint(format!("set job-level options in [{}]", table.name))
    };
    for (name, said) in table.sidecars {
        let called = format!("{}.{}.{name}", table.name, file::SIDECARS);
        let Job { spec, shipment } = prepare(&called, said, context)?;
        let Some(task) = spec.groups.first().and_then(|it| it.tasks.first()) else { continue };
        let plain = JobSpec::of_task(spec.name.clone(), JobKind::Batch, 1, task.clone());
        if spec != plain || shipment.is_some() {
            let why = "a sidecar cannot set replicas, placement, scheduling or shipped files";
            return Err(refused(&called, why.to_owned()));
        }
        job.spec.groups.iter_mut().for_each(|group| {
            group.tasks.push(TaskSpec { name: name.clone(), ..task.clone() });
        });
    }
    job.spec.check().map_err(|bad| refused(&table.name, bad.to_string()))?;
    Ok(job)
}

/// What building needs from the host on which the file was read.
#[derive(Debug)]
pub struct Context<'a> {
    pub outside: Outside<'a>,
    /// The base of relative bind mounts. Without it they are refused.
    pub directory: Option<&'a Path>,
    pub check: crate::job::Check,
    /// Collects notes for the user.
    pub notes: Vec<String>,
}

fn prepare(name: &str, mut job: JobRequest, context: &mut Context<'_>) -> Result<Job, Complaint> {
    let of_job = |it: Complaint| Complaint { message: format!("{name}: {}", it.message), ..it };
    let shipment = job.shipment().map_err(of_job)?;
    context.notes.extend(job.stand_in(context.directory).map_err(of_job)?);
    let spec = job.spec(&context.outside, context.check).map_err(of_job)?;
    Ok(Job { spec, shipment })
}

/// Builds a job that arrived over the API. It cannot read the agent's files or environment.
pub fn self_contained(table: file::Table, check: crate::job::Check) -> Result<Job, Complaint> {
    let in_sidecar = table.sidecars.iter().find_map(|(_, it)| it.client_only_field());
    if let Some(field) = table.job.client_only_field().or(in_sidecar) {
        return Err(Complaint::new(
            "bad_spec",
            "the agent cannot read the caller's files or environment",
        )
        .because(format!("{}.{field}: only the CLI can resolve this", table.name))
        .hint("send the values in the request, or use `starling deploy`"));
    }
    let suffix = crate::job::job_name::made_up(rand::random());
    let outside = Outside {
        made_up: &suffix,
        variable: &|_| None,
        file: &|_, _| Err(io::ErrorKind::Unsupported.into()),
    };
    with_sidecars(table, &mut Context { outside, directory: None, check, notes: Vec::new() })
}
