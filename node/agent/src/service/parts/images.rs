//! The roles that operations on images need.

use std::collections::BTreeSet;

use gossip_core::spec::TaskSpec;
use starling_api::access::Role;
use starling_api::image_types::{ImageDetail, ImageList, RemovedImages, TaggedImage};
use starling_api::query::{
    EnsureQuery, Named, Prune, PullQuery, RemoveImageQuery, TagQuery, VerifyQuery,
};

use crate::access::Principal;
use crate::agent::stream::ByteStream;
use crate::error::ServiceError;
use crate::images::manage::transfer::RejectedUpload;
use crate::peer::write_timeout::Impatience;
use crate::service::Service;

impl Service {
    pub async fn list_images(&self, principal: &Principal) -> Result<ImageList, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "list_images")?;
        self.parts.images.list_images().await
    }

    pub async fn inspect_image(
        &self,
        principal: &Principal,
        request: Named,
    ) -> Result<ImageDetail, ServiceError> {
        principal.authorize_cluster(Role::Viewer, "inspect_image")?;
        principal.redact(self.parts.images.inspect_image(request).await)
    }

    pub async fn remove_image(
        &self,
        principal: &Principal,
        request: RemoveImageQuery,
    ) -> Result<RemovedImages, ServiceError> {
        principal.authorize_cluster(Role::Admin, "remove_image")?;
        self.parts.images.remove_image(principal, request).await
    }

    pub async fn prune_images(
        &self,
        principal: &Principal,
        wish: Prune,
    ) -> Result<RemovedImages, ServiceError> {
        principal.authorize_cluster(Role::Admin, "prune_images")?;
        self.parts.images.prune_images(principal, wish).await
    }

    pub async fn tag_image(
        &self,
        principal: &Principal,
        request: TagQuery,
    ) -> Result<TaggedImage, ServiceError> {
        principal.authorize_cluster(Role::Deployer, "tag_image")?;
        self.parts.images.tag_image(principal, request).await
    }

    pub async fn fetch_image(
        &self,
        principal: &Principal,
        request: Named,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Deployer, "fetch_image")?;
        self.parts.images.fetch_image(request).await
    }

    pub async fn image_volumes(&self, task: &TaskSpec) -> Option<BTreeSet<String>> {
        self.parts.images.image_volumes(task).await
    }

    pub async fn pull_image(
        &self,
        principal: &Principal,
        request: PullQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Deployer, "pull_image")?;
        self.parts.images.pull_image(principal, request).await
    }

    pub async fn ensure_image(
        &self,
        principal: &Principal,
        request: EnsureQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Deployer, "ensure_image")?;
        self.parts.images.ensure_image(principal, request).await
    }

    pub async fn push_image(
        &self,
        principal: &Principal,
        request: Named,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "push_image")?;
        self.parts.images.push_image(principal, request).await
    }

    pub async fn load_images(
        &self,
        principal: &Principal,
        body: ByteStream,
    ) -> Result<ByteStream, RejectedUpload> {
        self.parts.images.load_images(principal, body).await
    }

    pub async fn import_image(
        &self,
        principal: &Principal,
        query: Vec<(String, String)>,
        body: ByteStream,
    ) -> Result<ByteStream, RejectedUpload> {
        self.parts.images.import_image(principal, query, body).await
    }

    pub async fn commit_image(
        &self,
        principal: &Principal,
        target: (&str, serde_json::Value),
        query: Vec<(String, String)>,
        layer: ByteStream,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Deployer, "commit_image")?;
        self.parts.images.commit_image(principal, target, query, layer).await
    }

    pub async fn save_images(
        &self,
        principal: &Principal,
        impatience: Impatience,
        query: Vec<(String, String)>,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Deployer, "save_images")?;
        self.parts.images.save_images(impatience, query).await
    }

    pub async fn verify_images(
        &self,
        principal: &Principal,
        request: VerifyQuery,
    ) -> Result<ByteStream, ServiceError> {
        principal.authorize_cluster(Role::Admin, "verify_images")?;
        self.parts.images.verify_images(request).await
    }
}
