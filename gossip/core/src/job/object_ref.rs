//! A task's references to secrets and configs. A spec holds names, never values.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::job::container::normalize_path;
use crate::job::labels::shown;
use crate::job::slot::Generation;
use crate::job::spec::{JobSpec, TaskSpec};
use crate::replica::object::{Kind, ObjectName};

/// The most references of one task.
pub const REFS_MAX: usize = 64;

/// The longest name of a secret or config, as in Swarm.
const NAME_BYTES_MAX: usize = 64;

const TARGET_BYTES_MAX: usize = 1024;

/// Gives a task the value of an object in its job's namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    pub kind: Kind,
    pub source: String,
    /// An absolute path in the container, or the name of a variable.
    pub target: String,
    /// Whether the target is an environment variable.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub env: bool,
    /// The version that a service's replicas get. The accepting node sets it from level 5 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Generation>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<FileAccess>,
}

/// The owner and the permissions of a mounted value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileAccess {
    pub uid: u16,
    pub gid: u16,
    pub mode: u16,
}

impl Default for FileAccess {
    fn default() -> Self {
        Self { uid: 0, gid: 0, mode: 0o444 }
    }
}

/// Why an earlier value is kept. Each is an object of its own, because nodes drop the superseded
/// versions of an object without asking who needs them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retained {
    /// For the services whose references name this version, or name none.
    Version(Option<Generation>),
    /// The object was removed while a rollback or an unreachable member might need it.
    Removed,
}

impl Retained {
    /// The object that holds this value of `original`.
    pub fn object(self, original: &ObjectName) -> ObjectName {
        let suffix = match self {
            Self::Version(Some(version)) => format!("{}-{}", version.counter, version.spec),
            Self::Version(None) => "unversioned".to_owned(),
            Self::Removed => "removed".to_owned(),
        };
        let name = format!("{}/{}@{suffix}", original.kind, original.name);
        ObjectName::new(Kind::Retained, &original.namespace, &name)
    }

    /// Reverses [`Self::object`].
    pub fn original(retained: &ObjectName) -> Option<(Kind, ObjectName)> {
        let (kind, name) = retained.name.split_once('@')?.0.split_once('/')?;
        let kinds = [Kind::Secret, Kind::Config, Kind::Network];
        let kind = kinds.into_iter().find(|known| known.as_str() == kind)?;
        (retained.kind == Kind::Retained.as_str())
            .then(|| (kind, ObjectName::new(kind, &retained.namespace, name)))
    }
}

/// Validates the name of a secret or config.
pub fn check_object_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= NAME_BYTES_MAX
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"._-".contains(&it));
    if is_valid {
        return Ok(());
    }
    Err(format!(
        "{:?} is not a valid name; use 1 to {NAME_BYTES_MAX} characters from A-Z, a-z, 0-9, '.', \
         '_' and '-', starting with a letter or digit",
        shown(name)
    ))
}

impl ObjectRef {
    /// Parses `[source=]NAME[,target=TARGET][,type=mount|env][,uid=N][,gid=N][,mode=OCTAL]`.
    pub fn parse(kind: Kind, text: &str) -> Result<Self, String> {
        let (mut source, mut target, mut delivery) = (None, None, None);
        let (mut uid, mut gid, mut mode) = (None, None, None);
        for option in text.split(',') {
            let (key, value) = option.split_once('=').unwrap_or(("source", option));
            let field = match key {
                "source" | "src" => &mut source,
                "target" => &mut target,
                "type" => &mut delivery,
                "uid" => &mut uid,
                "gid" => &mut gid,
                "mode" => &mut mode,
                _ => {
                    return Err(
                        "supported options are source, target, type, uid, gid and mode".to_owned()
                    );
                }
            };
            if value.is_empty() || field.replace(value).is_some() {
                return Err(format!("{key} needs exactly one value"));
            }
        }
        let source = source.ok_or("source=NAME is missing")?;
        let env = match delivery {
            None | Some("mount") => false,
            Some("env") => true,
            Some(_) => return Err("type must be mount or env".to_owned()),
        };
        let target = match target.unwrap_or(source) {
            name if env => name.to_owned(),
            path if kind == Kind::Config || path.starts_with('/') => normalize_path(path),
            path => normalize_path(&format!("/run/secrets/{path}")),
        };
        let id = |text: Option<&str>| {
            text.map_or(Ok(0), str::parse).or(Err("uid and gid are numbers up to 65535"))
        };
        let mode =
            u16::from_str_radix(mode.unwrap_or("444"), 8).or(Err("mode is octal, such as 0400"))?;
        let access = Some(FileAccess { uid: id(uid)?, gid: id(gid)?, mode })
            .filter(|access| *access != FileAccess::default());
        let parsed = Self { kind, source: source.to_owned(), target, env, version: None, access };
        parsed.check()?;
        Ok(parsed)
    }

