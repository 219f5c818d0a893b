//! Translates between jobs and the runtime: names, requests, storage and error messages.

pub(crate) mod naming;
pub mod request;
pub mod storage;
pub mod words;
