//! `testnet disk HOST WHAT`: a host's disk fills up, stalls or fails.

use std::io;
use std::path::Path;

use serde_json::json;
use testnet::complaint::Complaint;
use testnet::fabric::Host;

use super::{Report, host, open};
use crate::cli::{DiskArgs, DiskFault};

pub(crate) fn run(dir: &Path, args: &DiskArgs) -> Result<Report, Complaint> {
    let fabric = open(dir)?;
    let host = host(&fabric, &args.host)?;
    let disk = host.disk.as_ref().ok_or_else(|| {
        let what = format!("{} has no disk of its own", host.name);
        Complaint::new(what, "its data are on this machine's", "start with `testnet up 3 --disks`")
    })?;
    let (done, is) = match args.what {
        DiskFault::Full => (disk.fill(), "full"),
        DiskFault::Stall => (disk.stall(), "stalled"),
        DiskFault::Fail => (disk.fail(), "failing"),
        DiskFault::Mend => (disk.mend(), "mended"),
    };
    done.map_err(|error| complaint(host, &error))?;
    let text = format!("the disk of {} is {is}", host.name);
    Ok(Report::new(text, json!({ "host": host.name, "disk": is })))
}

pub(super) fn complaint(host: &Host, error: &io::Error) -> Complaint {
    let hint = format!("one that failed is back after `testnet kill {}`", host.name);
    Complaint::caused(format!("the disk of {} does not do that", host.name), error, hint)
}
