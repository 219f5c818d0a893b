//! Registries, by the protocol of the OCI distribution specification.
//!
//! ```text
//! pull ─┬▶ manifest ─┐                 ┌─ challenge   (what a 401 wants)
//!       └▶ blob ─────┼▶ session ─▶ transport          (HTTP/1.1, TLS, addresses)
//! push ──▶ upload ───┘    └─ url, retry, pace         (pure: where to, when again)
//! ```
//!
//! This does not use `oci-client`. Its version 0.18 reads manifests and tokens of any length into
//! memory, follows redirects to any address, fetches the foreign URLs that a manifest names
//! (CVE-2020-15157), and neither retries nor honours `Retry-After`.
//!
//! Invariant: credentials go to the server they are for and to nobody else (see `session`),
//! every answer is bounded, and no byte of an image is kept that is not what a digest names.

mod blob;
mod challenge;
mod credential;
mod credential_helper;
mod crew;
mod error;
mod manifest;
mod options;
mod pace;
mod pack;
mod pull;
mod push;
mod refusal;
mod retry;
mod session;
mod token;
mod transport;
mod upload;
mod url;
mod verifier;
mod watch;

pub use credential::{Credential, DockerConfig, read_docker_config};
pub use credential_helper::CredentialHelpers;
pub use error::RegistryError;
pub use options::{Patience, PinnedImage, PullOptions, PushOptions, RegistryOptions, Speak};
pub use pull::{pull, pull_manifests};
pub use push::push;
pub use watch::SharedWatcher;
