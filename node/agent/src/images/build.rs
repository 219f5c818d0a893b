//! Builds an image from a Dockerfile by driving an installed builder: Buildah, Docker or BuildKit.
//!
//! Base images that the cluster has are handed to the builder, so that no registry is needed.

mod builder;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use gossip_core::container::architecture_of;
use runtime::image::Reference;
use starling_api::file::compose::{Build, interpolate};
use starling_api::types::Complaint;
use tempfile::TempDir;
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;

pub use self::builder::Builder;

/// The cluster's images, as the caller reaches them.
pub trait Store {
    /// The image with this name, if the cluster has it.
    fn find(
        &mut self,
        name: &str,
    ) -> impl Future<Output = Option<starling_api::image_types::ImageView>>;
    /// Writes an archive as `docker save` does.
    fn save(&mut self, name: &str, to: &Path) -> impl Future<Output = Result<(), Complaint>>;
}

/// The archive of a built image, named by the build's first tag. It is deleted when this is
/// dropped.
#[derive(Debug)]
pub struct Built {
    pub archive: PathBuf,
    _directory: TempDir,
}

/// A piece of what the builder prints.
#[derive(Clone, Debug)]
pub struct Printed {
    pub bytes: Bytes,
    pub is_stderr: bool,
}

fn failed(why: impl ToString) -> Complaint {
    Complaint::new("build_failed", "the image was not built").because(why)
}

impl Builder {
    async fn quietly(self, arguments: &[&str]) -> Result<(), Complaint> {
        let output = self.command().args(arguments).output().await.map_err(failed)?;
        let said = || {
            format!(
                "{} {}: {}",
                self.program(),
                arguments.join(" "),
                String::from_utf8_lossy(&output.stderr).trim()
            )
        };
        output.status.success().then_some(()).ok_or_else(|| failed(said()))
    }

    /// Makes a base image available, and returns the arguments that select it.
    async fn offer(
        self,
        (written, Base { name, follows_target }): (&str, &Base),
        store: &mut impl Store,
        (directory, build): (&Path, &Build),
    ) -> Result<Vec<String>, Complaint> {
        let Ok(reference) = name.parse::<Reference>() else { return Ok(Vec::new()) };
        let image =
            if build.pull || self == Self::BuildKit { None } else { store.find(name).await };
        // A base of another architecture would give an image that cannot run where it claims to.
        let wanted =
            build.platform.as_deref().and_then(architecture_of).filter(|_| *follows_target);
        let image =
            image.filter(|image| wanted.is_none() || architecture_of(&image.platform) == wanted);
        let id = image.map(|image| image.id.to_string());
        let file = directory.join("base.tar");
        let path = file.to_string_lossy();
        // Some versions of Buildah look a base up before they expand its arguments, and some after.
        let select = |image: &str| {
            let keys = BTreeSet::from([written, name.as_str()]).into_iter();
            keys.map(|key| format!("--build-context={key}=container-image://{image}"))
                .collect::<Vec<_>>()
        };
        match (self, id) {
            (Self::Buildah, Some(id)) => {
                let id = id.trim_start_matches("sha256:");
                if self.quietly(&["inspect", "--type=image", id]).await.is_err() {
                    // Saved by id, it has no name that could replace one in the builder's store.
                    store.save(&format!("sha256:{id}"), &file).await?;
                    self.quietly(&["pull", "--quiet", &format!("docker-archive:{path}")]).await?;
                }
                Ok(select(id))
            }
            // Unlike Docker, Buildah has no default registry.
            (Self::Buildah, None) if !name.starts_with("localhost/") => {
                Ok(select(&reference.to_string()))
            }
            // Loading is repeated, because the name may stand for another image by now.
            (Self::Docker, Some(_)) => {
                store.save(name, &file).await?;
                self.quietly(&["load", "--quiet", "--input", &path]).await.map(|()| Vec::new())
            }
            _ => Ok(Vec::new()),
        }
    }

