//! Relates claims and Ingresses to the objects of the whole cluster: classes and PersistentVolumes.

use std::sync::Arc;

use serde_json::{Value, json};
use starling_api::frameworks::document::Document;
use starling_api::frameworks::json::Bad;
use starling_api::frameworks::kubernetes::notes::Notes;
use starling_api::frameworks::kubernetes::storage::{self, Export};
use starling_api::frameworks::kubernetes::{Resource, is_terminating, meta, protection, services};
use starling_api::types::Complaint;

use super::read::documents;
use super::workloads::{mentions, share_of};
use super::write::Write;
use super::{Kubernetes, Target};
use crate::error::ServiceError;
use crate::store::Reader;

fn values(documents: &[Arc<Document>]) -> Vec<&Value> {
    documents.iter().map(|document| &document.value).collect()
}

impl Kubernetes {
    pub(super) async fn cluster_objects(
        &self,
        resource: Resource,
    ) -> Result<Vec<Arc<Document>>, ServiceError> {
        Ok(self.agent.store.read(move |reader| documents(reader, [resource], None)).await?)
    }
}

/// Fills in the class or the binding that a client has omitted.
pub(super) async fn complete(
    Write { kubernetes, target, .. }: Write<'_>,
    sent: &mut Value,
    old: Option<&Value>,
) -> Result<(), ServiceError> {
    match target.resource {
        Resource::Claim => storage::complete_claim(
            sent,
            old,
            &values(&kubernetes.cluster_objects(Resource::StorageClass).await?),
        ),
        Resource::Ingress => services::complete_class(
            sent,
            old,
            &values(&kubernetes.cluster_objects(Resource::IngressClass).await?),
        ),
        Resource::PersistentVolume if sent["spec"].is_object() => {
            let claims = kubernetes.cluster_objects(Resource::Claim).await?;
            let Some(claim) = claims.iter().find(|claim| storage::is_bound(&claim.value, sent))
            else {
                return Ok(());
            };
            if Notes::of(&claim.value).share != Some(Export::of_volume(sent)?) {
                let why = format!(
                    "spec.nfs: the claim {}/{} is bound to the former export and options; delete it first",
                    claim.namespace, claim.name
                );
                return Err(Bad::Invalid(why).into());
            }
            sent["spec"]["claimRef"] = json!({
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": claim.namespace,
                "name": claim.name,
                "uid": claim.id(),
            });
        }
        _ => {}
    }
    Ok(())
}

/// The volumes that no claim is bound to. A claim that names one goes before the others.
fn free_volumes(reader: Reader<'_>, is_named: bool) -> Vec<Arc<Document>> {
    let (mut volumes, claims) = (
        documents(reader, [Resource::PersistentVolume], None),
        documents(reader, [Resource::Claim], None),
    );
    let takes = |claim: &Value, volume: &Value| {
        let is_waiting =
            !is_named && claim["spec"]["volumeName"].is_string() && storage::awaits_volume(claim);
        storage::is_bound(claim, volume)
            || (is_waiting
                && storage::find_volume(claim, &[volume], Notes::of(claim).author).is_some())
    };
    volumes.retain(|volume| claims.iter().all(|claim| !takes(&claim.value, &volume.value)));
    volumes
}

/// Whether a claim or an Ingress has missed a volume or a class, because another node wrote that.
pub(super) fn is_unbound(reader: Reader<'_>, Document { value: object, .. }: &Document) -> bool {
    let notes = Notes::of(object);
    if notes.awaits_class
        && storage::has_known_class(
            object,
            &values(&documents(reader, [Resource::StorageClass], None)),
        )
    {
        return true;
    }
    if storage::awaits_volume(object) {
        return storage::find_volume(
            object,
            &values(&free_volumes(reader, object["spec"]["volumeName"].is_string())),
            notes.author,
        )
        .is_some();
    }
    notes.foreign_class.is_none()
        && object["kind"] == "Ingress"
        && documents(reader, [Resource::IngressClass], None).iter().any(|class| {
            services::class_of(object) == Some(&class.name)
                && class.value["spec"]["controller"] != services::CONTROLLER
        })
}

