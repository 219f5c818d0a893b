//! Starts, checks and stops tasks through the runtime.

pub(crate) mod calls;
pub(crate) mod collector;
pub(crate) mod health;
pub(crate) mod inside;
pub(crate) mod machine;
pub(crate) mod naming;
pub(crate) mod provided;
pub(crate) mod remains;
pub mod request;
pub mod storage;
pub mod words;