    fn arguments(
        self,
        build: &Build,
        dockerfile: &Path,
        (id_file, archive): (&Path, &str),
    ) -> Vec<OsString> {
        let flag = |name: &str, path: &Path| {
            [OsString::from(name), path.into()].join(std::ffi::OsStr::new("="))
        };
        let [arg, label, target, platform] = match self {
            Self::BuildKit => {
                ["--opt=build-arg:", "--opt=label:", "--opt=target=", "--opt=platform="]
            }
            Self::Buildah | Self::Docker => {
                ["--build-arg=", "--label=", "--target=", "--platform="]
            }
        };
        let mut words = vec!["build".to_owned()];
        words.extend(build.args.iter().map(|(name, value)| format!("{arg}{name}={value}")));
        words.extend(build.labels.iter().map(|(name, value)| format!("{label}{name}={value}")));
        words.extend(build.target.iter().map(|it| format!("{target}{it}")));
        words.extend(build.platform.iter().map(|it| format!("{platform}{it}")));
        words.extend(build.secrets.iter().map(|it| format!("--secret={it}")));
        if self != Self::BuildKit {
            words.extend(build.hosts.iter().map(|it| format!("--add-host={it}")));
        } else if !build.hosts.is_empty() {
            let hosts: Vec<_> = build.hosts.iter().map(|it| it.replacen(':', "=", 1)).collect();
            words.push(format!("--opt=add-hosts={}", hosts.join(",")));
        }
        words.extend(build.no_cache.then(|| "--no-cache".to_owned()));
        let (own, pull): (&[&str], _) = match self {
            // Docker's format keeps health checks. A network of its own would change the host's
            // firewall.
            Self::Buildah => (
                &["--layers", "--format=docker", "--network=host", "--identity-label=false"],
                "--pull-always",
            ),
            Self::Docker => (&[], "--pull"),
            Self::BuildKit => {
                (&["--frontend=dockerfile.v0", "--progress=plain"], "--opt=image-resolve-mode=pull")
            }
        };
        words.extend(own.iter().copied().chain(build.pull.then_some(pull)).map(str::to_owned));
        let name = build.tags.first().map_or("", String::as_str);
        let paths = match self {
            Self::BuildKit => vec![
                flag("--local=context", &build.context),
                flag("--local=dockerfile", dockerfile.parent().unwrap_or(dockerfile)),
                flag("--opt=filename", Path::new(dockerfile.file_name().unwrap_or_default())),
                format!("--output=type=docker,name={name},dest={archive}").into(),
            ],
            Self::Buildah | Self::Docker => vec![
                flag("--iidfile", id_file),
                flag("--file", dockerfile),
                build.context.clone().into(),
            ],
        };
        words.into_iter().map(OsString::from).chain(paths).collect()
    }
}

/// Runs a build whose paths are absolute. The builder's output goes to `output`, and the build is
/// given up when that is closed.
pub async fn run(
    build: &Build,
    builder: Option<Builder>,
    store: &mut impl Store,
    output: &mpsc::Sender<Printed>,
) -> Result<Built, Complaint> {
    let names = build
        .tags
        .iter()
        .map(|tag| tag.parse::<Reference>().map_err(|bad| failed(format!("{tag}: {bad}"))));
    let name = names.collect::<Result<Vec<_>, _>>()?.first().map(ToString::to_string);
    let (builder, mut command) = Builder::find(builder).await?;
    let directory = tempfile::Builder::new()
        .prefix("starling-build-")
        .permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700))
        .tempdir()
        .map_err(failed)?;
    let within = |name: &str| directory.path().join(name);
    let mut dockerfile = build.dockerfile.clone();
    if let Some(text) = &build.inline {
        dockerfile = within("Dockerfile");
        tokio::fs::write(&dockerfile, text).await.map_err(failed)?;
    }
    let text = tokio::fs::read(&dockerfile)
        .await
        .map_err(|error| failed(format!("cannot read {}: {error}", dockerfile.display())))?;
    let (archive, id_file) = (within("image.tar"), within("id"));
    let path = archive.to_string_lossy().into_owned();
    let mut arguments = builder.arguments(build, &dockerfile, (&id_file, &path));
    for (written, base) in base_images(&String::from_utf8_lossy(&text), &build.args) {
        let offered = builder.offer((&written, &base), store, (directory.path(), build)).await?;
        arguments.splice(1..1, offered.into_iter().map(OsString::from));
    }
    if builder == Builder::Buildah
        && let Some(patterns) = ignored(build).await
    {
        tokio::fs::write(within("ignore"), patterns).await.map_err(failed)?;
        arguments.splice(1..1, ["--ignorefile".into(), within("ignore").into()]);
    }

    if builder == Builder::Buildah {
        arguments.splice(1..1, runtime_flag().await.map(OsString::from));
    }
    let mut child = command
        .args(arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some((stdout, stderr)) = child.stdout.take().zip(child.stderr.take()) {
        let printed = |is_stderr| move |bytes| Printed { bytes, is_stderr };
        let mut pieces = futures::stream::select(
            ReaderStream::new(stdout).map_ok(printed(false)),
            ReaderStream::new(stderr).map_ok(printed(true)),
        );
        while let Some(Ok(piece)) = pieces.next().await {
            output.send(piece).await.map_err(|_closed| failed("the client left"))?;
        }
    }
    let status = child.wait().await.map_err(failed)?;
    if !status.success() {
        let hint = match builder {
            Builder::Buildah => {
                "see its output above. If it could not pull a base image, run `starling pull IMAGE` \
                 first. If it refused a feature of the Dockerfile, run a Docker or BuildKit daemon and use `--builder docker` or `--builder buildkit`"
            }
            Builder::Docker | Builder::BuildKit => {
                "see its output above; --builder selects another builder"
            }
        };
        return Err(failed(format!("{} ended with {status}", builder.program())).hint(hint));
    }
    let id = tokio::fs::read_to_string(id_file).await.unwrap_or_default();
    let id = id.trim().trim_start_matches("sha256:");
    match (builder, name) {
        (Builder::Buildah, name) => {
            let name = name.map_or(String::new(), |it| format!(":{it}"));
            builder
                .quietly(&["push", "--quiet", id, &format!("docker-archive:{path}{name}")])
                .await?;
        }
        (Builder::Docker, Some(name)) => {
            builder.quietly(&["tag", id, &name]).await?;
            builder.quietly(&["save", "--output", &path, &name]).await?;
        }
        (Builder::Docker, None) => builder.quietly(&["save", "--output", &path, id]).await?,
        (Builder::BuildKit, _) => {}
    }
    Ok(Built { archive, _directory: directory })
}

