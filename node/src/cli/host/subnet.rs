//! Gives a new cluster another address range if the site's routes cover the default one.
//!
//! Invariant: it never changes a range that is in use, or that is not the default.

use gossip_core::overlay::{Ipv4Net, OverlaySettings, Range};
use runtime::net::Subnet;
use runtime::net::overlay::site_networks;
use starling_api::network::OverlayView;
use starling_api::types::Status;

use crate::cli::cluster::network::set_subnet;
use crate::cli::errors::Failed;
use crate::cli::output::Output;
use crate::client::Client;

/// Private addresses that Docker takes late, shared address space, and the benchmarking range.
const ALTERNATIVES: [&str; 3] = ["172.24.0.0/14", "100.96.0.0/12", "198.18.0.0/15"];

/// `None` if the default range is usable, or no other is free.
fn alternative(site: &[Subnet]) -> Option<Range> {
    let overlapping = |range: Range| {
        let own = Subnet::around(range.base(), range.prefix());
        site.iter().filter(move |network| network.overlaps(own))
    };
    let default = OverlaySettings::default().subnet;
    overlapping(default)
        .filter_map(|network| Ipv4Net::new(network.base(), network.prefix()).ok())
        .find(|network| !default.can_exclude(network))?;
    let mut ranges = ALTERNATIVES.iter().filter_map(|text| text.parse().ok());
    ranges.find(|range| overlapping(*range).next().is_none())
}

pub(super) async fn avoid_site(client: &mut Client, out: Output) -> Result<(), Failed> {
    let Some(range) = alternative(&site_networks().unwrap_or_default()) else { return Ok(()) };
    let status: Status = client.get("/v1/status").await?.parse()?;
    // An agent of the first release has no cluster network.
    let Ok(overlay) = client.get("/v1/overlay").await else { return Ok(()) };
    let default = OverlaySettings::default().subnet;
    let is_unused = status.view.known <= 1 && status.jobs_live == 0 && status.removed.is_none();
    if is_unused && overlay.parse::<OverlayView>()?.subnet == default.to_string() {
        set_subnet(client, range).await?;
        out.note(&format!(
            "note: this host has routes into {default}, so the cluster uses {range}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_route_that_cannot_be_excluded_changes_the_range() {
        let chosen = |routes: &[([u8; 4], u8)]| {
            let site = routes.iter().map(|(base, prefix)| Subnet::around((*base).into(), *prefix));
            alternative(&site.collect::<Vec<_>>()).map(|range| range.to_string())
        };
        assert_eq!(chosen(&[([192, 168, 1, 0], 24), ([10, 70, 0, 0], 16)]), None);
        assert_eq!(chosen(&[([10, 0, 0, 0], 8)]).as_deref(), Some("172.24.0.0/14"));
        let both = [([10, 0, 0, 0], 8), ([172, 16, 0, 0], 12)];
        assert_eq!(chosen(&both).as_deref(), Some("100.96.0.0/12"));
    }
}
