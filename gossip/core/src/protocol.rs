//! Messages between peers and their framing.

pub mod advert;
pub mod bulletin;
pub mod condition;
pub mod indices;
pub mod lease;
pub mod market;
pub mod wire;
pub mod witnesses;
