//! The operations on floating addresses, and what the daemon and `status` need to know of them.
//!
//! The daemons choose the holder on the LAN itself. Each node reports the outcome on its card.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use axum::Json;
use futures::future::join_all;
use gossip_core::condition::NodeCondition;
use gossip_core::fact::{ClaimState, NodeCard};
use gossip_core::id::NodeId;
use gossip_core::overlay::{FloatingAddress, FloatingState};
use gossip_core::spec::JobSpec;
use gossip_core::watch::{Cause, Opinion};
use runtime::net::Mac;
use runtime::net::overlay::{AddressProbe, Floating, Status, probe_address};
use starling_api::network::{AddAddress, AddressView};
use starling_api::types::{Accepted, Complaint};
use starling_core::Core;
use starling_core::effect::{Ack, Now};
use starling_core::view::Listing;
use tokio::time::timeout;

use super::NetworkManager;
use super::directory::container;
use crate::access::Principal;
use crate::error::{ErrorKind, Gone, ServiceError};
use crate::host::clock::wall_now;
use crate::objects::values;
use crate::peer::{self, http::decode_reply};
use crate::store::{Interest, host};

pub(super) const PROBE_PATH: &str = "/v1/local/network/probe";
const CHOOSE: &str = "choose an unused address in the subnet of the nodes, outside its DHCP range";
const ADDRESSES_MAX: usize = 16;
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// `add` returns once a node holds the address, or after this long.
const HELD_WITHIN: Duration = Duration::from_secs(10);

/// The members on the LAN of each address.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    all: BTreeMap<Ipv4Addr, Vec<Member>>,
    /// This node's rank for each.
    own: BTreeMap<Ipv4Addr, Rank>,
    /// It has lost all of two or more peers, or the tie-breaker's vote, so another holder is likelier to serve.
    is_alone: bool,
    /// They are the original cluster's.
    is_drill: bool,
}

/// A node takes an address from one with a worse standing. Between equals it stays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    #[default]
    Fit,
    Draining,
    Unfit,
    FailedDisk,
    /// A majority cannot reach it, although it may still answer on the LAN.
    CutOff,
}

impl Standing {
    /// `None` for a lost node that may be better off than this one.
    fn of(core: &Core, node: &NodeId, card: &NodeCard) -> Option<Self> {
        if core.is_lost(node) {
            // A daemon whose agent has exited still serves, and gives the address up by itself.
            let is_silent = match core.judged_of(node) {
                Some(judged) => judged.opinion == Opinion::Dead(Cause::Silent),
                None => core.state().overlay_settings().metered,
            };
            let is_outlasted = || core.is_given_up(node) && core.is_outlasted(node);
            return (is_silent && core.has_won_tie().unwrap_or_else(is_outlasted))
                .then_some(Self::CutOff);
        }
        Some(match card.emptied {
            _ if core.node_conditions(node).any(NodeCondition::is_disk_failure) => Self::FailedDisk,
            _ if core.node_conditions(node).any(NodeCondition::affects_ingress) => Self::Unfit,
            Some(_) => Self::Draining,
            None => Self::Fit,
        })
    }
}

/// The lowest is the best holder. Through another node, a service would not see its clients' addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    standing: Standing,
    lacks_service: bool,
}

/// The service that an address follows.
#[derive(Default)]
struct Followed {
    nodes: BTreeSet<NodeId>,
    /// Whether it has a port on that address, which no other node could serve.
    is_bound: bool,
}

impl Followed {
    /// Prefers a service with a port on the address, then one on a web port, and then the oldest.
    fn of(core: &Core, address: Ipv4Addr) -> Self {
        let state = core.state();
        let candidates = state.services().filter_map(|(job, spec)| {
            let (group, own) = spec.groups.first().zip(container(spec))?;
            let is_bound = has_port_on(spec, address);
            let ingress = &own.networking.ingress;
            let is_web = ingress.iter().any(|port| matches!(port.published, 80 | 443));
            let is_direct =
                !ingress.is_empty() && spec.project().is_some() && group.count == 1 && !spec.global;
            (is_bound || is_direct).then_some((
                !is_bound,
                !is_web,
                state.job(job)?.submitted,
                job,
                &group.name,
            ))
        });
        let Some((is_unbound, _, _, job, group)) = candidates.min() else { return Self::default() };
        let running = state.claims_in(*job, group).filter(|(node, claim)| {
            claim.state == ClaimState::Running && !core.is_superseded(node, claim)
        });
        Self { nodes: running.map(|(node, _)| *node).collect(), is_bound: !is_unbound }
    }

