//! The saved logins of this user, by name.
//!
//! ```text
//! ~/.config/starling/contexts/NAME.json   one login each
//! ~/.config/starling/operator.json        a link to the one that `--peer` uses
//! ~/.config/starling/context              the name that `context use` chose
//! ```
//!
//! Released clients read and write only `operator.json`. A file there is the context that is named
//! after its cluster, and moves to the others before the link replaces it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use gossip_core::id::ClusterId;
use gossip_core::slot::check_name;
use starling_api::remote::SshAddress;
use starling_api::types::Complaint;
use starling_core::view::{Listing, NodeView};

use super::Client;
use super::door::Door;
use super::login::Context;
use crate::cli::errors::Failed;

/// The name of this host's agent.
pub(crate) const LOCAL: &str = "local";

const LATEST: &str = "operator.json";
const CHOSEN: &str = "context";
const SAVED: &str = "contexts";
const ADDRESSES_MAX: usize = 32;

pub(crate) fn directory() -> Result<PathBuf, Complaint> {
    let set = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let config = set("XDG_CONFIG_HOME").or_else(|| set("HOME").map(|home| home.join(".config")));
    config.map(|config| config.join("starling")).ok_or_else(|| {
        Complaint::new("no_home", "cannot determine where to store the operator key")
            .hint("set HOME or XDG_CONFIG_HOME")
    })
}

fn relative(name: &str) -> PathBuf {
    Path::new(SAVED).join(format!("{name}.json"))
}

pub(crate) fn not_saved(error: io::Error) -> Complaint {
    Complaint::new("not_saved", "cannot change the saved contexts")
        .because(error)
        .hint("check the permissions of ~/.config/starling")
}

/// The name of the login that a released client has saved.
fn unmoved(directory: &Path) -> Option<String> {
    let path = Some(directory.join(LATEST)).filter(|path| latest_link(path).is_none())?;
    Some(Context::load(&path).ok()?.cluster().short())
}

fn latest_link(path: &Path) -> Option<String> {
    let target = fs::read_link(path).ok().filter(|target| target.starts_with(SAVED))?;
    Some(target.file_stem()?.to_str()?.to_owned())
}

fn latest(directory: &Path) -> Option<String> {
    latest_link(&directory.join(LATEST)).or_else(|| unmoved(directory))
}

fn path_of(name: &str) -> Result<PathBuf, Complaint> {
    let directory = directory()?;
    let file =
        if unmoved(&directory).as_deref() == Some(name) { LATEST.into() } else { relative(name) };
    Some(directory.join(file)).filter(|path| check_name(name).is_ok() && path.exists()).ok_or_else(
        || {
            Complaint::new("no_such_context", format!("there is no saved context {name:?}"))
                .hint("`starling context ls` lists them, and `starling login TOKEN` saves one")
        },
    )
}

pub(crate) fn exists(name: &str) -> bool {
    path_of(name).is_ok()
}

/// Without a name, the latest login or choice.
pub(crate) fn load(name: Option<&str>) -> Result<Context, Complaint> {
    Context::load(&name.map_or_else(|| Ok(directory()?.join(LATEST)), path_of)?)
}

/// The context of a command that names none. `None` is this host's agent.
pub(crate) fn default(is_node: bool) -> Option<String> {
    let directory = directory().ok()?;
    match fs::read_to_string(directory.join(CHOSEN)) {
        Ok(name) => Some(name.trim().to_owned()).filter(|name| name != LOCAL),
        Err(_none) => latest(&directory).filter(|_| !is_node),
    }
}

pub(crate) fn all() -> Result<BTreeMap<String, Result<Context, Complaint>>, Complaint> {
    let directory = directory()?;
    let files = fs::read_dir(directory.join(SAVED)).into_iter().flatten().flatten();
    let names =
        files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".json")?.to_owned()));
    Ok(names.chain(unmoved(&directory)).map(|name| (name.clone(), load(Some(&name)))).collect())
}

/// Refuses a name that is invalid, or that has the key of another cluster. `None` is a new cluster.
pub(crate) fn check_free(name: &str, cluster: Option<ClusterId>) -> Result<(), Complaint> {
    let why = match check_name(name) {
        Err(error) => error.to_string(),
        Ok(()) if name == LOCAL => "it is the name of this host's agent".to_owned(),
        Ok(()) if load(Some(name)).is_ok_and(|login| Some(login.cluster()) != cluster) => {
            "the login of another cluster has it".to_owned()
        }
        Ok(()) => return directory().map(drop),
    };
    Err(Complaint::new("usage", format!("a context cannot be named {name:?}"))
        .because(why)
        .hint("choose another name"))
}

fn move_released_login(directory: &Path) -> Result<(), Complaint> {
    let Some(name) = unmoved(directory) else { return Ok(()) };
    load(None)?.save(&directory.join(relative(&name)))?;
    link(directory, &name)
}

fn link(directory: &Path, name: &str) -> Result<(), Complaint> {
    let fresh = directory.join(format!("{LATEST}.{}.new", std::process::id()));
    let _left_over = fs::remove_file(&fresh);
    std::os::unix::fs::symlink(relative(name), &fresh)
        .and_then(|()| fs::rename(&fresh, directory.join(LATEST)))
        .map_err(not_saved)
}

