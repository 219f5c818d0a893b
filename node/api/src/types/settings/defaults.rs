//! The settings that the cluster gives each node: listeners, registry access and the proxy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::{Position, Url};

use crate::types::Complaint;

pub const LISTENERS: [&str; 5] = ["http", "kube", "marathon", "mesos", "zk"];
const STORED_BYTES_MAX: usize = 256 << 10;
/// It is part of the name of an object.
const REGISTRY_BYTES_MAX: usize = 200;
const HIDDEN: &str = "hidden";

/// Each setting is stored as one of these that has nothing else, so that concurrent changes merge.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDefaults {
    pub listeners: BTreeMap<String, SocketAddr>,
    /// PEM certificates, or nothing.
    pub registry_ca: String,
    pub registry_mirrors: BTreeMap<String, Vec<String>>,
    pub plain_registries: BTreeSet<String>,
    pub proxy: Option<String>,
    pub no_proxy: Option<String>,
}

/// A request changes only the fields and the keys that it has. An empty text or list removes a value.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "NodeDefaults")]
pub struct DefaultsChange {
    /// `IP:PORT` by protocol: `http`, `kube`, `marathon`, `mesos` or `zk`.
    pub listeners: BTreeMap<String, String>,
    /// PEM certificates that are trusted for registries.
    pub registry_ca: Option<String>,
    /// By registry, the mirrors that are asked first.
    pub registry_mirrors: BTreeMap<String, Vec<String>>,
    /// The registries without TLS.
    pub plain_registries: Option<Vec<String>>,
    /// The URL of an HTTP proxy. A reply hides its login.
    pub proxy: Option<String>,
    /// As `NO_PROXY`. Without it, private addresses and local names are reached directly.
    pub no_proxy: Option<String>,
}

/// The proxy's URL may have a password.
impl std::fmt::Debug for NodeDefaults {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeDefaults").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for DefaultsChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DefaultsChange").finish_non_exhaustive()
    }
}

fn invalid(why: impl ToString, hint: &str) -> Complaint {
    Complaint::new("bad_request", "invalid settings").because(why).hint(hint)
}

fn without_login(proxy: &str) -> String {
    match Url::parse(proxy) {
        Ok(url) if !url[Position::BeforeUsername..Position::BeforeHost].is_empty() => {
            format!(
                "{}://{HIDDEN}@{}",
                url.scheme(),
                &url[Position::BeforeHost..Position::AfterPort]
            )
        }
        _ => proxy.to_owned(),
    }
}

fn check_proxy(text: &str) -> Result<(), Complaint> {
    let is_valid =
        |url: Url| matches!(url.scheme(), "http" | "https") && &url[Position::BeforePath..] == "/";
    if text.contains(|own: char| own.is_whitespace() || own.is_control())
        || !Url::parse(text).is_ok_and(is_valid)
    {
        let hint = "use http://[USER:PASSWORD@]HOST:PORT, and percent-encode the password";
        return Err(invalid("the proxy is not an HTTP or HTTPS URL without a path", hint));
    }
    Ok(())
}

/// A host and an optional port, as in an image's name.
fn check_registry(text: &str) -> Result<(), Complaint> {
    let is_plain =
        |own: char| own.is_ascii_lowercase() || own.is_ascii_digit() || ".-:[]".contains(own);
    if text.len() > REGISTRY_BYTES_MAX
        || !text.chars().all(is_plain)
        || Url::parse(&format!("https://{text}")).is_err()
    {
        let hint = "use HOST[:PORT] in lower case and without https://, such as registry.lan:5000";
        return Err(invalid(format!("{text:?} is not the address of a registry"), hint));
    }
    Ok(())
}

impl NodeDefaults {
    pub fn listener_key(protocol: &str) -> String {
        format!("{protocol}-listen")
    }

