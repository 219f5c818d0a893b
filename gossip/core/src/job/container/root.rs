//! Where a container's files come from: a place on its node, or an image.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::error::{BadContainer, plain};
use crate::id::ContentHash;

/// Longest name of an image: host and path, tag and digest at their longest.
const IMAGE_NAME_MAX: usize = 512;

/// The architectures that Linux images are built for, by their OCI names.
const ARCHITECTURES: [&str; 13] = [
    "amd64", "arm64", "arm", "386", "ppc64", "ppc64le", "s390x", "riscv64", "loong64", "mips",
    "mipsle", "mips64", "mips64le",
];

/// The longest variant of a platform, such as `v8.2`.
const VARIANT_MAX: usize = 16;

/// Where a container's files come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RootSpec {
    /// A directory, or a tar archive, of whichever node runs it. It is not changed.
    Path(String),
    /// An image.
    Image(ImageSpec),
}

/// The image that a container runs from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageSpec {
    /// What whoever submitted it called it: `nginx:1.27`.
    pub name: String,
    /// The SHA-256 of its config, which names all of its content: every copy, wherever and
    /// whenever it starts, runs the same. Found by whoever takes the submission, where it is
    /// not said.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<ContentHash>,
    /// Bytes of its uncompressed layers: what a node that lacks it may have to fetch. Found
    /// with the id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The largest of those layers by their digests, with their bytes: a node may have them of
    /// another image.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub layers: BTreeMap<ContentHash, u64>,
    /// When it is asked for at its registry.
    #[serde(default, skip_serializing_if = "Pull::is_usual")]
    pub pull: Pull,
    /// Use only the image for this platform, such as `linux/arm64`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// The image for each architecture, found with the id. Older agents ignore this and run `id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pins: Option<Box<ImagePins>>,
}

/// What an image's name resolved to at submission.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePins {
    /// The registry's digest for the name: of an index, or of a single manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<ContentHash>,
    /// The images by OCI architecture name.
    pub images: BTreeMap<String, ImagePin>,
}

/// The image for one architecture.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImagePin {
    /// The digest of its config.
    pub id: ContentHash,
    /// The digest of its manifest, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<ContentHash>,
}

/// The OCI architecture name in `[linux/]ARCH[/VARIANT]`, if that is a valid platform.
pub fn architecture_of(platform: &str) -> Option<&'static str> {
    let rest = platform.strip_prefix("linux/").unwrap_or(platform);
    let (name, variant) = rest.split_once('/').unwrap_or((rest, ""));
    let name = match name {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "i386" => "386",
        "loongarch64" => "loong64",
        other => other,
    };
    let is_word = variant.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.');
    let is_valid = is_word && variant.len() <= VARIANT_MAX;
    ARCHITECTURES.into_iter().find(|known| is_valid && *known == name)
}

/// The OCI architecture name of this program.
pub fn local_architecture() -> &'static str {
    architecture_of(std::env::consts::ARCH).unwrap_or(std::env::consts::ARCH)
}

impl ImagePins {
    /// The image that a node runs without an emulator: its own, or else the 32-bit one.
    pub fn native(&self, architecture: &str) -> Option<(&String, &ImagePin)> {
        self.images.get_key_value(architecture).or_else(|| match architecture {
            "amd64" => self.images.get_key_value("386"),
            "arm64" => self.images.get_key_value("arm"),
            _ => None,
        })
    }

    /// The platforms as a list for messages.
    pub fn platforms(&self) -> String {
        self.images.keys().map(|it| format!("linux/{it}")).collect::<Vec<_>>().join(", ")
    }
}

/// When an image is asked for at its registry, at submission.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pull {
    /// When nobody here has one of that name.
    #[default]
    Missing,
    /// Each time: the name may mean another image by now.
    Always,
    /// Never: it is here, or the job is refused.
    Never,
    /// Also when the cluster's image came from a registry that answers and has another one by now.
    /// It applies to one submission, and is stored as `Missing`.
    Newer,
}

impl Pull {
    fn is_usual(&self) -> bool {
        matches!(self, Self::Missing | Self::Newer)
    }

    /// What a stored job has.
    pub fn stored(self) -> Self {
        if self.is_usual() { Self::Missing } else { self }
    }
}

impl ImageSpec {
    /// The image that is called so, whichever that is when somebody takes the job.
    pub fn named(name: String) -> Self {
        Self {
            name,
            id: None,
            bytes: None,
            layers: BTreeMap::new(),
            pull: Pull::Missing,
            platform: None,
            pins: None,
        }
    }

