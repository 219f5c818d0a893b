//! What `node add` installs: this program, or the files of a signed release.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use gossip_core::container::local_architecture;
use minisign_verify::{PublicKey, Signature};
use sha2::{Digest, Sha256};
use starling_api::remote::{BuildId, FileKind, Manifest, ReleaseFile};
use starling_api::types::Complaint;
use tempfile::TempDir;

use crate::cli::output::Output;
use crate::cli::version::{COMMIT, VERSION};

const MANIFEST_BYTES_MAX: u64 = 64 << 10;
const ANSWER_WITHIN: Option<Duration> = Some(Duration::from_secs(30));
const DOWNLOAD_WITHIN: Option<Duration> = Some(Duration::from_secs(3600));

type Error = Box<dyn std::error::Error>;

#[derive(Args, Clone, Debug)]
pub(super) struct ReleaseArgs {
    /// Install this release, from a directory or an HTTPS address [default: this program]
    #[arg(long, value_name = "DIR|URL", env = "STARLING_RELEASE", requires = "release_key")]
    release: Option<String>,
    /// The minisign public key that signed the release, or its file
    #[arg(long, value_name = "KEY|FILE", env = "STARLING_RELEASE_KEY", requires = "release")]
    release_key: Option<String>,
}

/// A verified file on this machine.
#[derive(Clone)]
pub(super) struct Package {
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) size: u64,
    pub(super) sha256: String,
}

pub(super) struct Release {
    pub(super) build: BuildId,
    /// `None` for this program.
    signed: Option<(Source, Vec<ReleaseFile>)>,
    verified: BTreeMap<String, Package>,
}

enum Source {
    Directory(PathBuf),
    Https(String, TempDir),
}

impl Source {
    /// Returns the file's path on this machine. A download ends after `limit` bytes.
    fn fetch(&self, name: &str, limit: u64) -> Result<PathBuf, Error> {
        let (url, path) = match self {
            Self::Directory(directory) => return Ok(directory.join(name)),
            Self::Https(url, downloads) => {
                (format!("{}/{name}", url.trim_end_matches('/')), downloads.path().join(name))
            }
        };
        let request = crate::fetcher::http_client(None).get(url).config().https_only(true);
        let request = request.timeout_connect(ANSWER_WITHIN).timeout_global(DOWNLOAD_WITHIN);
        let body = request.build().call()?.into_body().into_reader();
        io::copy(&mut body.take(limit), &mut File::create(&path)?)?;
        Ok(path)
    }

    fn text(&self, name: &str) -> Result<String, Error> {
        let read = || {
            Ok(io::read_to_string(
                File::open(self.fetch(name, MANIFEST_BYTES_MAX)?)?.take(MANIFEST_BYTES_MAX),
            )?)
        };
        read().map_err(|error: Error| format!("{name}: {error}").into())
    }
}

fn open_signed(source: &str, key: &str) -> Result<(Source, Manifest), Error> {
    let text = if Path::new(key).exists() { fs::read_to_string(key)? } else { key.to_owned() };
    let key = PublicKey::from_base64(text.split_whitespace().last().unwrap_or_default())
        .map_err(|_invalid| "--release-key is neither a minisign public key nor a file with one")?;
    let source = match source.split_once("://") {
        None => Source::Directory(source.into()),
        Some(("https", _)) => {
            Source::Https(source.to_owned(), TempDir::with_prefix("starling-release-")?)
        }
        Some(_) => return Err("its address must start with https://".into()),
    };
    let manifest = source.text("manifest.json")?;
    Signature::decode(&source.text("manifest.json.minisig")?)
        .and_then(|signature| key.verify(manifest.as_bytes(), &signature, false))
        .map_err(|error| format!("the signature of its manifest is invalid: {error}"))?;
    Ok((source, Manifest::parse(manifest.as_bytes())?))
}

fn bad_release(why: impl ToString) -> Complaint {
    Complaint::new("bad_release", "cannot use the release")
        .because(why)
        .hint("check --release and --release-key, or get the release again")
}

impl Package {
    fn of(name: &str, path: PathBuf) -> Result<Self, Error> {
        let mut hash = Sha256::new();
        let size = io::copy(&mut File::open(&path)?, &mut hash)?;
        Ok(Self {
            name: name.to_owned(),
            path,
            size,
            sha256: data_encoding::HEXLOWER.encode(&hash.finalize()),
        })
    }
}

impl Release {
    /// `running` is the version of the cluster.
    pub(super) fn open(
        args: ReleaseArgs,
        running: Option<&str>,
        out: Output,
    ) -> Result<Self, Complaint> {
        let (build, signed) = match args.release.zip(args.release_key) {
            None => (BuildId { version: VERSION.to_owned(), commit: COMMIT.to_owned() }, None),
            Some((source, key)) => {
                let (source, manifest) = open_signed(&source, &key).map_err(bad_release)?;
                (manifest.build, Some((source, manifest.files)))
            }
        };
        if let Some(running) = running.filter(|running| *running != build.version) {
            let message = format!(
                "the cluster runs version {running}, and this would install {}",
                build.version
            );
            if signed.is_none() {
                return Err(Complaint::new("bad_release", message)
                    .hint("choose the version with --release"));
            }
            out.warn(&format!("warning: {message}"));
        }
        Ok(Self { build, signed, verified: BTreeMap::new() })
    }

    /// Downloads and verifies the file for a host, once.
    pub(super) fn package(
        &mut self,
        architecture: &str,
        kind: FileKind,
    ) -> Result<Package, Complaint> {
        let missing = |why: String| {
            Complaint::new(
                "wrong_architecture",
                format!("there is nothing to install for {architecture}"),
            )
            .because(why)
            .hint(format!("name a release for {architecture} with --release and --release-key"))
        };
        let signed = match &self.signed {
            None if architecture == local_architecture() => None,
            None => return Err(missing(format!("this program is for {}", local_architecture()))),
            Some((source, files)) => {
                let file = files.iter().find(|file| {
                    file.kind == kind && file.architecture.as_deref() == Some(architecture)
                });
                Some((
                    source,
                    file.ok_or_else(|| missing("the release has no file for it".to_owned()))?,
                ))
            }
        };
        let name = signed.map_or("starling", |(_, file)| &file.name);
        let verify = || {
            let Some((source, file)) = signed else {
                return Package::of(name, "/proc/self/exe".into());
            };
            let package = Package::of(name, source.fetch(name, file.size)?)?;
            if package.sha256 == file.sha256 {
                Ok(package)
            } else {
                Err("it differs from the signed manifest".into())
            }
        };
        let package = self
            .verified
            .get(name)
            .cloned()
            .map_or_else(verify, Ok)
            .map_err(|error| bad_release(format!("{name}: {error}")))?;
        self.verified.insert(name.to_owned(), package.clone());
        Ok(package)
    }
}
