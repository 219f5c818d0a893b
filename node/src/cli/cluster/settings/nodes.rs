//! The flags of `cluster configure` that stand in for each node's own settings.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use starling_agent::host::authority::{PEM_HINT, Subject, trusted_part};
use starling_api::file::FILE_BYTES_MAX;
use starling_api::types::Complaint;
use starling_api::types::settings::DefaultsChange;

use crate::cli::flags::listeners::{Listen, listen};

const LISTENERS: &str =
    "Listeners of all nodes (`off` closes one; a node's own flags override them)";
const OUTGOING: &str =
    "Registries and proxy (`none` removes a value; a node's own settings override them)";

#[derive(Args, Debug)]
pub(super) struct NodeArgs {
    /// Serve the API and the dashboard over HTTPS, as on 0.0.0.0 [default port: 7829]
    #[arg(long, value_name = "ADDR", value_parser = listen::<7829>, help_heading = LISTENERS)]
    http_listen: Option<Listen>,
    /// Serve the Kubernetes API over HTTPS [default port: 6443]
    #[arg(long, value_name = "ADDR", value_parser = listen::<6443>, help_heading = LISTENERS)]
    kube_listen: Option<Listen>,
    /// Serve the Mesos scheduler API over plain HTTP [default port: 5050]
    #[arg(long, value_name = "ADDR", value_parser = listen::<5050>, help_heading = LISTENERS)]
    mesos_listen: Option<Listen>,
    /// Serve Marathon's REST API over plain HTTP [default port: 8080]
    #[arg(long, value_name = "ADDR", value_parser = listen::<8080>, help_heading = LISTENERS)]
    marathon_listen: Option<Listen>,
    /// Point zk:// clients to each node's Mesos listener [default port: 2181]
    #[arg(long, value_name = "ADDR", value_parser = listen::<2181>, help_heading = LISTENERS)]
    zk_listen: Option<Listen>,
    /// Trust the certificates in these PEM files for registries, instead of the earlier ones; repeatable
    #[arg(long, value_name = "FILE", help_heading = OUTGOING)]
    registry_ca: Vec<PathBuf>,
    /// Ask these mirrors first, as in docker.io=mirror.lan:5000; repeatable
    #[arg(long, value_name = "REGISTRY=HOST[,HOST]", value_parser = mirrors, help_heading = OUTGOING)]
    registry_mirror: Vec<(String, Vec<String>)>,
    /// All registries without TLS, repeated or comma-separated
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', help_heading = OUTGOING)]
    plain_registry: Vec<String>,
    /// The HTTP proxy for registries, backups, alerts, ACME and Git; `-` reads it from standard input
    #[arg(long, value_name = "URL", help_heading = OUTGOING)]
    proxy: Option<String>,
    /// What is reached without it, as in NO_PROXY; initially private addresses and local names
    #[arg(long, value_name = "LIST", help_heading = OUTGOING)]
    no_proxy: Option<String>,
}

fn mirrors(text: &str) -> Result<(String, Vec<String>), &'static str> {
    let (registry, hosts) =
        text.split_once('=').ok_or("use REGISTRY=HOST, as in docker.io=mirror.lan:5000")?;
    Ok((
        registry.to_owned(),
        hosts.split(',').filter(|host| !is_none(host)).map(str::to_owned).collect(),
    ))
}

fn unreadable(what: impl std::fmt::Display, error: impl ToString) -> Complaint {
    Complaint::new("bad_file", format!("cannot read {what}")).because(error)
}

/// The certificates of a file, without a private key that it may have too.
pub(in crate::cli::cluster) fn read_authority(path: &Path) -> Result<String, Complaint> {
    let text = runtime::input::read_text_file(path, FILE_BYTES_MAX)
        .map_err(|error| unreadable(path.display(), error).hint(PEM_HINT))?;
    trusted_part(&text)
        .map_err(|error| Complaint { message: format!("cannot use {}", path.display()), ..error })
}

fn is_none(text: &str) -> bool {
    ["none", "off"].contains(&text)
}

fn certificates(files: &[PathBuf]) -> Result<String, Complaint> {
    files
        .iter()
        .filter(|path| !is_none(&path.to_string_lossy()))
        .map(|path| read_authority(path))
        .collect()
}

impl NodeArgs {
    /// `None` if no flag was given.
    pub(super) fn change(self) -> Result<Option<DefaultsChange>, Complaint> {
        let listeners = [
            ("http", self.http_listen),
            ("kube", self.kube_listen),
            ("mesos", self.mesos_listen),
            ("marathon", self.marathon_listen),
            ("zk", self.zk_listen),
        ];
        let proxy = match self.proxy.as_deref() {
            Some("-") => {
                let text = runtime::input::read_text(std::io::stdin(), FILE_BYTES_MAX);
                Some(text.map_err(|error| unreadable("standard input", error))?.trim().to_owned())
            }
            _ => self.proxy,
        };
        // As from an unset variable of the shell.
        if proxy.as_deref() == Some("") {
            return Err(
                Complaint::new("usage", "the proxy is empty").hint("`--proxy none` removes it")
            );
        }
        let mut registry_mirrors = BTreeMap::<_, Vec<_>>::new();
        for (registry, hosts) in self.registry_mirror {
            registry_mirrors.entry(registry).or_default().extend(hosts);
        }
        let or_empty = |text: String| if is_none(&text) { String::new() } else { text };
        let change = DefaultsChange {
            listeners: listeners
                .into_iter()
                .filter_map(|(name, own)| {
                    Some((name.to_owned(), own?.0.map(|own| own.to_string()).unwrap_or_default()))
                })
                .collect(),
            registry_ca: (!self.registry_ca.is_empty())
                .then(|| certificates(&self.registry_ca))
                .transpose()?,
            registry_mirrors,
            plain_registries: (!self.plain_registry.is_empty())
                .then(|| self.plain_registry.into_iter().filter(|host| !is_none(host)).collect()),
            proxy: proxy.map(or_empty),
            no_proxy: self.no_proxy.map(or_empty),
        };
        Ok(Some(change).filter(|change| *change != DefaultsChange::default()))
    }
}

/// The settings that have a value, by the name of their flag.
pub(super) fn rows(shown: DefaultsChange) -> impl Iterator<Item = (String, String)> {
    let listeners = shown.listeners.into_iter();
    let listeners = listeners.map(|(name, address)| (format!("{name}-listen"), address));
    let mirrors = shown.registry_mirrors.into_iter();
    let mirrors = mirrors
        .map(|(registry, hosts)| ("registry-mirror", format!("{registry}={}", hosts.join(","))));
    let authorities = shown.registry_ca.unwrap_or_default();
    let authorities =
        authorities.split_inclusive("-----END CERTIFICATE-----\n").filter_map(|pem| {
            let name = Subject::of(pem).ok()?.name;
            Some(("registry-ca", format!("{name:?}")))
        });
    let others = [
        ("plain-registry", shown.plain_registries.unwrap_or_default().join(",")),
        ("proxy", shown.proxy.unwrap_or_default()),
        ("no-proxy", shown.no_proxy.unwrap_or_default()),
    ];
    let all = Vec::from_iter(
        authorities.chain(mirrors).chain(others).filter(|(_, value)| !value.is_empty()),
    );
    listeners.chain(all.into_iter().map(|(name, value)| (name.to_owned(), value)))
}
