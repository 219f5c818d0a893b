//! Reads a release from a directory or an HTTPS address.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use digest_io::IoWrapper;
use gossip_core::upgrade::SignedManifest;
use runtime::input;
use sha2::{Digest, Sha256};
use starling_api::file::FILE_BYTES_MAX;
use starling_api::remote::{Manifest, ReleaseFile, parse_key};
use tempfile::TempDir;

use crate::fetcher::{self, Outcome};

const DOWNLOAD_WITHIN: Option<Duration> = Some(Duration::from_secs(3600));

pub(crate) type Error = Box<dyn std::error::Error>;

/// Takes a public key, or the path of its file.
pub(crate) fn read_key(text: &str) -> Result<String, String> {
    let in_file = || parse_key(&input::read_text_file(text.as_ref(), FILE_BYTES_MAX).ok()?);
    parse_key(text).or_else(in_file).ok_or_else(|| {
        "--release-key is neither a minisign public key nor a file with one".to_owned()
    })
}

/// A verified file on this machine.
#[derive(Clone)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
    pub(crate) sha256: String,
}

impl Package {
    pub(crate) fn of(name: &str, path: PathBuf) -> Result<Self, Error> {
        let mut hash = IoWrapper(Sha256::new());
        let size = io::copy(&mut File::open(&path)?, &mut hash)?;
        Ok(Self {
            name: name.to_owned(),
            path,
            size,
            sha256: data_encoding::HEXLOWER.encode(&hash.0.finalize()),
        })
    }
}

pub(crate) enum Source {
    Directory(PathBuf),
    Https(String, TempDir),
}

impl Source {
    pub(crate) fn open(source: &str) -> Result<(Self, SignedManifest), Error> {
        let source = match source.split_once("://") {
            None => Self::Directory(source.into()),
            Some(("https", _)) => {
                Self::Https(source.to_owned(), TempDir::with_prefix("starling-release-")?)
            }
            Some(_) => return Err("its address must start with https://".into()),
        };
        let signed = SignedManifest {
            manifest: source.text("manifest.json")?,
            signature: source.text("manifest.json.minisig")?,
        };
        Ok((source, signed))
    }

    pub(crate) fn package(&self, file: &ReleaseFile) -> Result<Package, Error> {
        let package = Package::of(&file.name, self.fetch(&file.name, file.size)?)?;
        if package.sha256 == file.sha256 {
            Ok(package)
        } else {
            Err("it differs from the signed manifest".into())
        }
    }

    /// Returns the file's path on this machine. A download of more than `limit` bytes fails.
    fn fetch(&self, name: &str, limit: u64) -> Result<PathBuf, Error> {
        let (url, path) = match self {
            Self::Directory(directory) => return Ok(directory.join(name)),
            Self::Https(url, downloads) => {
                (format!("{}/{name}", url.trim_end_matches('/')), downloads.path().join(name))
            }
        };
        let file = File::create(&path)?;
        // The caller may be an async task.
        let outcome = std::thread::spawn(move || download(&url, file, limit)).join();
        outcome
            .unwrap_or_else(|_panic| Err("the download failed".into()))
            .map_err(|error| starling_api::text::chain(&*error))?;
        Ok(path)
    }

    fn text(&self, name: &str) -> Result<String, Error> {
        let read = || {
            // The signature covers the exact bytes, so they are not decoded.
            let path = self.fetch(name, Manifest::BYTES_MAX)?;
            Ok(String::from_utf8(input::read_file(&path, Manifest::BYTES_MAX.try_into()?)?)?)
        };
        read().map_err(|error: Error| format!("{name}: {error}").into())
    }
}

fn download(url: &str, mut file: File, limit: u64) -> Outcome {
    let client = fetcher::http_client(None)?.https_only();
    let mut size = 0;
    fetcher::download(&client, url.parse()?, DOWNLOAD_WITHIN, |chunk| {
        size += chunk.len() as u64;
        if size > limit {
            return Err(
                format!("it has more than {limit} bytes; check the release's address").into()
            );
        }
        Ok(file.write_all(chunk)?)
    })
}
