//! Finds the data of a project that a Compose file does not mount, and that Docker would start without.

use std::collections::BTreeSet;
use std::path::Path;

use gossip_core::container::{MountSpec, ProjectVolume};
use gossip_core::spec::JobSpec;
use starling_api::file::compose::Stack;
use starling_api::file::project::{ProjectJob, ProjectView, holds_volumes, inherited_volumes};
use starling_api::file::storage::{Original, is_within, service_part};

/// `checkout` is the project's directory, if it is on the home node.
pub(super) fn find(view: &ProjectView, stack: &Stack, checkout: Option<&Path>) -> Vec<String> {
    let deployed = BTreeSet::from_iter(view.jobs.iter().map(|job| &job.service));
    let deployed = deployed.into_iter().filter_map(|name| ProjectJob::current(&view.jobs, name));
    let is_enabled = |service: &str| stack.jobs.iter().any(|job| job.service == service);
    // Only the prefix tells whose a volume is once the jobs are gone.
    let prefix = format!("{}_", view.summary.name);
    let own =
        view.volumes.iter().filter(|name| name.starts_with(&prefix) && !name.contains(".old-"));
    let (mut volumes, mut all) = (BTreeSet::from_iter(own.map(String::as_str)), Vec::new());
    for job in deployed {
        volumes.extend(named_volumes(&job.spec));
        if holds_volumes(&job.spec) && !is_enabled(&job.service) {
            all.push(format!("the anonymous volumes of {}", job.service));
        }
    }
    let parts = stack.parts();
    let originals = parts.values().filter_map(|part| match &part.original {
        Some(Original::Volume(name)) => Some(name.as_str()),
        _ => None,
    });
    let mounted = stack.jobs.iter().flat_map(|job| named_volumes(&job.spec)).chain(originals);
    all.extend(volumes.difference(&mounted.collect()).map(|name| format!("the volume {name}")));

    let is_used = |part: &str| {
        parts.keys().any(|own| is_within(own, part) || is_within(part, own))
            || stack.jobs.iter().any(|job| is_within(part, &service_part(&job.service)))
    };
    let unused = view.layout.inside().filter(|part| !is_used(part));
    all.extend(unused.map(|part| format!("{part} of the project volume")));

    let is_omitted = |path: &Path| {
        let mut local = stack.jobs.iter().flat_map(|job| &job.local);
        let mut binds = stack.jobs.iter().flat_map(|job| job.spec.binds());
        checkout.is_some_and(|checkout| path.starts_with(checkout))
            && path.exists()
            && !local.any(|mount| path.starts_with(&mount.source))
            && !binds.any(|(source, _)| path.starts_with(source))
    };
    all.extend(view.paths.iter().filter(|path| is_omitted(path.as_ref())).cloned());
    all
}

/// Without the project volume, and without anonymous volumes that have been given a name.
fn named_volumes(spec: &JobSpec) -> impl Iterator<Item = &str> {
    let is_inherited = |name: &str| {
        inherited_volumes(spec)
            .any(|own| matches!(own, MountSpec::Volume { name: own, .. } if own == name))
    };
    let all = spec.groups.iter().flat_map(|group| group.volumes()).map(|(name, _)| name);
    all.filter(move |name| !name.ends_with(ProjectVolume::SUFFIX) && !is_inherited(name))
}
