//! What `node add` installs: this program, or the files of a signed release.

use std::collections::BTreeMap;
use std::fs::File;

use clap::Args;
use gossip_core::container::local_architecture;
use starling_api::remote::{BuildId, FileKind, Manifest};
use starling_api::types::Complaint;
use tempfile::TempDir;

use crate::cli::output::Output;
use crate::cli::release::{Error, Package, Source, read_key};
use crate::cli::version::{COMMIT, VERSION};

#[derive(Args, Clone, Debug)]
pub(super) struct ReleaseArgs {
    /// Install this release, from a directory or an HTTPS address [default: this program]
    #[arg(long, value_name = "DIR|URL", env = "STARLING_RELEASE", requires = "release_key")]
    release: Option<String>,
    /// The minisign public key that signed the release, or its file; new nodes trust it for upgrades
    #[arg(long, value_name = "KEY|FILE", env = "STARLING_RELEASE_KEY", requires = "release")]
    release_key: Option<String>,
}

pub(super) struct Release {
    pub(super) build: BuildId,
    /// `None` for this program.
    signed: Option<(Source, Manifest)>,
    /// The key that signed it.
    pub(super) key: Option<String>,
    verified: BTreeMap<String, Package>,
    /// The directories of the programs that were taken out of archives.
    unpacked: Vec<TempDir>,
}

fn bad_release(why: impl ToString) -> Complaint {
    Complaint::new("bad_release", "cannot use the release")
        .because(why)
        .hint("check --release and --release-key, or get the release again; SSL_CERT_FILE names a private certificate authority")
}

impl Release {
    /// `running` is the version of the cluster.
    pub(super) fn open(
        args: ReleaseArgs,
        running: Option<&str>,
        out: Output,
    ) -> Result<Self, Complaint> {
        let key = args.release_key.as_deref().map(read_key).transpose().map_err(bad_release)?;
        let (build, signed) = match args.release.zip(key.clone()) {
            None => (BuildId { version: VERSION.to_owned(), commit: COMMIT.to_owned() }, None),
            Some((source, key)) => {
                let (source, signed) = Source::open(&source).map_err(bad_release)?;
                let manifest = Manifest::verify(&signed, &[key]).map_err(bad_release)?;
                (manifest.build.clone(), Some((source, manifest)))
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
        Ok(Self { build, signed, key, verified: BTreeMap::new(), unpacked: Vec::new() })
    }

    /// The bare executable, for a host that can unpack nothing.
    pub(super) fn program(&mut self, architecture: &str) -> Result<Package, Complaint> {
        let archive = self.package(architecture, FileKind::Archive)?;
        if self.signed.is_none() {
            return Ok(archive);
        }
        let directory = TempDir::with_prefix("starling-release-").map_err(bad_release)?;
        let unpack = || -> Result<Package, Error> {
            let mut files =
                tar::Archive::new(flate2::read::GzDecoder::new(File::open(&archive.path)?));
            for entry in files.entries()? {
                let (mut entry, path) = (entry?, directory.path().join("starling"));
                if entry.path()?.ends_with("bin/starling") {
                    std::io::copy(&mut entry, &mut File::create(&path)?)?;
                    return Package::of("starling", path);
                }
            }
            Err("it has no bin/starling".into())
        };
        let program = unpack().map_err(|error| bad_release(format!("{}: {error}", archive.name)));
        self.unpacked.push(directory);
        program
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
            Some((source, manifest)) => {
                let file = manifest.file(kind, architecture);
                Some((
                    source,
                    file.ok_or_else(|| missing("the release has no file for it".to_owned()))?,
                ))
            }
        };
        let name = signed.map_or("starling", |(_, file)| &file.name);
        let verify = || match signed {
            Some((source, file)) => source.package(file),
            None => Package::of(name, "/proc/self/exe".into()),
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