/// Saves a login as the latest one. It replaces a remote context that was chosen.
pub(crate) fn add(name: &str, login: &Context) -> Result<PathBuf, Complaint> {
    let directory = directory()?;
    move_released_login(&directory)?;
    let path = directory.join(relative(name));
    login.save(&path)?;
    if default(true).is_some() { choose(name) } else { link(&directory, name) }?;
    Ok(path)
}

pub(crate) fn choose(name: &str) -> Result<(), Complaint> {
    let directory = directory()?;
    if name != LOCAL {
        path_of(name)?;
        move_released_login(&directory)?;
        link(&directory, name)?;
    }
    fs::create_dir_all(&directory)
        .and_then(|()| fs::write(directory.join(CHOSEN), name))
        .map_err(not_saved)
}

pub(crate) fn remove(name: &str) -> Result<(), Complaint> {
    let directory = directory()?;
    path_of(name)?;
    move_released_login(&directory)?;
    if default(true).as_deref() == Some(name) {
        fs::remove_file(directory.join(CHOSEN)).map_err(not_saved)?;
    }
    if latest(&directory).as_deref() == Some(name) {
        fs::remove_file(directory.join(LATEST)).map_err(not_saved)?;
    }
    fs::remove_file(directory.join(relative(name))).map_err(not_saved)
}

/// Makes later commands try this endpoint first.
pub(super) fn prefer(url: &String) -> Result<(), Complaint> {
    for (name, context) in all()? {
        let Ok(mut context) = context else { continue };
        if let Context::Endpoints { endpoints, .. } = &mut context
            && endpoints.urls.contains(url)
        {
            endpoints.urls.sort_by_key(|other| other != url);
            context.save(&path_of(&name)?)?;
        }
    }
    Ok(())
}

/// Adds a new member to the contexts of its cluster: its SSH address to those that use SSH, and its
/// DNS name, which outlasts its address, to an operator's.
pub(crate) fn remember(
    cluster: ClusterId,
    host: &SshAddress,
    name: Option<&str>,
) -> Result<(), Complaint> {
    for (saved, context) in all()? {
        let Some(mut context) = context.ok().filter(|own| own.cluster() == cluster) else {
            continue;
        };
        let (known, new) = match &mut context {
            Context::Operator(login) => (&mut login.addresses, name.map(str::to_owned)),
            Context::Endpoints { endpoints, .. } => {
                let uses_ssh = endpoints.urls.iter().any(|url| url.starts_with("ssh://"));
                (&mut endpoints.urls, uses_ssh.then(|| format!("ssh://{host}")))
            }
        };
        if let Some(new) = new.filter(|new| !known.contains(new)) {
            known.push(new);
            context.save(&path_of(&saved)?)?;
        }
    }
    Ok(())
}

/// Where a member takes operators unless it has `--operator-listen`: one port above its own.
pub(crate) fn operator_addresses(node: &NodeView) -> Vec<SocketAddr> {
    let parse = |address: &String| {
        let parts: Vec<_> = address.split('/').collect();
        let ["", "ip4" | "ip6", ip, "udp", port, ..] = parts[..] else { return None };
        let own =
            SocketAddr::new(ip.parse::<IpAddr>().ok()?, port.parse::<u16>().ok()?.checked_add(1)?);
        (!address.contains("p2p-circuit")).then_some(own)
    };
    let mut all: Vec<_> = node.addresses.iter().filter_map(parse).collect();
    all.sort_by_key(|address| (address.ip().is_loopback(), address.is_ipv6()));
    all
}

/// Connects, and saves the addresses of the current members for the next command. A context thus
/// follows its cluster to new addresses after one command with `--peer`.
pub(crate) async fn learn_members(client: &mut Client) -> Result<(), Failed> {
    let Door::Peer(peer) = client.door().clone() else { return client.connect().await };
    let Some(name) = peer.context.clone().or_else(|| latest(&directory().ok()?)) else {
        return Ok(());
    };
    let nodes: Listing<NodeView> = client.get("/v1/nodes").await?.parse()?;
    let path = path_of(&name)?;
    let Context::Operator(mut login) = Context::load(&path)? else { return Ok(()) };
    // Each member's best address comes before any member's second one.
    let ranked =
        nodes.items.iter().flat_map(|node| operator_addresses(node).into_iter().enumerate());
    let mut ranked: Vec<_> = ranked.collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    let (current, learned) =
        (peer.remote.get().map(|remote| remote.socket().to_string()), ranked.iter());
    let mut addresses = Vec::new();
    for address in current
        .into_iter()
        .chain(learned.map(|(_, address)| address.to_string()))
        .chain(login.addresses.clone())
    {
        if !addresses.contains(&address) && addresses.len() < ADDRESSES_MAX {
            addresses.push(address);
        }
    }
    if std::mem::replace(&mut login.addresses, addresses) != login.addresses {
        let _works_without_them = Context::Operator(login).save(&path);
    }
    Ok(())
}