/// Decides what holds the data of a claim. Returns warnings.
pub(super) async fn bind_claim(
    write: Write<'_>,
    claim: &mut Value,
    old: Option<&Value>,
    notes: &mut Notes,
) -> Result<Vec<String>, ServiceError> {
    let Write { kubernetes, target: Target { namespace, name, .. }, .. } = write;
    let (classes, mut is_adopted) =
        (kubernetes.cluster_objects(Resource::StorageClass).await?, false);
    let volumes = kubernetes.cluster_objects(Resource::PersistentVolume).await?;
    if let Some(old) = old {
        storage::check_change(old, claim, &values(&classes), notes)?;
    }
    if old.is_none() || notes.awaits_class {
        let volume =
            kubernetes.volumes.find_volume(&(namespace.to_owned(), name.to_owned())).await?;
        let has_data =
            volume.is_some_and(|volume| volume.copies.iter().any(|copy| copy.is_needed()));
        let is_static = storage::is_static(claim, &values(&volumes));
        notes.awaits_class =
            !is_static && !has_data && !storage::has_known_class(claim, &values(&classes));
        notes.is_static = is_static || notes.awaits_class;
        // A volume of that name is not a static claim's.
        notes.keeps_volume = notes.is_static || has_data;
        if !notes.is_static {
            is_adopted = has_data;
            storage::apply_class(claim, &values(&classes), notes);
        } else if old.is_none() {
            notes.author = write.author();
        }
    }
    if notes.share.is_none() && (notes.is_static || (old.is_none() && !is_adopted)) {
        let author = if notes.is_static { notes.author } else { write.author() };
        let is_named = claim["spec"]["volumeName"].is_string();
        let free =
            kubernetes.agent.store.read(move |reader| free_volumes(reader, is_named)).await?;
        if let Some(volume) = storage::find_volume(claim, &values(&free), author) {
            (notes.share, notes.is_static, notes.keeps_volume) =
                (Some(Export::of_volume(volume)?), true, true);
            notes.awaits_class = false;
            claim["spec"]["volumeName"] = meta(volume, "name").into();
        }
    }
    let mut warnings = storage::claim_warnings(claim, notes)?;
    warnings.extend(
        is_adopted
            .then(|| format!("the claim uses the existing volume {name}, which will outlive it")),
    );
    Ok(warnings)
}

/// Decides who serves an Ingress, and refuses what the built-in proxy must not serve. Returns warnings.
pub(super) async fn bind_ingress(
    kubernetes: &Kubernetes,
    ingress: &Value,
    notes: &mut Notes,
) -> Result<Vec<String>, ServiceError> {
    let (classes, name) =
        (kubernetes.cluster_objects(Resource::IngressClass).await?, services::class_of(ingress));
    let class = classes.iter().find(|class| Some(class.name.as_str()) == name);
    let is_foreign = match class {
        Some(class) => class.value["spec"]["controller"] != services::CONTROLLER,
        // Without its controller's authentication, it must not be served.
        None => name.is_some() && notes.foreign_class.as_deref() == name,
    };
    if !is_foreign && let Some(why) = protection::of_ingress(ingress, class.is_some()) {
        return Err(Bad::Invalid(format!("{why}; {}", protection::INGRESS_HINT)).into());
    }
    notes.foreign_class = name.filter(|_| is_foreign).map(str::to_owned);
    Ok(match (is_foreign, class) {
        (false, _) => services::ingress_warnings(ingress, class.is_some()),
        (true, Some(_)) => Vec::new(),
        (true, None) => vec!["spec.ingressClassName: its class was deleted, so nothing serves it; create the class, or name another".to_owned()],
    })
}

/// Writes the objects again that a stored one concerns. Returns their failures as warnings.
pub(super) async fn update_related(
    write: Write<'_>,
    object: &Value,
) -> Result<Vec<String>, ServiceError> {
    let own = write.kubernetes.agent.own_principal();
    let (resource, principal) = match write.target.resource {
        Resource::IngressClass => (Resource::Ingress, write.principal),
        Resource::PersistentVolume | Resource::StorageClass => (Resource::Claim, write.principal),
        Resource::Claim => (Resource::PersistentVolume, &own),
        _ => return Ok(Vec::new()),
    };
    let is_related = |other: &Value| match resource {
        Resource::Ingress => services::class_of(other) == Some(write.target.name),
        Resource::Claim => storage::awaits_volume(other) && !is_terminating(other),
        _ => {
            storage::is_bound(object, other)
                && other["spec"]["claimRef"]["uid"] != meta(object, "uid")
        }
    };
    let mut warnings = Vec::new();
    for other in write.kubernetes.cluster_objects(resource).await? {
        let target = Target::new(resource, &other.namespace, &other.name);
        let write = Write { target, principal, manager: None, ..write };
        if is_related(&other.value)
            && let Err(error) = write.amend(|_| ()).await
        {
            warnings.push(format!(
                "{} {}: {}",
                resource.names().kind,
                other.name,
                error.one_line()
            ));
        }
    }
    Ok(warnings)
}

/// Fails while a pod mounts the share of a claim, or may do so again.
pub(super) fn check_unmounted(reader: Reader<'_>, claim: &Document) -> Result<(), ServiceError> {
    let (state, share) =
        (reader.core.state(), Notes::of(&claim.value).share.map(|export| export.share));
    let running = state
        .all_claims()
        .filter(|(node, _)| !reader.core.is_lost(node))
        .filter_map(|(_, task)| state.spec(&task.generation.spec));
    let wanted = state
        .services()
        .map(|(_, spec)| spec)
        .filter(|spec| spec.groups.iter().any(|group| group.count > 0));
    let user = running.chain(wanted).find(|spec| {
        spec.namespace == claim.namespace
            && spec
                .groups
                .iter()
                .flat_map(|group| group.mounts())
                .any(|mount| share_of(mount) == share.as_ref())
            && reader
                .documents
                .owner_of(spec)
                .is_none_or(|owner| mentions(&owner.value["spec"], &claim.name))
    });
    user.map_or(Ok(()), |spec| {
        Err(ServiceError::conflict(Complaint::new(
            "in_use",
            format!("{} uses it", spec.reference()),
        )))
    })
}