    /// The object that it refers to from a job in `namespace`.
    pub fn object(&self, namespace: &str) -> ObjectName {
        ObjectName::new(self.kind, namespace, &self.source)
    }

    fn check(&self) -> Result<(), String> {
        check_object_name(&self.source)?;
        if !matches!(self.kind, Kind::Secret | Kind::Config) {
            return Err("tasks can read only secrets and configs".to_owned());
        }
        if self.access.is_some_and(|access| self.env || access.mode > 0o777) {
            return Err("only a file has an owner and a mode, which is at most 0777".to_owned());
        }
        let target = self.target.as_str();
        let is_valid = if self.env {
            !target.is_empty() && !target.contains(['=', '/'])
        } else {
            normalize_path(target) == target
                && !matches!(target.split('/').nth(1), Some("" | "proc" | "sys"))
        };
        if is_valid && target.len() <= TARGET_BYTES_MAX && !target.contains('\0') {
            return Ok(());
        }
        Err(format!(
            "invalid target {:?}; use a file path outside /proc and /sys, or a variable name with \
             type=env",
            shown(target)
        ))
    }
}

/// Validates all references of a task.
pub(crate) fn check_all(task: &TaskSpec) -> Result<(), String> {
    if task.object_refs.len() > REFS_MAX {
        return Err(format!("a task can use at most {REFS_MAX}"));
    }
    let mut targets = BTreeSet::new();
    for it in &task.object_refs {
        it.check()?;
        let is_taken = match task.run.container() {
            _ if it.env => task.env.contains_key(&it.target),
            Some(container) => container.has_mount_at(&it.target),
            None if task.sandbox.is_some() && crate::spec::in_sandbox(&it.target).is_some() => {
                false
            }
            None => return Err("a plain process cannot mount files; add type=env".to_owned()),
        };
        if is_taken || !targets.insert(&it.target) {
            return Err(format!("{} is set twice; choose another target", shown(&it.target)));
        }
    }
    Ok(())
}

impl JobSpec {
    /// The objects that its tasks refer to.
    pub fn objects(&self) -> impl Iterator<Item = ObjectName> {
        self.object_refs().map(|it| it.object(&self.namespace))
    }

    pub fn object_refs(&self) -> impl Iterator<Item = &ObjectRef> {
        self.groups.iter().flat_map(|group| &group.tasks).flat_map(|task| &task.object_refs)
    }

    /// The version of an object that its references name.
    pub fn version_of(&self, object: &ObjectName) -> Option<Generation> {
        self.object_refs().find(|reference| reference.object(&self.namespace) == *object)?.version
    }

    /// Sets the version of every reference.
    pub fn set_versions(&mut self, version: impl Fn(&ObjectName) -> Option<Generation>) {
        let namespace = self.namespace.clone();
        for reference in self.tasks_mut().flat_map(|task| &mut task.object_refs) {
            reference.version = version(&reference.object(&namespace));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::spec::{JobKind, Program};

    #[test]
    fn targets_default_as_in_swarm() {
        for (kind, text, target) in [
            (Kind::Secret, "db", "/run/secrets/db"),
            (Kind::Secret, "src=db,target=key", "/run/secrets/key"),
            (Kind::Secret, "source=db,target=/etc//key", "/etc/key"),
            (Kind::Secret, "db,type=env", "db"),
            (Kind::Config, "app.conf", "/app.conf"),
        ] {
            assert_eq!(ObjectRef::parse(kind, text).expect(text).target, target);
        }
        for bad in ["", "a,b", "a/b", "target=x", "a,mode=0900", "a,type=x", "a,target=/proc/x"] {
            assert!(ObjectRef::parse(Kind::Secret, bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_reference_needs_format_21_so_that_older_agents_decline_the_job() {
        let mut task = TaskSpec::of(Program::process(vec!["true".into()], None));
        task.object_refs.push(ObjectRef::parse(Kind::Secret, "a,type=env").expect("valid"));
        let spec = JobSpec::of_task("a".into(), JobKind::Batch, 1, task);
        let stored = JobSpec::from_blob(&spec.to_blob().expect("encoded").1).expect("decoded");
        assert_eq!(stored, JobSpec { version: 21, ..spec });
    }
}
