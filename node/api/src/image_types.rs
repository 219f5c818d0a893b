//! The API's requests and answers that are about images; as stable as those of `types`.
//!
//! `ImageInfo`, `Progress` and `Removed` are the store's own words, passed on.

pub mod config;

use std::collections::BTreeMap;

use gossip_core::container::ImagePins;
use gossip_core::id::{ContentHash, NodeId};
use gossip_core::moment::WallTime;
use runtime::image::{
    Digest, ImageInfo, LayerInfo, Origin, Progress, Reference, Removed, SourceDocuments,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use starling_core::fetch::Fetching;
use starling_core::view::Freshness;

use crate::types::Complaint;

/// One line of the answer to a load, import, pull, push, ensure or bring (newline-delimited JSON). The
/// last one is `Done`, `Meant` or `Failed`; an answer that ends without either broke off.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum ImageItem {
    /// How far it is.
    Progress(Progress),
    /// How far it is on its way to a node (`bring` only).
    Fetching {
        /// The node's name.
        node: String,
        /// How far.
        #[serde(flatten)]
        fetching: Fetching,
    },
    /// All of it is done, and on the disk.
    Done {
        /// What came, or was sent.
        images: Vec<ImageInfo>,
        /// The node that has it.
        node: String,
        /// What is to be known before any of it is run there.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
    },
    /// What a job's image is, or one that is here now (`ensure` and `bring` only).
    Meant {
        /// The digest of its config.
        id: Digest,
        /// Bytes of its uncompressed layers.
        bytes: u64,
        /// Those of them that a job names, with their bytes; only where one is to be submitted.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        layers: BTreeMap<ContentHash, u64>,
        /// The image for each architecture; only where a job is to be submitted.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pins: Option<Box<ImagePins>>,
        /// What whoever asked should know.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        notice: Option<String>,
    },
    /// Nothing of it stays.
    Failed {
        /// Why.
        error: Complaint,
    },
}

/// `GET /v1/local/fetches`: what is on its way to one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Fetches {
    /// In no order.
    pub items: Vec<Fetch>,
}

/// An image on its way to a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fetch {
    /// The digest of its config, where that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<Digest>,
    /// How far it is.
    #[serde(flatten)]
    pub fetching: Fetching,
}

/// `GET /v1/local/images`: what one node has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HeldImages {
    /// The newest first.
    pub items: Vec<ImageInfo>,
}

/// `GET /v1/local/images/{id}`: what one needs to know to fetch it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Documents {
    /// The config, byte by byte, base64: its digest is the image's id.
    pub config: String,
    /// The manifest that it came with, base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manifest: Option<String>,
    /// Its registry indexes and manifests.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<SourceDocuments>,
    /// Its layers, lowest first.
    pub layers: Vec<LayerInfo>,
}

/// An image, wherever in the cluster it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImageView {
    /// The digest of its config.
    #[schemars(with = "String")]
    pub id: Digest,
    /// What it is called on any node.
    #[schemars(with = "Vec<String>")]
    pub names: Vec<Reference>,
    /// The digest of its manifest, where one is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub manifest: Option<Digest>,
    /// Bytes of its uncompressed layers.
    pub bytes: u64,
    /// Lowest first.
    #[schemars(with = "Vec<Value>")]
    pub layers: Vec<LayerInfo>,
    /// When it was made, as its config says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    /// `os/architecture[/variant]`.
    pub platform: String,
    /// When it last came to a node, in milliseconds since 1970 by that node's clock.
    pub came_ms: u64,
    /// Who has it.
    pub nodes: Vec<ImagePlace>,
}

/// A node that has an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ImagePlace {
    /// Its key.
    #[schemars(with = "String")]
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// How the image came there.
    #[schemars(with = "Value")]
    pub origin: Origin,
    /// When it came there, in milliseconds since 1970.
    pub came_ms: u64,
    /// When a task last ran from it there, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_ms: Option<u64>,
    /// Whether a task runs from it there now.
    pub in_use: bool,
    /// Its layers that are damaged there: it starts no task there before they came again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(with = "Vec<String>")]
    pub damaged: Vec<Digest>,
}

/// `GET /v1/images`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ImageList {
    /// The newest first.
    pub items: Vec<ImageView>,
    /// When, by the answering node's clock.
    #[schemars(with = "u64")]
    pub as_of: WallTime,
    /// Who answered, and from how much of the cluster.
    #[schemars(with = "Map<String, Value>")]
    pub view: Freshness,
    /// Members whose images are not known: name, and why.
    #[serde(default)]
    pub unheard: Vec<(String, String)>,
}

/// `GET /v1/images/inspect`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ImageDetail {
    /// The image, and where it is.
    pub image: ImageView,
    /// Its config, as it is written.
    pub config: serde_json::Value,
    /// Members whose images are not known: name, and why.
    #[serde(default)]
    pub unheard: Vec<(String, String)>,
    /// That other members have another image under the name that was asked for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differs: Option<String>,
}

/// `POST /v1/images/tag`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TaggedImage {
    /// The image, and where it is.
    #[serde(flatten)]
    pub image: ImageView,
    /// The node that calls it so now.
    pub node: String,
    /// That other members have another image under the new name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub differs: Option<String>,
}

/// What a removal or a pruning came to, node by node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RemovedImages {
    /// Nodes that removed something.
    pub on: Vec<RemovedOn>,
    /// Nodes that did not do it: name, and why.
    pub failed: Vec<(String, String)>,
    /// The other nodes that have the image, if it was removed only from this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept_on: Vec<String>,
}

/// What one node removed.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedOn {
    /// Its name.
    pub node: String,
    /// What.
    #[schemars(with = "Value")]
    pub removed: Removed,
}
