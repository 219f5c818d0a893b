//! The messages of the Mesos v1 scheduler and executor APIs, for both JSON and protobuf.
//!
//! Names and numbers are those of Apache Mesos 1.11. Some fields that Mesos requires are optional
//! here, because JSON clients omit them. Unknown fields are skipped.

mod codec;
mod container;
pub mod executor;
pub mod pieces;
mod resource;
pub mod scheduler;
mod status;
mod task;
#[cfg(test)]
mod tests;
mod wire;

pub use self::codec::{Message, Unsupported};
pub use self::container::*;
pub use self::resource::*;
pub use self::status::*;
pub use self::task::*;
pub use self::wire::{Encoding, count_values};

codec::messages! {
    Id {
        1 value: required string,
    }
}

impl Id {
    pub fn of(value: impl ToString) -> Self {
        Self { value: value.to_string() }
    }
}
