//! Stores fields that older agents may ignore where those agents preserve them.
//!
//! An agent of format 20 re-encodes a spec when it calls for bids, and the result must have the
//! same hash. It drops unknown fields of a container, but writes those of a task back, after the
//! known ones and sorted by name. It does the same for the job itself. Optional additions must
//! never be stored anywhere else.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{replace, swap};
use std::net::Ipv4Addr;

use ciborium::Value;
use serde::{Deserialize, Serialize};

use super::{GroupSpec, Program, TaskSpec};
use crate::container::LivePaths;
use crate::job::constraint::Constraint;
use crate::job::object_ref::FileAccess;

/// Sorts after the optional fields that [`TaskSpec`] declares itself.
pub const PINS: &str = "image_pins";

/// Moves the image's platform and pins to the task.
pub(super) fn store_pins(task: &mut TaskSpec) {
    let Some(image) = task.run.image_mut() else { return };
    let pins = (image.platform.take(), image.pins.take());
    if pins != (None, None) {
        task.unknown.extend(Value::serialized(&pins).map(|value| (PINS.to_owned(), value)));
    }
}

/// Reverses [`store_pins`]. A value that cannot be read stays an unknown field.
pub(super) fn load_pins(task: &mut TaskSpec) {
    if let Some(image) = task.run.image_mut()
        && let Some(Ok(pins)) = task.unknown.get(PINS).map(Value::deserialized)
    {
        (image.platform, image.pins) = pins;
        task.unknown.remove(PINS);
    }
}

/// Says that a group's constraint is not the user's. Sorts after the fields of [`GroupSpec`].
const TIED: &str = "tied_by_paths";

/// States the pin of a group's host paths as a constraint, which every agent enforces.
pub(super) fn store_path_pin(group: &mut GroupSpec) {
    if let Some(node) = group.path_pin() {
        group.constraints = vec![Constraint::on(node)];
        group.unknown.insert(TIED.to_owned(), true.into());
    }
}

/// Reverses [`store_path_pin`]. An agent that lacks it may have added constraints, which then replace the pin.
pub(super) fn load_path_pin(group: &mut GroupSpec) {
    if let Some(node) = group.unknown.remove(TIED).and(group.source_node) {
        group.constraints.retain(|rule| *rule != Constraint::on(node));
    }
}

/// A node's id as text in every encoding. An agent passes unknown fields through JSON, which has no bytes.
pub(super) mod node_as_text {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use crate::id::NodeId;

    pub(crate) fn serialize<S: Serializer>(
        node: &Option<NodeId>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        node.map(|node| node.to_string()).serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<NodeId>, D::Error> {
        let text = Option::<String>::deserialize(from)?;
        text.map(|text| text.parse().map_err(D::Error::custom)).transpose()
    }
}

/// Holds a task's [`Options`].
pub const OPTIONS: &str = "options";

/// The fields that released agents lack. They run the task without them.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Options {
    #[serde(skip_serializing_if = "Option::is_none")]
    cpu_shares: Option<u32>,
    /// By the target of the secret or config.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    access: BTreeMap<String, FileAccess>,
    #[serde(skip_serializing_if = "Option::is_none")]
    live_paths: Option<Box<LivePaths>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tmpfs_volumes: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    alias_networks: BTreeMap<String, BTreeSet<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    addresses: BTreeMap<String, Ipv4Addr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backup_command: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    memory_scratch: BTreeMap<String, Option<u64>>,
}

impl Options {
    /// Puts these into the task, and returns those that it had.
    fn exchange(mut self, task: &mut TaskSpec) -> Self {
        swap(&mut self.cpu_shares, &mut task.limits.cpu_shares);
        swap(&mut self.backup_command, &mut task.backup_command);
        for file in &mut task.object_refs {
            let old = replace(&mut file.access, self.access.remove(&file.target));
            self.access.extend(old.map(|old| (file.target.clone(), old)));
        }
        if let Program::Container(container) = &mut task.run {
            swap(&mut self.live_paths, &mut container.live_paths);
            swap(&mut self.tmpfs_volumes, &mut container.tmpfs_volumes);
            swap(&mut self.memory_scratch, &mut container.memory_scratch);
            swap(&mut self.alias_networks, &mut container.networking.alias_networks);
            swap(&mut self.addresses, &mut container.networking.addresses);
        }
        self
    }
}

pub(super) fn store_options(task: &mut TaskSpec) {
    let options = Options::default().exchange(task);
    if options != Options::default() {
        task.unknown.extend(Value::serialized(&options).map(|value| (OPTIONS.to_owned(), value)));
    }
}

/// Reverses [`store_options`]. A value that would not be stored the same stays an unknown field.
pub(super) fn load_options(task: &mut TaskSpec) {
    let Some(Ok(options)) = task.unknown.get(OPTIONS).map(Value::deserialized::<Options>) else {
        return;
    };
    let mut loaded = task.clone();
    loaded.unknown.remove(OPTIONS);
    options.exchange(&mut loaded);
    let mut stored = loaded.clone();
    store_options(&mut stored);
    if stored == *task {
        *task = loaded;
    }
}

