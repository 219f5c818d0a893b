//! Resolves the variables and files of a container from the present ConfigMaps and Secrets.
//!
//! Each error is the reason that users see. It never has a value.

use std::collections::BTreeMap;

use gossip_core::container::NetworkSpec;
use gossip_core::object::{Blob, Kind};
use gossip_core::pod::{Content, File, FileMount, PodTask, Source, Variable, expand, is_contained};
use gossip_core::spec::TaskSpec;
use starling_api::frameworks::document::{Collection, Name};
use starling_api::frameworks::kubernetes::{Resource, pod, secrets};
use starling_core::worker::ledger::AllocationId;

use super::credentials;
use super::files::Tree;
use crate::objects::delivery::check_variable;
use crate::objects::keyed::{Bundle, KeyedValues};
use crate::store::{Addresses, Reader};
use crate::tasks::Launcher;
use crate::tasks::provided::node_address;

/// For all variables of a container, and again for each of its arguments.
const ENVIRONMENT_BYTES_MAX: usize = 1 << 20;

/// For one mount. The files are in the node's memory.
const TREE_BYTES_MAX: usize = 8 << 20;

/// What one container refers to.
pub(super) struct Values {
    /// `None` for one that cannot be decrypted yet.
    sources: BTreeMap<(Resource, String), Option<Bundle>>,
    name: String,
    uid: String,
    pub(super) address: String,
    node_name: String,
    node_address: String,
    token: String,
    certificate: String,
}

#[derive(Clone)]
pub(super) struct Text {
    pub(super) text: String,
    pub(super) is_secret: bool,
}

#[derive(Default)]
pub(super) struct Environment {
    all: BTreeMap<String, Text>,
    bytes: usize,
}

impl Environment {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Text)> {
        self.all.iter()
    }

    pub(super) fn expand(&self, template: &str) -> Result<Text, String> {
        let mut is_secret = false;
        let text = expand(template, ENVIRONMENT_BYTES_MAX, |name| {
            let value = self.all.get(name)?;
            is_secret |= value.is_secret;
            Some(value.text.as_str())
        });
        Ok(Text {
            text: text.ok_or("a variable or argument expands to more than 1 MiB")?,
            is_secret,
        })
    }

    fn set(&mut self, name: &str, value: &[u8], is_secret: bool) -> Result<(), String> {
        self.bytes += name.len() + value.len();
        if self.bytes > ENVIRONMENT_BYTES_MAX
            || check_variable(value).is_err()
            || name.contains(['=', '\0'])
        {
            return Err(format!(
                "the variable {name:?} is too large or not text; mount it as a file"
            ));
        }
        self.all.insert(
            name.to_owned(),
            Text { text: String::from_utf8_lossy(value).into_owned(), is_secret },
        );
        Ok(())
    }
}

fn key_of(source: &Source) -> (Resource, String) {
    (pod::resource_of(source), source.name.clone())
}

