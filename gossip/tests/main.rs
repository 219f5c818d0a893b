//! All integration tests of this package, in one binary so that they are linked once.

mod admission;
mod cluster;
mod crash;
mod forgetting;
mod load;
mod removal;
mod rogue;
mod support;