#[cfg(test)]
mod tests {
    use crate::codec;
    use crate::id::ContentHash;
    use crate::job::constraint::Constraint;
    use crate::job::container::{
        ContainerSpec, ImagePin, ImagePins, ImageSpec, MountOptions, MountSpec, RootSpec,
    };
    use crate::job::spec::{JobKind, JobSpec, Program, TaskSpec};

    #[test]
    fn optional_fields_encode_like_unknown_task_fields() {
        let id = ContentHash::of(b"config");
        let images = [("arm64".to_owned(), ImagePin { id, manifest: None })].into();
        let pins = Some(Box::new(ImagePins { digest: Some(id), images }));
        let image = ImageSpec { id: Some(id), pins, ..ImageSpec::named("db".into()) };
        let run = Program::Container(ContainerSpec::new(RootSpec::Image(image), vec![]).into());
        let task = TaskSpec { attached: true, has_image_volumes: true, ..TaskSpec::of(run) };
        let spec = JobSpec::of_task("db".into(), JobKind::Batch, 1, task);
        let mut spec = JobSpec { abandons_volumes: true, confined: true, priority: 7, ..spec };
        (spec.heals, spec.replaces_runs, spec.start_deadline_s) = (true, true, Some(5));
        let (node, group) = (crate::id::NodeId::new([1; 32]), &mut spec.groups[0]);
        (group.prefers, group.host_grant) =
            (Some(node), Some(crate::container::HostGrant { node, fingerprint: id }));
        (group.source_node, group.sources_to_create) = (Some(node), ["/srv".to_owned()].into());
        group.sources_without_data = ["/opt".to_owned()].into();
        group.tasks[0].limits.cpu_shares = Some(512);
        let (_, blob) = spec.to_blob().expect("valid");
        assert_eq!(JobSpec::from_blob(&blob).expect("readable"), spec);

        let mut older: JobSpec = codec::from_cbor(&blob).expect("readable");
        (older.abandons_volumes, older.confined) = (false, false);
        (older.heals, older.replaces_runs, older.start_deadline_s) = (false, false, None);
        let flags = ["abandons_volumes", "confined", "heals", "replaces_runs"];
        older.unknown.extend(flags.map(|it| (it.into(), true.into())));
        older.unknown.insert("start_deadline_s".into(), 5.into());
        let group = &mut older.groups[0];
        let read = |bytes: Result<Vec<u8>, _>| {
            codec::from_cbor(&bytes.expect("encoded")).expect("readable")
        };
        group.unknown.insert("prefers".into(), read(codec::to_cbor(&group.prefers.take())));
        group.unknown.insert("host_grant".into(), read(codec::to_cbor(&group.host_grant.take())));
        group.source_node = None;
        group.unknown.insert("source_node".into(), node.to_string().into());
        let created = std::mem::take(&mut group.sources_to_create);
        group.unknown.insert("sources_to_create".into(), read(codec::to_cbor(&created)));
        let empty = std::mem::take(&mut group.sources_without_data);
        group.unknown.insert("sources_without_data".into(), read(codec::to_cbor(&empty)));
        let task = &mut group.tasks[0];
        assert_eq!(task.limits.cpu_shares, None);
        assert_eq!(task.run.image().expect("an image").pins, None);
        (task.attached, task.has_image_volumes) = (false, false);
        task.unknown.extend(["attached", "has_image_volumes"].map(|it| (it.into(), true.into())));
        assert_eq!(codec::to_cbor(&older).expect("encoded"), blob);
    }

    #[test]
    fn a_path_pin_binds_and_survives_an_agent_that_lacks_it() {
        let node = crate::id::NodeId::new([1; 32]);
        let mut container =
            ContainerSpec::new(RootSpec::Image(ImageSpec::named("db".into())), vec![]);
        container.mounts.push(MountSpec::Bind {
            source: "/srv/db".into(),
            target: "/data".into(),
            read_only: false,
            options: MountOptions::default(),
        });
        let task = TaskSpec::of(Program::Container(container.into()));
        let mut spec = JobSpec::of_task("db".into(), JobKind::Service, 1, task);
        spec.groups[0].source_node = Some(node);
        let (hash, blob) = spec.to_blob().expect("valid");
        let loaded = JobSpec::from_blob(&blob).expect("readable");
        assert_eq!(loaded.groups, spec.groups);
        assert_eq!(loaded.to_blob().expect("valid").0, hash);

        let mut older: JobSpec = codec::from_cbor(&blob).expect("readable");
        let group = &mut older.groups[0];
        assert_eq!(group.named_node(), Some(node));
        group.source_node = None;
        group.unknown.insert("source_node".into(), node.to_string().into());
        assert_eq!(codec::to_cbor(&older).expect("encoded"), blob);

        // The user's own constraint on that node is not taken for a pin.
        spec.groups[0].constraints = vec![Constraint::on(node)];
        let loaded = JobSpec::from_blob(&spec.to_blob().expect("valid").1).expect("readable");
        assert_eq!(loaded.groups, spec.groups);
    }
}