impl Values {
    pub(super) async fn read(
        launcher: &Launcher,
        id: &AllocationId,
        pod: &PodTask,
    ) -> Result<Self, String> {
        let (facts, wanted, own) = (
            &launcher.agent.facts,
            std::collections::BTreeSet::from_iter(pod.sources().map(key_of)),
            id.clone(),
        );
        let read = move |Reader { core, documents, .. }: Reader<'_>| {
            let claim = &core.allocations().get(&own)?.claim;
            // A node that has the job's version also has the values that were written before it.
            let (_, spec) = core
                .state()
                .spec_of(&own.slot.job)
                .filter(|(known, _)| *known >= claim.generation)?;
            let found = wanted.into_iter().filter_map(|key| {
                let document = documents
                    .named(&Name::new(Collection::Kubernetes(key.0), &spec.namespace, &key.1))
                    .next()?;
                Some((key, KeyedValues::of(core, document.clone())))
            });
            let name =
                pod::name(documents.owner_of(spec).map(|owner| &owner.value), spec, own.slot.index);
            Some((found.collect::<Vec<_>>(), name, Addresses::of(core).of_task(&core.me(), claim)))
        };
        let (found, name, address) = launcher
            .agent
            .store
            .read(read)
            .await
            .ok()
            .flatten()
            .ok_or("the job has not been replicated to this node yet")?;
        let (token, certificate) = match pod.account {
            Some(_) => {
                let certificate = credentials::open_listener(launcher)
                    .await
                    .map_err(|error| format!("cannot serve the Kubernetes API to pods: {error}"))?;
                (credentials::token(&facts.key, (id.epoch.tender, id.slot.index)), certificate)
            }
            None => Default::default(),
        };
        let node_address = node_address(launcher).unwrap_or_default();
        Ok(Self {
            sources: found
                .into_iter()
                .map(|(key, values)| (key, values.open(&facts.key)))
                .collect(),
            name,
            uid: pod::uid(&id.slot, id.epoch.tender, 0),
            address: address.map_or_else(|| node_address.clone(), |address| address.to_string()),
            node_name: facts.name.clone(),
            node_address,
            token,
            certificate,
        })
    }

    fn entries(
        &self,
        source: &Source,
    ) -> Result<impl Iterator<Item = (&String, &Blob)> + use<'_>, String> {
        let key = key_of(source);
        let (kind, name) = (key.0.names().kind, &source.name);
        match self.sources.get(&key) {
            None if !source.optional => Err(format!("{kind} {name:?} not found; create it")),
            Some(None) => Err(format!(
                "this node has no key for {kind} {name:?}; start a node that has one, or update it"
            )),
            found => Ok(found
                .into_iter()
                .flatten()
                .flatten()
                .filter(|(key, _)| !["", secrets::LAST_APPLIED].contains(&key.as_str()))),
        }
    }

    /// `None` for an optional key that is absent.
    fn bytes<'a>(&'a self, content: &'a Content) -> Result<Option<&'a [u8]>, String> {
        let text = match content {
            Content::Key(source, wanted) => {
                return match self.entries(source)?.find(|(key, _)| *key == wanted) {
                    None if !source.optional => {
                        Err(format!("{:?} has no key {wanted:?}; add it", source.name))
                    }
                    found => Ok(found.map(|(_, value)| value.0.as_slice())),
                };
            }
            Content::Text(text) | Content::Template(text) => text,
            Content::Name => &self.name,
            Content::Uid => &self.uid,
            Content::Address => &self.address,
            Content::NodeName => &self.node_name,
            Content::NodeAddress => &self.node_address,
            Content::Token => &self.token,
            Content::Certificate => &self.certificate,
        };
        Ok(Some(text.as_bytes()))
    }

    pub(super) fn environment(
        &self,
        task: &TaskSpec,
        pod: &PodTask,
    ) -> Result<Environment, String> {
        let mut environment = Environment::default();
        if pod.account.is_some() {
            let is_on_host =
                task.run.container().is_some_and(|own| own.network == NetworkSpec::Host);
            for (name, value) in credentials::variables(is_on_host) {
                environment.set(name, value.as_bytes(), false)?;
            }
        }
        environment.all.extend(
            task.env
                .iter()
                .map(|(name, text)| (name.clone(), Text { text: text.clone(), is_secret: false })),
        );
        for variable in &pod.variables {
            match variable {
                Variable::All { prefix, source } => {
                    for (key, Blob(value)) in self.entries(source)? {
                        let name = format!("{prefix}{key}");
                        // A ConfigMap's binary data is for files only.
                        if !task.env.contains_key(&name)
                            && (source.kind == Kind::Secret || check_variable(value).is_ok())
                        {
                            environment.set(&name, value, source.kind == Kind::Secret)?;
                        }
                    }
                }
                Variable::One { name, .. } if task.env.contains_key(name) => {}
                Variable::One { name, value: Content::Template(template) } => {
                    let Text { text, is_secret } = environment.expand(template)?;
                    environment.set(name, text.as_bytes(), is_secret)?;
                }
                Variable::One { name, value } => {
                    let is_secret = matches!(
                        value,
                        Content::Token | Content::Key(Source { kind: Kind::Secret, .. }, _)
                    );
                    self.bytes(value)?
                        .map_or(Ok(()), |bytes| environment.set(name, bytes, is_secret))?;
                }
            }
        }
        Ok(environment)
    }

    pub(super) fn tree(&self, mount: &FileMount, pod: &PodTask) -> Result<Tree, String> {
        let (mut tree, mut size, group) = (Tree::new(), 0, pod.fs_group.map_or(0, |_| 0o440));
        let mut add = |path: &String, mode: &u16, bytes: &[u8]| {
            size += bytes.len();
            if size > TREE_BYTES_MAX || !is_contained(path) {
                return Err(format!(
                    "the files of {} exceed 8 MiB, or one has an invalid name",
                    mount.target
                ));
            }
            tree.insert(path.clone(), ((mode | group) & 0o777, Blob(bytes.to_vec())));
            Ok(())
        };
        for file in &mount.files {
            match file {
                File::All { source, mode } => {
                    self.entries(source)?.try_for_each(|(key, value)| add(key, mode, &value.0))?
                }
                File::One { path, mode, content } => {
                    self.bytes(content)?.map_or(Ok(()), |bytes| add(path, mode, bytes))?
                }
            }
        }
        Ok(tree)
    }
}
