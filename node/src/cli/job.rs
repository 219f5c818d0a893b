//! Commands that submit, change and list jobs.

mod advice;
pub(crate) mod conflicts;
pub(crate) mod deploy;
pub(crate) mod dispatch;
mod id_file;
pub(crate) mod inspect;
pub(crate) mod ps;
pub(crate) mod readiness;
pub(crate) mod run;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod update;
pub(crate) mod upload;
pub(crate) mod wait;
pub(crate) mod waiting;
pub(crate) mod why;