    /// The pins, unless a client has changed `id` and left them behind.
    pub fn current_pins(&self) -> Option<&ImagePins> {
        self.pins.as_deref().filter(|pins| pins.images.values().any(|it| Some(it.id) == self.id))
    }

    /// The image that a node would run, and its architecture. Without a native one that is
    /// `id`, which needs an emulator.
    pub fn pin_for(&self, architecture: &str) -> Option<(&String, &ImagePin)> {
        let pins = self.current_pins()?;
        pins.native(architecture).or_else(|| pins.images.iter().find(|it| Some(it.1.id) == self.id))
    }

    /// The id of the image that a node of this architecture runs.
    pub fn id_for(&self, architecture: &str) -> Option<ContentHash> {
        self.pin_for(architecture).map(|(_, pin)| pin.id).or(self.id)
    }

    /// The id of the image that this node runs.
    pub fn local_id(&self) -> Option<ContentHash> {
        self.id_for(local_architecture())
    }

    /// The ids of the images for all architectures.
    pub fn ids(&self) -> BTreeSet<ContentHash> {
        let pins = self.current_pins().into_iter().flat_map(|pins| pins.images.values());
        pins.map(|pin| pin.id).chain(self.id).collect()
    }

    /// Whether a node runs it without an emulator. Without pins, every node is assumed to.
    pub fn runs_on(&self, architecture: &str) -> bool {
        self.current_pins().is_none_or(|pins| pins.native(architecture).is_some())
    }

    /// Whether both run the same images, whichever node or version resolved them.
    pub fn has_same_content(&self, other: &Self) -> bool {
        match (self.current_pins(), other.current_pins()) {
            (Some(ours), Some(theirs)) => {
                ours.images.keys().eq(theirs.images.keys()) && self.ids() == other.ids()
            }
            _ => self.id == other.id,
        }
    }

    /// What any name must be; its grammar is the isolator's to know.
    pub(crate) fn check(&self) -> Result<(), BadContainer> {
        plain("image", &self.name)?;
        let pinned = self.pins.iter().flat_map(|pins| pins.images.keys());
        if let Some(bad) = pinned.chain(&self.platform).find(|it| architecture_of(it).is_none()) {
            return Err(BadContainer::Platform {
                platform: bad.chars().take(IMAGE_NAME_MAX).collect(),
            });
        }
        let printable = self.name.bytes().all(|byte| byte.is_ascii_graphic());
        if self.name.len() <= IMAGE_NAME_MAX && printable {
            return Ok(());
        }
        Err(BadContainer::Image { name: self.name.chars().take(IMAGE_NAME_MAX).collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(architecture: &str) -> ContentHash {
        ContentHash::of(architecture.as_bytes())
    }

    fn image(architectures: &[&str]) -> ImageSpec {
        let images = architectures
            .iter()
            .map(|it| ((*it).to_owned(), ImagePin { id: id(it), manifest: None }));
        let pins = Some(Box::new(ImagePins { digest: None, images: images.collect() }));
        ImageSpec { id: Some(id(architectures[0])), pins, ..ImageSpec::named("app".to_owned()) }
    }

    #[test]
    fn each_architecture_runs_its_own_image() {
        let both = image(&["amd64", "arm64"]);
        assert_eq!(both.id_for("amd64"), Some(id("amd64")));
        assert_eq!(both.id_for("arm64"), Some(id("arm64")));
        assert!(image(&["arm"]).runs_on("arm64") && !image(&["arm"]).runs_on("amd64"));
        assert!(both.has_same_content(&image(&["arm64", "amd64"])));
        assert!(!both.has_same_content(&image(&["amd64"])));
    }

    #[test]
    fn an_edited_id_overrides_stale_pins() {
        let edited = ImageSpec { id: Some(id("new")), ..image(&["amd64", "arm64"]) };
        assert_eq!(edited.id_for("arm64"), Some(id("new")));
        assert_eq!(edited.ids(), BTreeSet::from([id("new")]));
    }

    #[test]
    fn only_linux_platforms_are_valid() {
        for good in ["arm64", "linux/aarch64", "linux/arm64/v8.2"] {
            assert_eq!(architecture_of(good), Some("arm64"));
        }
        for bad in ["", "linux", "windows/amd64", "linux/amd46", "linux/arm/v7/x"] {
            let image = ImageSpec { platform: Some(bad.to_owned()), ..image(&["amd64"]) };
            assert!(matches!(image.check(), Err(BadContainer::Platform { .. })), "{bad}");
        }
    }
}
