//! The images that this node has, and what one that it lacks costs a bid.
//!
//! A node that must fetch an image starts its task later by as long as that takes: the bytes
//! it lacks over the link it measured. The price is bounded below that of a second copy on
//! one node: copies spread over the cluster even where only one node has their image, for
//! the others fetch it from there.
//!
//! Pressure is priced here too: it is what a ledger does not see, as programs that are no tasks.

use std::collections::BTreeSet;

use gossip_core::advert::{Details, Disk};
use gossip_core::container::{ImageSpec, architecture_of};
use gossip_core::id::ContentHash;
use gossip_core::spec::GroupSpec;

/// What each second of fetching adds to a price: ten weigh as much as a node that is full.
const SECOND_PRICE: u64 = 100;

/// The most that fetching adds: less than another copy of the same group on the node does.
pub(crate) const FETCH_PRICE_MAX: u64 = 1400;

/// What a link carries where none was measured yet, in bytes a second: 100 Mbit/s.
const LINK_UNMEASURED: u64 = 12_500_000;

/// Taken for an image whose size its job does not say.
const BYTES_UNKNOWN: u64 = 100_000_000;

/// Up to this pressure, in percent, a machine is merely in use.
pub const PRESSURE_USUAL: u8 = 20;

/// What each percent beyond that adds: all of them weigh as a node does that is two fifths full.
const PERCENT_PRICE: u64 = 5;

/// What each copy costs more on a node with that [`Details::pressure`].
pub fn pressure_price(pressure: Option<u8>) -> u64 {
    pressure.map_or(0, |it| u64::from(it.min(100).saturating_sub(PRESSURE_USUAL)) * PERCENT_PRICE)
}

/// What a node has of images and volumes, and how its machine is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stock {
    /// Ids of the images that are here, whole.
    pub held: BTreeSet<ContentHash>,
    /// Digests of their layers.
    pub layers: BTreeSet<ContentHash>,
    /// The architectures for which the kernel has an emulator.
    pub emulated: BTreeSet<&'static str>,
    /// What fetching brought lately, in bytes a second; `None` before the first.
    pub link: Option<u64>,
    /// Where they are kept; `None` where it does not say how large it is.
    pub disk: Option<Disk>,
    /// The names of the volumes in which something lies.
    pub volumes: BTreeSet<String>,
    /// See [`Details::pressure`].
    pub pressure: Option<u8>,
}

fn architecture(details: &Details) -> Option<&'static str> {
    architecture_of(details.platform.as_deref()?)
}

fn whole(image: &ImageSpec) -> u64 {
    image.bytes.unwrap_or(BYTES_UNKNOWN)
}

fn fetching(bytes: impl Iterator<Item = u64>, link: Option<u64>) -> u64 {
    let bytes = bytes.fold(0, u64::saturating_add);
    let link = link.unwrap_or(LINK_UNMEASURED).max(1);
    (bytes.saturating_mul(SECOND_PRICE) / link).min(FETCH_PRICE_MAX)
}

impl Stock {
    /// What the first copy of a group costs here for the images that it lacks.
    pub fn price(&self, group: &GroupSpec) -> u64 {
        let lacking = |image: &ImageSpec| {
            let here = image.layers.iter().filter(|(layer, _)| self.layers.contains(layer));
            here.fold(whole(image), |left, (_, bytes)| left.saturating_sub(*bytes))
        };
        fetching(self.missing(group).map(lacking), self.link)
    }

    /// The same for a node that says this of itself. Adverts name no layers: with some, it asks less.
    pub fn price_by(details: &Details, group: &GroupSpec) -> u64 {
        let images = group.tasks.iter().filter_map(|task| task.run.image());
        let missing = images.filter(|image| !Self::may_have(details, image));
        fetching(missing.map(whole), details.bandwidth)
    }

    /// Whether the node with this advert may have the image for its architecture.
    pub(crate) fn may_have(details: &Details, image: &ImageSpec) -> bool {
        let id = image.id_for(architecture(details).unwrap_or_default());
        id.is_some_and(|id| details.images.may_have(&id))
    }

    /// Whether anything must be fetched before a copy of a group starts here.
    pub fn lacks(&self, group: &GroupSpec) -> bool {
        self.missing(group).next().is_some()
    }

    fn missing<'a>(&'a self, group: &'a GroupSpec) -> impl Iterator<Item = &'a ImageSpec> {
        let images = group.tasks.iter().filter_map(|task| task.run.image());
        images.filter(|image| image.local_id().is_none_or(|id| !self.held.contains(&id)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use gossip_core::container::{ContainerSpec, RootSpec};
    use gossip_core::spec::Program;

    #[test]
    fn fetching_costs_by_the_time_it_takes_and_less_than_a_second_copy() {
        let (id, base) = (ContentHash::of(b"config"), ContentHash::of(b"base"));
        let group = |bytes| {
            let named = ImageSpec::named("app".to_owned());
            let image =
                ImageSpec { id: Some(id), bytes, layers: [(base, 100_000_000)].into(), ..named };
            let root = RootSpec::Image(image);
            let mut spec = crate::core::tests::spec(100);
            let container = ContainerSpec::new(root, Vec::new());
            spec.groups[0].tasks[0].run = Program::Container(Box::new(container));
            spec.groups.remove(0)
        };
        let mut stock = Stock::default();
        assert_eq!(stock.price(&group(Some(125_000_000))), 1000, "ten seconds");
        assert_eq!(stock.price(&group(Some(u64::MAX))), FETCH_PRICE_MAX);
        assert!(stock.price(&group(None)) > 0);
        stock.link = Some(125_000_000);
        assert_eq!(stock.price(&group(Some(125_000_000))), 100, "a faster link");
        stock.layers.insert(base);
        assert_eq!(stock.price(&group(Some(125_000_000))), 20, "another image has its base");
        stock.held.insert(id);
        assert_eq!(stock.price(&group(Some(125_000_000))), 0, "it is here");
        assert_eq!(stock.price(&crate::core::tests::spec(100).groups[0]), 0, "no image");
    }
}
