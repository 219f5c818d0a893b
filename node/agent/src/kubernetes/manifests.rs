//! Applies a whole Kubernetes manifest, for `starling deploy` and `/v1/apply`.

use serde_json::Value;
use starling_api::deploy::{ApplyReport, JobReport};
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::machinery::managed::Manager;
use starling_api::frameworks::kubernetes::workloads::translate;
use starling_api::frameworks::kubernetes::{
    Resource, admission, meta, stateful, storage, why_unsupported,
};
use starling_core::view::impact::Planned;

use super::{Kubernetes, Target, WriteMode};
use crate::access::Principal;
use crate::error::ServiceError;

impl Kubernetes {
    /// An invalid object fails the call before anything is written. Also returns the jobs that it stands for.
    pub(crate) async fn apply_manifests(
        &self,
        principal: &Principal,
        objects: Vec<Value>,
        dry_run: bool,
    ) -> Result<(ApplyReport, Planned), ServiceError> {
        let (mut all, manager) =
            (Vec::new(), Manager { name: "starling".to_owned(), subresource: None });
        for object in &objects {
            let unknown = || {
                let group =
                    object["apiVersion"].as_str().and_then(|version| version.split('/').next());
                Bad::Invalid(format!(
                    "the kind {} of {} is not supported: {}",
                    object["kind"],
                    object["apiVersion"],
                    why_unsupported(group.unwrap_or_default())
                ))
            };
            let (resource, name) =
                (Resource::of_object(object).ok_or_else(unknown)?, meta(object, "name"));
            let namespace = Some(meta(object, "namespace"))
                .filter(|given| !given.is_empty())
                .unwrap_or(principal.default_namespace());
            all.push((
                Target::new(resource, namespace, name),
                object,
                format!("{}/{name}", resource.names().kind.to_lowercase()),
            ));
        }
        // What workloads use comes before them.
        all.sort_by_key(|it| it.0.resource);
        let (mut report, mut admitted) = (ApplyReport::default(), Vec::new());
        for is_trial in [true].into_iter().chain((!dry_run).then_some(false)) {
            report = ApplyReport::default();
            for (target, object, name) in &all {
                match self
                    .write_kubernetes(
                        principal,
                        *target,
                        if is_trial { WriteMode::DryRun } else { WriteMode::Deploy },
                        Some(&manager),
                        Box::new(|old| {
                            Ok(admission::with_stored_policy(target.resource, object, old))
                        }),
                    )
                    .await
                {
                    Ok(written) => {
                        admitted.extend(is_trial.then_some((target.resource, written.object)));
                        report
                            .warnings
                            .extend(written.warnings.iter().map(|it| format!("{name}: {it}")));
                        report.items.push(JobReport {
                            name: name.clone(),
                            done: Some(written.done),
                            ..JobReport::default()
                        });
                    }
                    Err(error) if is_trial => {
                        return Err(error.told(|what| format!("{name}: {what}")));
                    }
                    Err(error) => {
                        report.items.push(JobReport::failed(name.clone(), error.complaint()))
                    }
                }
            }
        }
        Ok((report, self.jobs_of(admitted).await?))
    }

    /// The first pod of a StatefulSet stands for all.
    async fn jobs_of(&self, mut objects: Vec<(Resource, Value)>) -> Result<Planned, ServiceError> {
        for (_, set) in Vec::from_iter(
            objects.extract_if(.., |(resource, _)| *resource == Resource::StatefulSet),
        ) {
            objects.extend(
                stateful::claims(&set, stateful::ordinals(&set).start)
                    .map(|claim| (Resource::Claim, claim)),
            );
            objects.push((
                Resource::Pod,
                admission::with_defaults(Resource::Pod, &stateful::sample(&set)),
            ));
        }
        let mut planned = Planned::default();
        let stored = self.cluster_objects(Resource::StorageClass).await?;
        let own = objects
            .iter()
            .filter(|(resource, _)| *resource == Resource::StorageClass)
            .map(|(_, class)| class);
        let classes = Vec::from_iter(own.chain(stored.iter().map(|class| &class.value)));
        for (resource, object) in &objects {
            let namespace = meta(object, "namespace");
            if *resource == Resource::Claim && storage::would_replicate(object, &classes) {
                planned.replicated.insert(format!("{namespace}/{}", meta(object, "name")));
            } else if resource.is_workload() {
                let stored = self.dependencies(namespace).await?;
                let own = objects
                    .iter()
                    .map(|(_, other)| other)
                    .filter(|other| meta(other, "namespace") == namespace);
                let dependencies =
                    Vec::from_iter(own.chain(stored.iter().map(|other| &other.value)));
                planned
                    .specs
                    .extend(translate(*resource, object, &dependencies).map(|job| job.spec));
            }
        }
        Ok(planned)
    }
}
