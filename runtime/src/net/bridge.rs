//! The bridge of this host's containers: who is on it, and coming and going.
//!
//! The kernel's own lists are the record: a cable's alias and a rule's comment name
//! the task. What is held in memory is read from them at [`Bridge::open`], so a
//! crash at any instant leaves nothing that the next open or [`Bridge::sweep`] does
//! not find. Nothing here is on disk.
//!
//! All calls block, for a millisecond or a few: an async caller wraps them in
//! `spawn_blocking`. They may come from many threads, all of them in the host's
//! network namespace; coming is served one at a time, since the kernel does it so
//! anyway, and goings overlap, since there it mostly waits.
//!
//! Invariant: an address is given to one task at a time, and is free only after no
//! rule leads there any more.

mod detach;
mod filter;
mod host;
pub(super) mod limits;
mod links;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::container::{Protocol, Publish};

use self::host::{six, without_deserted};
use self::limits::Limits;
use self::state::{Held, State};
use super::addresses::{Mac, Prefix6, Subnet, choose};
use super::executor::{Guest, Hands, StepError};
use super::facts::{NetworkFacts, NoBridge};
use super::flows;
use super::forwarding::Guard;
use super::home;
use super::host_rules::HostRules;
use super::nft;
use super::overlay::Filter;
use super::plan::{self, BadTag, Family, Names, PlanError, Step};
use super::publish::{PublishError, check};
use super::route;
use super::wire::{Wire, WireError};

/// How many ports the kernel gives a bridge; one more is refused.
const BRIDGE_PORTS: usize = 1023;

/// What a bridge is opened with.
#[derive(Clone, Debug)]
pub struct BridgeConfig {
    /// Tells this agent's interfaces and rules from another's on the same host: 1 to
    /// 8 of a-z and 0-9.
    pub tag: String,
    /// The agent's directory. Where that is gone, another agent removes the network.
    pub home: PathBuf,
    /// Where containers live; none to let the host's routes decide.
    pub subnet: Option<Subnet>,
    /// What a new bridge must not overlap, beside the host's routes.
    pub avoid: Vec<Subnet>,
}

/// A task's place on the bridge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attached {
    /// Its address.
    pub address: Ipv4Addr,
    /// Its address of IPv6, where the host has that.
    pub address6: Option<Ipv6Addr>,
    /// The hardware address of its eth0.
    pub mac: Mac,
    /// The host's address on the bridge, its way out.
    pub gateway: Ipv4Addr,
}

/// What [`Bridge::close`] found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closed {
    /// Nothing of ours is left.
    Gone,
    /// Tasks are on it, so it stays.
    InUse {
        /// How many.
        tasks: usize,
    },
}