    /// Each setting that has a value, by the name of its flag.
    pub fn split(self) -> BTreeMap<String, Self> {
        let Self { listeners, registry_ca, registry_mirrors, plain_registries, proxy, no_proxy } =
            self;
        let listeners = listeners.into_iter().map(|own| {
            (Self::listener_key(&own.0), Self { listeners: [own].into(), ..Self::default() })
        });
        let mirrors = registry_mirrors.into_iter().map(|own| {
            (
                format!("registry-mirror={}", own.0),
                Self { registry_mirrors: [own].into(), ..Self::default() },
            )
        });
        let others = [
            ("registry-ca", Self { registry_ca, ..Self::default() }),
            ("plain-registry", Self { plain_registries, ..Self::default() }),
            ("proxy", Self { proxy, ..Self::default() }),
            ("no-proxy", Self { no_proxy, ..Self::default() }),
        ];
        let others = others.into_iter().filter(|(_, own)| *own != Self::default());
        listeners.chain(mirrors).chain(others.map(|(key, own)| (key.to_owned(), own))).collect()
    }

    /// Reverses [`Self::split`].
    pub fn merge(mut self, other: Self) -> Self {
        self.listeners.extend(other.listeners);
        self.registry_ca += &other.registry_ca;
        self.registry_mirrors.extend(other.registry_mirrors);
        self.plain_registries.extend(other.plain_registries);
        Self {
            proxy: self.proxy.or(other.proxy),
            no_proxy: self.no_proxy.or(other.no_proxy),
            ..self
        }
    }

    /// What a reply has.
    pub fn shown(self) -> Option<DefaultsChange> {
        (self != Self::default()).then(|| DefaultsChange {
            listeners: self
                .listeners
                .into_iter()
                .map(|(name, own)| (name, own.to_string()))
                .collect(),
            registry_ca: Some(self.registry_ca),
            registry_mirrors: self.registry_mirrors,
            plain_registries: Some(self.plain_registries.into_iter().collect()),
            proxy: Some(self.proxy.as_deref().map(without_login).unwrap_or_default()),
            no_proxy: Some(self.no_proxy.unwrap_or_default()),
        })
    }

    fn check_listeners(&self) -> Result<(), Complaint> {
        let mut ports = BTreeSet::new();
        for (name, address) in &self.listeners {
            if address.port() == 0 || !(address.ip().is_unspecified() || address.ip().is_loopback())
            {
                let hint =
                    "use 0.0.0.0, [::] or 127.0.0.1; `starling up` gives one node another address";
                return Err(invalid(format!("not every node can listen on {address}"), hint));
            } else if !ports.insert(address.port()) {
                let why = format!("the {name} listener has the port of another");
                return Err(invalid(why, "choose another port"));
            }
        }
        if self.listeners.contains_key("zk") && !self.listeners.contains_key("mesos") {
            let why = "the zk listener has no Mesos listener to point clients to";
            return Err(invalid(why, "add --mesos-listen ADDR"));
        }
        Ok(())
    }
}

impl DefaultsChange {
    /// The listeners that it opens, by protocol.
    pub fn opened(&self) -> impl Iterator<Item = (&String, SocketAddr)> {
        self.listeners.iter().filter_map(|(name, address)| Some((name, address.parse().ok()?)))
    }