    fn rank(&self, core: &Core, node: &NodeId, card: &NodeCard) -> Option<Rank> {
        let (standing, has_service) = (Standing::of(core, node, card)?, self.nodes.contains(node));
        let is_needed = self.is_bound && has_service && standing != Standing::CutOff;
        Some(Rank {
            standing: if is_needed { Standing::Fit } else { standing },
            lacks_service: !has_service,
        })
    }
}

#[derive(Debug)]
struct Member {
    name: String,
    state: FloatingState,
    is_lost: bool,
    rank: Option<Rank>,
}

impl Addresses {
    pub(super) fn of(core: &Core) -> Self {
        let (state, me) = (core.state(), core.me());
        let (mut all, mut own) = (BTreeMap::new(), BTreeMap::new());
        for address in state.floating_addresses() {
            let followed = Followed::of(core, address);
            let member = |(node, card): (&NodeId, &NodeCard)| {
                let own =
                    card.overlay.as_ref()?.floating.iter().find(|own| own.address == address)?;
                let (is_lost, rank) = (core.is_lost(node), followed.rank(core, node, card));
                Some(Member { name: card.name.clone(), state: *own, is_lost, rank })
            };
            all.insert(address, state.nodes().filter_map(member).collect());
            own.extend(
                state.node(&me).and_then(|card| Some((address, followed.rank(core, &me, card)?))),
            );
        }
        let lost = state.nodes().filter(|(node, _)| core.is_lost(node)).count();
        Self {
            is_alone: lost + 1 == state.nodes().count()
                && (lost > 1 || core.has_won_tie() == Some(false)),
            is_drill: state.is_drill(),
            all,
            own,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn addresses(&self) -> Vec<std::net::IpAddr> {
        self.all.keys().map(|address| (*address).into()).collect()
    }

    pub(super) fn plan(&self) -> Vec<Floating> {
        let wish = |(address, members): (&Ipv4Addr, &Vec<Member>)| {
            let own = self.own.get(address).copied().unwrap_or_default();
            let ranked = || members.iter().filter_map(|member| Some((member.rank?, member.state)));
            // Two nodes that both believe to have the service must not keep taking it from each other.
            let leaving = ranked().filter(|(rank, state)| {
                rank.standing > own.standing || (*rank > own && state.holds)
            });
            Floating {
                address: *address,
                is_preferred: !self.is_alone
                    && ranked().all(|(rank, _)| rank.standing >= own.standing),
                leaving: leaving.map(|(_, state)| state.mac).collect(),
                successors: ranked()
                    .filter(|(rank, _)| *rank < own)
                    .map(|(_, state)| state.mac)
                    .collect(),
            }
        };
        self.all.iter().filter(|_| !self.is_drill).map(wish).collect()
    }

    fn views(&self) -> Vec<AddressView> {
        let view = |(address, members): (&Ipv4Addr, &Vec<Member>)| {
            let names = |holds: bool| {
                let members =
                    members.iter().filter(|member| !member.is_lost && member.state.holds == holds);
                let mut names: Vec<_> = members.map(|member| member.name.clone()).collect();
                names.sort();
                names
            };
            AddressView { address: *address, holders: names(true), standby: names(false) }
        };
        self.all.iter().map(view).collect()
    }

    pub(super) fn warnings(&self, status: &Status) -> Vec<String> {
        let warning = |(address, members): (&Ipv4Addr, &Vec<Member>)| {
            let local = status.floating.iter().find(|local| local.address == *address);
            let is_member = |mac| {
                local.is_some_and(|local| local.mac == mac)
                    || members.iter().any(|member| member.state.mac == mac)
            };
            match local.map(|local| local.holder) {
                Some(Some(mac)) if !is_member(mac) => Some(format!(
                    "another machine, {}, uses the floating address {address}; fix: give it another \
                     address, and keep this one out of the DHCP range",
                    Mac(mac)
                )),
                None if members.iter().all(|member| member.is_lost) => Some(format!(
                    "no reachable node is on the LAN of the floating address {address}; fix: check \
                     their links, or run `starling network address rm {address}`"
                )),
                _ => None,
            }
        };
        self.all.iter().filter(|_| !self.is_drill).filter_map(warning).collect()
    }
}

/// The active jobs with a port on this address.
fn bound_to(core: &Core, address: Ipv4Addr) -> impl Iterator<Item = &JobSpec> {
    let services = core.state().services().filter(|(job, _)| !core.is_over(job));
    services.map(|(_, spec)| spec).filter(move |spec| has_port_on(spec, address))
}

fn has_port_on(spec: &JobSpec, address: Ipv4Addr) -> bool {
    container(spec)
        .is_some_and(|own| own.ports.iter().any(|port| port.host_ip == Some(address.into())))
}

/// An address is on one node at a time, so only jobs that run together can have ports on it.
pub(super) fn check_ports(core: &Core, spec: &JobSpec) -> Result<(), ServiceError> {
    let is_apart = |other: &&JobSpec| {
        let is_project = spec.project().is_some() && other.project() == spec.project();
        other.namespace != spec.namespace || !(is_project || other.name == spec.name)
    };
    for address in core.state().floating_addresses().filter(|own| has_port_on(spec, *own)) {
        let Some(other) = bound_to(core, address).find(is_apart) else { continue };
        let holder = if other.namespace == spec.namespace {
            other.reference()
        } else {
            "a job of another namespace".to_owned()
        };
        let message = format!("{} cannot publish a port on {address}", spec.reference());
        let complaint = Complaint::new("address_in_use", message)
            .because(format!("this floating address follows {holder}"))
            .hint("publish an ingress port without the address, which answers there too, or add another floating address");
        return Err(ServiceError::conflict(complaint));
    }
    Ok(())
}

/// What this node's card says of them.
pub(super) fn states(status: &Status) -> Vec<FloatingState> {
    let all = status.floating.iter();
    all.map(|own| FloatingState {
        address: own.address,
        mac: own.mac,
        holds: own.holder == Some(own.mac),
    })
    .collect()
}

impl NetworkManager {
    pub(crate) async fn list_addresses(&self) -> Result<Listing<AddressView>, ServiceError> {
        let look = |core: &Core, now: Now| Listing {
            items: Addresses::of(core).views(),
            as_of: wall_now(),
            view: core.freshness(now.moment),
        };
        Ok(self.agent.store.look(look).await?)
    }

    pub(crate) async fn add_address(
        &self,
        principal: &Principal,
        ack: Ack,
        AddAddress { address }: AddAddress,
    ) -> Result<Accepted, ServiceError> {
        let check = move |core: &Core| {
            let all: Vec<_> = core.state().floating_addresses().collect();
            if all.contains(&address) {
                let complaint = Complaint::new(
                    "name_taken",
                    format!("{address} is a floating address already"),
                );
                return Err(ServiceError::conflict(
                    complaint.hint("`starling network address ls` shows its holder"),
                ));
            }
            if matches!(address.octets()[0], 0 | 127 | 224..) {
                return Err(unusable(address, "it is not a unicast address of a LAN", CHOOSE));
            }
            // A member that is off answers no probe.
            let has_it = |card: &&NodeCard| {
                card.addresses.iter().any(|own| host(own) == Some(address.into()))
            };
            if let Some(card) = core.state().nodes().map(|(_, card)| card).find(has_it) {
                return Err(in_use(address, &format!("node {}", card.name)));
            }
            if all.len() >= ADDRESSES_MAX {
                let why = format!("a cluster has at most {ADDRESSES_MAX}");
                return Err(unusable(
                    address,
                    &why,
                    "remove one; each serves all ports and routes",
                ));
            }
            Ok(Some(FloatingAddress { address }))
        };
        self.agent.store.look(move |core, _| check(core)).await??;
        check_answers(address, &self.probe_all(address).await?)?;
        let mut watch = self.agent.store.watch(Interest::Everything);
        let accepted =
            values::update(&self.agent, principal, FloatingAddress::object(address), ack, check)
                .await?;
        self.agent.audit(principal, "add_address", &address.to_string());
        let is_held = move |core: &Core, _| {
            Addresses::of(core)
                .views()
                .iter()
                .any(|view| view.address == address && !view.holders.is_empty())
        };
        let held = async {
            while !self.agent.store.look(is_held).await? {
                watch.next().await?;
            }
            Ok::<_, Gone>(())
        };
        let _late = timeout(HELD_WITHIN, held).await;
        Ok(Accepted { name: address.to_string(), ..accepted })
    }

    pub(crate) async fn remove_address(
        &self,
        principal: &Principal,
        address: &str,
        ack: Ack,
    ) -> Result<Accepted, ServiceError> {
        let missing = Complaint::new("not_found", format!("no floating address {address}"))
            .hint("`starling network address ls` lists them");
        let missing = move || ServiceError::new(ErrorKind::NotFound, missing.clone());
        let address: Ipv4Addr = address.parse().map_err(|_invalid| missing())?;
        let remove = move |core: &Core| {
            core.state()
                .floating_addresses()
                .find(|known| *known == address)
                .ok_or_else(&missing)?;
            let Some(user) = bound_to(core, address).next() else {
                return Ok(None::<FloatingAddress>);
            };
            let complaint = Complaint::new("in_use", format!("{address} cannot be removed"))
                .because(format!("{} publishes a port on it", user.reference()));
            Err(ServiceError::conflict(
                complaint.hint("stop that job, or publish the port without the address"),
            ))
        };
        let accepted =
            values::update(&self.agent, principal, FloatingAddress::object(address), ack, remove)
                .await?;
        self.agent.audit(principal, "remove_address", &address.to_string());
        Ok(Accepted { name: address.to_string(), ..accepted })
    }

    /// The machine that answers for an address on any member's LAN.
    pub(crate) async fn address_user(&self, address: Ipv4Addr) -> Result<Option<Mac>, Gone> {
        Ok(self.probe_all(address).await?.into_iter().find_map(|answer| match answer {
            AddressProbe::UsedBy(mac) => Some(Mac(mac)),
            _ => None,
        }))
    }

    /// The answers of the reachable members that could hold an address. Older agents give none.
    async fn probe_all(&self, address: Ipv4Addr) -> Result<Vec<AddressProbe>, Gone> {
        let members = |core: &Core, _| {
            let all = core.state().overlay_cards().map(|(node, _)| node);
            all.filter(|node| !core.is_lost(node)).collect::<Vec<_>>()
        };
        let ask = async |node: NodeId| {
            if node == self.agent.facts.node {
                return probe(Json(address)).await.0;
            }
            let (status, body) = peer::tell(&self.agent, node, PROBE_PATH, &address).await.ok()?;
            decode_reply::<Option<AddressProbe>>(status, &body).ok()?
        };
        let members = self.agent.store.look(members).await?.into_iter();
        let answers = join_all(members.map(|node| timeout(ANSWER_WITHIN, ask(node)))).await;
        Ok(answers.into_iter().flatten().flatten().collect())
    }
}

pub(super) async fn probe(Json(address): Json<Ipv4Addr>) -> Json<Option<AddressProbe>> {
    let probed = tokio::task::spawn_blocking(move || probe_address(address)).await.ok();
    Json(probed.and_then(|probed| {
        probed.inspect_err(|error| tracing::warn!(%error, %address, "cannot probe")).ok()
    }))
}

fn unusable(address: Ipv4Addr, why: &str, hint: &str) -> ServiceError {
    let complaint =
        Complaint::new("bad_address", format!("{address} cannot be a floating address"));
    ServiceError::invalid(complaint.because(why).hint(hint))
}

fn in_use(address: Ipv4Addr, by: &str) -> ServiceError {
    let complaint = Complaint::new("address_in_use", format!("{address} is in use"));
    ServiceError::conflict(complaint.because(format!("{by} has it")).hint(CHOOSE))
}

fn check_answers(address: Ipv4Addr, answers: &[AddressProbe]) -> Result<(), ServiceError> {
    for answer in answers {
        match answer {
            AddressProbe::UsedBy(mac) => {
                return Err(in_use(address, &format!("the machine {}", Mac(*mac))));
            }
            AddressProbe::Reserved => {
                return Err(unusable(address, "it is the network or broadcast address", CHOOSE));
            }
            AddressProbe::Free | AddressProbe::NotOnLan => {}
        }
    }
    if answers.contains(&AddressProbe::Free) {
        return Ok(());
    }
    let why =
        "no reachable node that is upgraded and runs as root has an Ethernet link to its subnet";
    Err(unusable(address, why, CHOOSE))
}
