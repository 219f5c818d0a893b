//! `testnet clock HOST`: a host's clock jumps, or runs wrong.

use std::path::Path;

use serde_json::json;
use testnet::complaint::Complaint;

use super::{Report, host, open};
use crate::cli::ClockArgs;

pub(crate) fn run(dir: &Path, args: &ClockArgs) -> Result<Report, Complaint> {
    let fabric = open(dir)?;
    let host = host(&fabric, &args.host)?;
    let (name, ClockArgs { skew, drift, .. }) = (&host.name, args);
    let refused = |why: &dyn ToString| {
        let what = format!("the clock of {name} cannot be set");
        Complaint::new(what, why.to_string(), "start with `testnet up 3 --clocks`")
    };
    let clock = host.clock.as_ref().ok_or_else(|| refused(&"it is this machine's"))?;
    clock.skew(*skew).and_then(|()| clock.drift(*drift)).map_err(|error| refused(&error))?;
    let text = format!("the clock of {name} is off by {skew} s, and gains {drift} millionths");
    Ok(Report::new(text, json!({ "host": name, "skew_s": skew, "drift_ppm": drift })))
}