    /// The caller checks the certificates.
    pub fn over(self, mut new: NodeDefaults) -> Result<NodeDefaults, Complaint> {
        for (name, address) in self.listeners {
            if !LISTENERS.contains(&name.as_str()) {
                let hint = format!("use one of {}", LISTENERS.join(", "));
                return Err(invalid(format!("there is no listener {name:?}"), &hint));
            }
            new.listeners.remove(&name);
            if !address.is_empty() {
                let unreadable =
                    |_| invalid(format!("{address:?} is not IP:PORT"), "use 0.0.0.0:PORT");
                new.listeners.insert(name, address.parse().map_err(unreadable)?);
            }
        }
        new.check_listeners()?;
        for (registry, mirrors) in self.registry_mirrors {
            mirrors.iter().chain([&registry]).try_for_each(|own| check_registry(own))?;
            let is_hub = ["index.docker.io", "registry-1.docker.io"].contains(&registry.as_str());
            new.registry_mirrors
                .insert(if is_hub { "docker.io".to_owned() } else { registry }, mirrors);
        }
        new.registry_mirrors.retain(|_, mirrors| !mirrors.is_empty());
        if let Some(plain) = self.plain_registries {
            plain.iter().try_for_each(|own| check_registry(own))?;
            new.plain_registries = plain.into_iter().collect();
        }
        // A client may send a reply back.
        let shown = new.proxy.as_deref().map(without_login);
        if let Some(proxy) = self.proxy.filter(|proxy| Some(proxy) != shown.as_ref()) {
            new.proxy = Some(proxy).filter(|proxy| !proxy.is_empty());
            new.proxy.iter().try_for_each(|proxy| check_proxy(proxy))?;
        }
        if let Some(list) = self.no_proxy {
            if list.contains(char::is_control) {
                return Err(invalid(
                    "no-proxy has a control character",
                    "separate entries with commas",
                ));
            }
            new.no_proxy = Some(list).filter(|list| !list.is_empty());
        }
        new.registry_ca = self.registry_ca.unwrap_or(new.registry_ca);
        if serde_json::to_vec(&new).is_ok_and(|bytes| bytes.len() > STORED_BYTES_MAX) {
            let why = format!("they take more than {} KiB", STORED_BYTES_MAX >> 10);
            return Err(invalid(why, "name only your own authorities and registries"));
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn after(old: &NodeDefaults, change: Value) -> Option<NodeDefaults> {
        crate::decode::strict::<DefaultsChange>(change).ok()?.over(old.clone()).ok()
    }

    #[test]
    fn a_change_keeps_what_it_omits_and_a_reply_hides_the_password() {
        let first = json!({
            "listeners": {"http": "0.0.0.0:7829"},
            "registry_mirrors": {"docker.io": ["mirror.lan:5000"]},
            "proxy": "http://me:secret@proxy.lan:3128",
        });
        let first = after(&NodeDefaults::default(), first).expect("valid");
        let both = after(&first, json!({"listeners": {"kube": "[::]:6443"}})).expect("valid");
        assert!(both.listeners.len() == 2 && both.proxy == first.proxy);
        let parts = both.clone().split();
        assert_eq!(parts.len(), 4);
        assert!(parts.into_values().fold(NodeDefaults::default(), NodeDefaults::merge) == both);
        let reply = json!(both.clone().shown());
        assert!(!reply.to_string().contains("secret"));
        assert!(after(&both, reply) == Some(both));
        let removal = json!({"listeners": {"http": ""}, "registry_mirrors": {"index.docker.io": []}, "proxy": ""});
        assert!(after(&first, removal).is_some_and(|own| own.shown().is_none()));
    }

    #[test]
    fn settings_that_a_node_could_not_use_are_refused() {
        for change in [
            json!({"listeners": {"http": "192.0.2.1:7829"}}),
            json!({"listeners": {"http": "0.0.0.0:0"}}),
            json!({"listeners": {"ftp": "0.0.0.0:21"}}),
            json!({"listeners": {"zk": "0.0.0.0:2181"}}),
            json!({"listeners": {"http": "0.0.0.0:1", "kube": "[::]:1"}}),
            json!({"registry_mirrors": {"docker.io": ["https://mirror.lan"]}}),
            json!({"plain_registries": ["a b"]}),
            json!({"plain_registries": [""]}),
            json!({"proxy": "socks5://proxy.lan"}),
            json!({"proxy": "proxy.lan:3128"}),
            json!({"proxy": "http://me:a/b@proxy.lan"}),
            json!({"no_proxy": "a\0b"}),
            json!({"registry_ca": "x".repeat(STORED_BYTES_MAX)}),
        ] {
            assert!(after(&NodeDefaults::default(), change.clone()).is_none(), "{change}");
        }
    }
}