/// Why a bridge could not be opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    /// The tag cannot be part of names.
    #[error(transparent)]
    Tag(#[from] BadTag),
    /// This host has no bridges.
    #[error(transparent)]
    Unavailable(#[from] NoBridge),
    /// The bridge does not fit the host.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// A port cannot be published.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// A step failed; what was done of the task is undone.
    #[error(transparent)]
    Step(#[from] StepError),
    /// The host's network cannot be read.
    #[error("cannot read the host's network")]
    Look(#[from] WireError),
    /// The subnet is full.
    #[error("all addresses of {subnet} are taken")]
    Full {
        /// Which.
        subnet: Subnet,
    },
    /// The bridge is full.
    #[error("{BRIDGE_PORTS} tasks are on the bridge {bridge}, which is the kernel's limit")]
    Crowded {
        /// Which.
        bridge: String,
    },
    /// The task is on the bridge.
    #[error("{task} is attached already")]
    Attached {
        /// Which.
        task: String,
    },
    /// [`Bridge::close`] came first.
    #[error("the bridge of this agent is closed")]
    Closed,
}

/// A bridge of ours, its packet rules, and the tasks on it.
#[derive(Debug)]
pub struct Bridge {
    names: Names,
    subnet: Subnet,
    prefix: Option<Prefix6>,
    mtu: u32,
    /// The steps that create its interface.
    interface: [Step; 4],
    host_rules: HostRules,
    rules_port: u32,
    state: Mutex<State>,
    /// Told whenever a task is off the bridge, could not be taken off it, or is awaited.
    left: Condvar,
}

impl Bridge {
    /// What the host offers, without changing it.
    ///
    /// # Errors
    /// If the tag cannot be part of names.
    pub fn facts(tag: &str) -> Result<NetworkFacts, BridgeError> {
        Names::new(tag)?;
        Ok(NetworkFacts::look())
    }

    /// Makes the bridge and its rules, or takes over what an earlier agent of this tag
    /// left, with the tasks on it. Switches on the host's forwarding if it is off.
    ///
    /// # Errors
    /// If the host has no bridges, the subnet does not fit, or a step fails; the steps
    /// before it remain, and another open or [`Bridge::close`] deals with them.
    pub fn open(config: &BridgeConfig) -> Result<Self, BridgeError> {
        let names = Names::new(&config.tag)?;
        // Taken first, because an agent that closes its bridge may disable forwarding.
        let turn = home::turn();
        let facts = NetworkFacts::look();
        facts.bridge()?;
        let mut hands = Hands::open(&names.table, &names.bridge)?;
        let mut host = without_deserted(&mut hands)?;
        host.routes.extend(config.avoid.iter().map(|&to| route::Route { to, by: None, via: None }));
        let alias = home::alias(&config.home);
        let base = plan::base(&names, &alias, config.subnet, &host, facts.forwards())?;
        let mut guard = Guard::default();
        guard.claim(&mut hands.rules, Family::V4, &host.links)?;
        for step in &base.steps {
            if *step == Step::Forward {
                tracing::info!("containers need IP forwarding on the host: {step}");
            }
            hands.perform(step, None)?;
        }
        let prefix = match facts.forwards6() {
            Some(forwards) => six(&mut hands, &mut guard, &names, &host, forwards),
            None => None,
        };
        drop(turn);
        let host_rules = HostRules::install(names.clone(), guard);
        let (rules_port, mut state) = (hands.rules.port, State::new(hands));
        state.take_over(&names, base.subnet)?;
        let (subnet, mtu) = (base.subnet, base.mtu);
        let (state, left) = (Mutex::new(state), Condvar::new());
        let interface = plan::interface(&names, &alias, subnet, mtu);
        Ok(Self { names, subnet, prefix, mtu, interface, host_rules, rules_port, state, left })
    }

    /// What blocked the containers' traffic at the last [`Bridge::repair`]. Does not block.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.host_rules.warnings();
        warnings
            .extend(self.state.try_lock().ok().and_then(|state| state.isolation_warning.clone()));
        warnings
    }

    /// The netlink port from which it changes its packet rules.
    pub(crate) fn rules_port(&self) -> u32 {
        self.rules_port
    }

    /// Where the containers live.
    pub fn subnet(&self) -> Subnet {
        self.subnet
    }

    /// The name of its interface, which the tag makes.
    pub fn name(&self) -> &str {
        &self.names.bridge
    }

    /// Restores the interface, its addresses and its ports. Returns the tasks whose veth is gone.
    ///
    /// # Errors
    /// If the host's network cannot be read or a step fails.
    pub fn restore_links(&self) -> Result<Vec<String>, BridgeError> {
        self.restore_links_by(route::Host::look)
    }

    /// The same. No task is attached or detached while `look` reads the host's network.
    pub(super) fn restore_links_by(
        &self,
        look: impl FnOnce(&mut Wire) -> Result<route::Host, WireError>,
    ) -> Result<Vec<String>, BridgeError> {
        let mut state = self.state();
        if state.closed {
            return Err(BridgeError::Closed);
        }
        let host = look(&mut state.hands.links)?;
        links::restore(&mut state, &host, &self.names, self.range(), &self.interface)
    }

    /// Whether its subnet overlaps a route of the host or one of `avoid`, and another one is free.
    pub(crate) fn should_move(&self, avoid: &[Subnet]) -> Result<bool, BridgeError> {
        let hands = &mut self.state().hands;
        let (own, mut routes) = (hands.bridge_index()?, route::routes(&mut hands.links)?);
        routes.retain(|route| route.by != Some(own) && !route.to.is_default());
        let taken: Vec<_> =
            routes.iter().map(|route| route.to).chain(avoid.iter().copied()).collect();
        Ok(taken.iter().any(|other| other.overlaps(self.subnet)) && choose(&taken).is_some())
    }

    /// Gives an attached task a new veth, with the same address and ports.
    pub(crate) fn reconnect(
        &self,
        task: &str,
        netns: BorrowedFd<'_>,
        is_on_overlay: bool,
    ) -> Result<(), BridgeError> {
        let mut state = self.state();
        let Some(held) = state.held.get(task).filter(|held| !held.leaving) else { return Ok(()) };
        let (steps, guest) = (self.steps(task, held.address, &[])?, Guest { netns, is_on_overlay });
        Ok(steps.iter().try_for_each(|step| state.hands.perform(step, Some(guest)))?)
    }

    /// Brings the host's end of a task's veth up or down. The task keeps its address and routes.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn set_connected(&self, task: &str, is_connected: bool) -> Result<(), BridgeError> {
        let mut state = self.state();
        let Some(held) = state.held.get_mut(task) else { return Ok(()) };
        held.is_disconnected = !is_connected;
        let cable = self.names.cable(self.subnet, held.address);
        Ok(route::set_up(&mut state.hands.links, &cable, is_connected)?)
    }

    /// Enforces these policies, also for tasks that are attached later, and these limits.
    pub(crate) fn set_filter(&self, filter: &Filter, limits: Limits) -> Result<(), StepError> {
        let mut state = self.state();
        let is_due = !state.closed && state.filter.set(filter, limits);
        if is_due { state.write_filter(&self.names, self.range(), None) } else { Ok(()) }
    }

    /// The tasks on the bridge, with their addresses.
    pub fn tasks(&self) -> BTreeMap<String, Ipv4Addr> {
        self.state().held.iter().map(|(task, held)| (task.clone(), held.address)).collect()
    }

    /// The address of one of them.
    pub(crate) fn address_of(&self, task: &str) -> Option<Ipv4Addr> {
        Some(self.state().held.get(task)?.address)
    }

    /// What [`Bridge::attach`] would do, for a person to read.
    ///
    /// # Errors
    /// If no address is free or a port cannot be published by its nature; whether a
    /// port is taken is not asked.
    pub fn explain(&self, task: &str, publish: &[Publish]) -> Result<Vec<String>, BridgeError> {
        let (_, address) = self.vacant(&self.state())?;
        let steps = self.steps(task, address, publish)?;
        Ok(steps.iter().map(Step::to_string).collect())
    }

    fn steps(
        &self,
        task: &str,
        address: Ipv4Addr,
        publish: &[Publish],
    ) -> Result<Vec<Step>, BridgeError> {
        let base = (self.subnet, self.prefix, self.mtu);
        Ok(plan::attach(&self.names, base, task, address, publish)?)
    }

    /// Puts a task's network namespace on the bridge as eth0 and opens its ports, which
    /// somebody holds by then ([`Ports`](super::Ports)): packet rules ask nobody. Its
    /// loopback is started on the way. All or nothing.
    ///
    /// # Errors
    /// If the task is attached, the subnet is full, or a step fails.
    pub fn attach(
        &self,
        task: &str,
        netns: BorrowedFd<'_>,
        publish: &[Publish],
    ) -> Result<Attached, BridgeError> {
        self.attach_guest(task, Guest { netns, is_on_overlay: false }, publish)
    }

    /// As [`Bridge::attach`] for a container of the overlay: as eth1, and isolated from the others.
    pub(crate) fn attach_isolated(
        &self,
        task: &str,
        netns: BorrowedFd<'_>,
        publish: &[Publish],
    ) -> Result<Attached, BridgeError> {
        self.attach_guest(task, Guest { netns, is_on_overlay: true }, publish)
    }

    fn attach_guest(
        &self,
        task: &str,
        guest: Guest<'_>,
        publish: &[Publish],
    ) -> Result<Attached, BridgeError> {
        let mut state = self.state_after(|tasks, other| other == task || tasks >= BRIDGE_PORTS);
        if state.closed {
            return Err(BridgeError::Closed);
        }
        if state.held.contains_key(task) {
            return Err(BridgeError::Attached { task: task.to_owned() });
        }
        if state.held.len() >= BRIDGE_PORTS {
            return Err(BridgeError::Crowded { bridge: self.names.bridge.clone() });
        }
        publish.iter().try_for_each(check)?;
        let (number, address) = self.vacant(&state)?;
        let steps = self.steps(task, address, publish)?;
        let spoken = publish.iter().map(|one| one.protocol).collect();
        state.write_filter(&self.names, self.range(), Some((task, address)))?;
        if guest.is_on_overlay {
            state.isolate(&self.names, self.range(), Some(address));
        }
        for step in &steps {
            if let Err(error) = state.hands.perform(step, Some(guest)) {
                self.undo(&mut state, task, address, &spoken);
                return Err(error.into());
            }
        }
        state.last = number;
        let held = Held { spoken, ..Held::new(address) };
        state.held.insert(task.to_owned(), held);
        let address6 = plan::addresses(self.subnet, self.prefix, address).six;
        let (mac, gateway) = (Mac::of(address), self.subnet.gateway());
        Ok(Attached { address, address6, mac, gateway })
    }

    /// Removes what belongs to tasks that are not among the living, and returns their
    /// names. Whatever is being started must be among them.
    ///
    /// # Errors
    /// If the kernel cannot be read or a step fails; another try may do better.
    pub fn sweep(&self, living: &BTreeSet<String>) -> Result<Vec<String>, BridgeError> {
        let mut dead: Vec<String> = self.state().held.keys().cloned().collect();
        dead.retain(|task| !living.contains(task));
        for task in &dead {
            self.detach(task)?;
        }
        self.state().clear(&self.names, self.subnet)?;
        Ok(dead)
    }

    /// Puts back what somebody removed of our rules, as `nft flush ruleset` does with
    /// everybody's: the table's own, and those of the ports that these tasks publish.
    /// Says how many were put back, the table counting as one. Also restores the forwarding
    /// guard and the accept rules in other firewalls, which are not counted.
    ///
    /// # Errors
    /// If the kernel cannot be read or a step fails; another try may do better.
    pub fn repair(&self, wanted: &BTreeMap<String, Vec<Publish>>) -> Result<usize, BridgeError> {
        self.repair_then(wanted, || ())
    }

    /// Calls `ports_done` before the slow part, which may run other firewalls' commands.
    pub(crate) fn repair_then(
        &self,
        wanted: &BTreeMap<String, Vec<Publish>>,
        ports_done: impl FnOnce(),
    ) -> Result<usize, BridgeError> {
        let restored = self.repair_table(wanted);
        ports_done();
        self.host_rules.restore();
        restored
    }

    fn repair_table(&self, wanted: &BTreeMap<String, Vec<Publish>>) -> Result<usize, BridgeError> {
        let mut state = self.state();
        if state.closed {
            return Ok(0);
        }
        let mut steps = Vec::new();
        nft::activate(&mut state.hands.rules, &self.names.table)?;
        if !nft::is_whole(&mut state.hands.rules, &self.names.table, Family::V4)? {
            steps.push(plan::table(&self.names, self.subnet));
        }
        if let Some(prefix) = self.prefix
            && !nft::is_whole(&mut state.hands.rules, &self.names.table, Family::V6)?
        {
            steps.push(plan::table6(&self.names, prefix));
        }
        let published = nft::published(&mut state.hands.rules, &self.names.table)?;
        for (task, publish) in wanted {
            let Some(held) = state.held.get_mut(task).filter(|held| !held.leaving) else {
                continue;
            };
            let addresses = plan::addresses(self.subnet, self.prefix, held.address);
            held.spoken.extend(publish.iter().map(|one| one.protocol));
            let missing = plan::redirects(addresses, publish)?.into_iter().filter(|one| {
                let leads = |rule: &nft::Published| rule.task == *task && rule.is_of(one);
                !published.iter().any(leads)
            });
            steps.extend(missing.map(|redirect| Step::Publish { task: task.clone(), redirect }));
        }
        // A port must not open before its limits are back.
        let is_restored = state.restore_isolation(&self.names, self.range());
        for step in &steps {
            state.hands.perform(step, None)?;
        }
        flows::forget_missed(&mut state.hands.rules, &steps)?;
        Ok(steps.len() + usize::from(is_restored?))
    }

    /// Makes these the published ports of attached tasks. A port is not interrupted, even if it moves to
    /// another of them.
    pub(crate) fn republish(
        &self,
        wanted: &BTreeMap<String, Vec<Publish>>,
    ) -> Result<(), BridgeError> {
        if wanted.is_empty() {
            return Ok(());
        }
        self.repair_table(wanted)?;
        let mut state = self.state();
        let mut redirects = BTreeMap::new();
        for (task, publish) in wanted {
            let Some(held) = state.held.get(task) else { continue };
            redirects.insert(
                task,
                plan::redirects(plan::addresses(self.subnet, self.prefix, held.address), publish)?,
            );
        }
        let mut stale = nft::published(&mut state.hands.rules, &self.names.table)?;
        stale.retain(|rule| {
            redirects.get(&rule.task).is_some_and(|all| !all.iter().any(|one| rule.is_of(one)))
        });
        nft::withdraw(&mut state.hands.rules, &self.names.table, &stale)?;
        // A UDP flow never closes, and would keep its old target.
        let moved = wanted
            .values()
            .flatten()
            .filter(|one| one.protocol == Protocol::Udp && !stale.is_empty());
        let ports: BTreeSet<_> = moved.flat_map(Publish::host_ports).collect();
        if !ports.is_empty() {
            state.hands.perform(&Step::ForgetPorts { ports }, None)?;
        }
        Ok(())
    }

    /// Removes the bridge and the rules if no task is on it, and attaches nobody from
    /// then on. Disables forwarding if Starling enabled it and no other engine needs it.
    ///
    /// # Errors
    /// If a step fails.
    pub fn close(&self) -> Result<Closed, BridgeError> {
        let mut state = self.state_after(|_, _| true);
        if !state.held.is_empty() {
            return Ok(Closed::InUse { tasks: state.held.len() });
        }
        state.closed = true;
        for step in plan::close(&self.names) {
            state.hands.perform(&step, None)?;
        }
        drop(state);
        self.host_rules.remove()?;
        Ok(Closed::Gone)
    }

    /// What of a tag is on this host, by name: bridge, cables, table. Empty means that
    /// nothing is left.
    ///
    /// # Errors
    /// If the tag is none or the host's network cannot be read.
    pub fn remains(tag: &str) -> Result<Vec<String>, BridgeError> {
        let names = Names::new(tag)?;
        let mut hands = Hands::open(&names.table, &names.bridge)?;
        let ours = |name: &str| name == names.bridge || names.cable_number(name).is_some();
        let links = route::links(&mut hands.links)?.into_iter().map(|link| link.name);
        let mut found: Vec<String> = links.filter(|name| ours(name)).collect();
        let tables = nft::tables(&mut hands.rules)?;
        found.extend(tables.into_iter().filter(|table| *table == names.table));
        Ok(found)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // What the kernel has is the truth, whatever a panicked thread left undone.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn range(&self) -> (Subnet, Option<Prefix6>) {
        (self.subnet, self.prefix)
    }

    fn vacant(&self, state: &State) -> Result<(u32, Ipv4Addr), BridgeError> {
        let held = state.held.values().map(|held| held.address).collect();
        self.subnet.free(state.last, &held).ok_or(BridgeError::Full { subnet: self.subnet })
    }

    /// Takes back a half-made attachment; what fails here waits for the next sweep.
    fn undo(&self, state: &mut State, task: &str, address: Ipv4Addr, spoken: &BTreeSet<Protocol>) {
        for step in plan::detach(&self.names, self.range(), task, address, spoken) {
            if let Err(error) = state.hands.perform(&step, None) {
                tracing::warn!(task, %step, error = %error, "cannot undo");
            }
        }
    }
}
