//! Planned work on all hosts: the rolling reboot, and the stop of the whole cluster.
//!
//! ```text
//! waiting ─▶ draining ─▶ rebooting ─▶ recovering ─▶ done, and the next node's turn
//! ```
//!
//! Each node takes its own steps, so a reboot depends on no node that is off.

mod reboot;
mod reboot_steps;
mod reboot_view;
mod stop;

use axum::Router;
use axum::routing::post;

pub(crate) use self::reboot::{cancel_reboot, start_reboot};
pub(crate) use self::reboot_steps::run;
pub(crate) use self::reboot_view::{conditions, view};
pub(crate) use self::stop::{running_peers, stop_cluster};
use crate::agent::Agent;

pub(crate) fn routes() -> Router<Agent> {
    Router::new().route(reboot::PATH, post(reboot::called)).route(stop::PATH, post(stop::called))
}