/// Buildah prefers crun, which refuses hosts that have controllers in both cgroup versions.
async fn runtime_flag() -> Option<&'static str> {
    let controllers = tokio::fs::read("/sys/fs/cgroup/unified/cgroup.controllers").await.ok()?;
    if controllers.is_empty() || std::env::var_os("BUILDAH_ISOLATION").is_some() {
        return None;
    }
    let has_runc = Command::new("runc")
        .arg("--version")
        .output()
        .await
        .is_ok_and(|output| output.status.success());
    Some(if has_runc { "--runtime=runc" } else { "--isolation=chroot" })
}

/// The patterns of the build's ignore file without the spaces and the byte order mark that Docker
/// drops and Buildah does not.
async fn ignored(build: &Build) -> Option<String> {
    let own = build.dockerfile.with_added_extension("dockerignore");
    let text = match tokio::fs::read_to_string(own).await {
        Ok(text) => text,
        Err(_missing) => {
            tokio::fs::read_to_string(build.context.join(".dockerignore")).await.ok()?
        }
    };
    let pattern = |line: &str| match line.trim().strip_prefix('!') {
        Some(kept) => format!("!{}\n", kept.trim()),
        None => format!("{}\n", line.trim()),
    };
    Some(text.trim_start_matches('\u{feff}').lines().map(pattern).collect())
}

#[derive(Debug)]
struct Base {
    name: String,
    /// Whether a `FROM` without a platform of its own names it.
    follows_target: bool,
}

/// The images that `FROM`, `--from` and `--mount` name: as written, and with arguments expanded.
/// One that this misses is left to the builder to pull.
fn base_images(dockerfile: &str, given: &BTreeMap<String, String>) -> BTreeMap<String, Base> {
    let (mut known, mut stages, mut found) =
        (given.clone(), BTreeSet::from(["scratch".to_owned()]), BTreeMap::new());
    let expand = |text: &str, known: &BTreeMap<String, String>| {
        interpolate(text, &|name| known.get(name).cloned(), &mut Vec::new()).ok()
    };
    let joined =
        dockerfile.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace("\\\n", " ");
    for line in joined.lines() {
        let words: Vec<_> = line.split_whitespace().collect();
        let Some((instruction, rest)) = words.split_first() else { continue };
        let plain: Vec<_> = rest.iter().filter(|it| !it.starts_with("--")).collect();
        let (image, stage) = match instruction.to_ascii_uppercase().as_str() {
            "FROM" => (plain.first().map(|it| **it), plain.get(2)),
            "COPY" => (rest.iter().find_map(|it| it.strip_prefix("--from=")), None),
            "RUN" => {
                let mounts = rest.iter().filter_map(|it| it.strip_prefix("--mount="));
                (mounts.flat_map(|it| it.split(',')).find_map(|it| it.strip_prefix("from=")), None)
            }
            "ARG" => {
                for (name, value) in rest.iter().filter_map(|it| it.split_once('=')) {
                    let value = expand(value.trim_matches(['"', '\'']), &known).unwrap_or_default();
                    known.entry(name.to_owned()).or_insert(value);
                }
                continue;
            }
            _ => continue,
        };
        let image = image.and_then(|it| Some((it.to_owned(), expand(it, &known)?)));
        let image = image
            .filter(|(_, it)| !stages.contains(&it.to_lowercase()) && it.parse::<u32>().is_err());
        if let Some((written, name)) = image {
            let has_platform =
                rest.iter().any(|flag| flag.starts_with("--platform=") && !flag.contains("TARGET"));
            found.entry(written).or_insert(Base { name, follows_target: false }).follows_target |=
                instruction.eq_ignore_ascii_case("FROM") && !has_platform;
        }
        stages.extend(stage.map(|it| it.to_lowercase()));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_images_are_told_from_stages() {
        let text = "ARG V=1 W=\"3\"\r\nfrom --platform=linux/amd64 \\\r\n go:${V} AS Build\nFROM \
            build\nFROM py:$W\nCOPY --from=0 a b\nCOPY --from=tools:2 a b\n# FROM no\nFROM scratch";
        let found = base_images(text, &[("V".to_owned(), "2".to_owned())].into());
        let found = Vec::from_iter(found.values().map(|base| (&*base.name, base.follows_target)));
        assert_eq!(found, [("go:2", false), ("py:3", true), ("tools:2", false)]);
    }
}
