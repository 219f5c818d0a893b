//! Finds the member that a user names.

use starling_api::types::Complaint;
use starling_core::Core;
use starling_core::view::NodeView;

use crate::error::{ErrorKind, ServiceError};

/// The fewest digits of an id that are taken for one.
pub(crate) const ID_DIGITS_MIN: usize = 4;

/// The node that a user means, members before those that are none any more.
pub(crate) fn find(
    core: &Core,
    now: gossip_core::moment::Moment,
    text: &str,
) -> Result<NodeView, ServiceError> {
    for mut views in [core.node_views(now), core.former_node_views(now)] {
        if let Some(at) = views.iter().position(|view| view.id.to_string() == text) {
            return Ok(views.swap_remove(at));
        }
        let is_id = text.len() >= ID_DIGITS_MIN;
        let named = |view: &NodeView| view.name == text;
        let has_name = views.iter().any(named);
        views.retain(|view| {
            if has_name { named(view) } else { is_id && view.id.to_string().starts_with(text) }
        });
        match views.as_slice() {
            [] => {}
            [_one] => return Ok(views.swap_remove(0)),
            several => {
                let ids = several.iter().map(|view| view.id.short()).collect::<Vec<_>>();
                let complaint =
                    Complaint::new("ambiguous", format!("{text:?} matches several nodes"))
                        .because(ids.join(", "))
                        .hint("specify the node by id");
                return Err(ServiceError::new(ErrorKind::Conflict, complaint));
            }
        }
    }
    let complaint = Complaint::new("no_such_node", format!("there is no node {text:?}"))
        .hint("`starling node ls` lists all nodes");
    Err(ServiceError::new(ErrorKind::NotFound, complaint))
}
