//! Stores fields that older agents may ignore where those agents preserve them.
//!
//! An agent of format 20 re-encodes a spec when it calls for bids, and the result must have the
//! same hash. It drops unknown fields of a container, but writes those of a task back, after the
//! known ones and sorted by name. It does the same for the job itself. Optional additions must
//! never be stored anywhere else.

use ciborium::Value;

use super::TaskSpec;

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

#[cfg(test)]
mod tests {
    use crate::codec;
    use crate::id::ContentHash;
    use crate::job::container::{ContainerSpec, ImagePin, ImagePins, ImageSpec, RootSpec};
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
        let spec = JobSpec { abandons_volumes: true, confined: true, priority: 7, ..spec };
        let (_, blob) = spec.to_blob().expect("valid");
        assert_eq!(JobSpec::from_blob(&blob).expect("readable"), spec);

        let mut older: JobSpec = codec::from_cbor(&blob).expect("readable");
        (older.abandons_volumes, older.confined) = (false, false);
        older.unknown.extend(["abandons_volumes", "confined"].map(|it| (it.into(), true.into())));
        let task = &mut older.groups[0].tasks[0];
        assert_eq!(task.run.image().expect("an image").pins, None);
        (task.attached, task.has_image_volumes) = (false, false);
        task.unknown.extend(["attached", "has_image_volumes"].map(|it| (it.into(), true.into())));
        assert_eq!(codec::to_cbor(&older).expect("encoded"), blob);
    }
}
