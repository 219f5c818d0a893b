//! `--gpus`, as Docker reads it: `2`, `all`, `"device=0,GPU-…"`, `count=1,driver=nvidia`,
//! `'all,"capabilities=compute,utility"'`.
//!
//! Docker wants quotation marks round a value with commas in it; here what has no name of its
//! own behind a list goes on with it, which can mean nothing else.

use gossip_core::gpus::{GpuSpec, Which};

/// Parts of NVIDIA's driver that a container may say it uses.
const DRIVER_PARTS: [&str; 8] =
    ["compat32", "compute", "display", "graphics", "ngx", "utility", "video", "all"];

/// Vendors of GPUs that a node knows of.
const VENDORS: [&str; 3] = ["nvidia", "amd", "intel"];

const LIKE: &str = "use a value such as 2, all, device=0,1 or device=GPU-…";

/// What was said of GPUs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GpuWords {
    /// How many, at least.
    pub count: u64,
    /// Which.
    pub spec: GpuSpec,
    /// Parts of the driver, for the variable that says so.
    pub capabilities: Option<String>,
}

/// One word of it: a name and what stands behind it, with its commas.
type Word<'a> = (&'a str, Vec<&'a str>);

/// Reads it.
pub fn read(text: &str) -> Result<GpuWords, String> {
    let (mut words, mut count) = (GpuWords::default(), None);
    let mut seen = Vec::new();
    for (name, values) in split(text)? {
        if seen.contains(&name) {
            return Err(format!("{name}= is given twice; {LIKE}"));
        }
        seen.push(name);
        match (name, values.as_slice()) {
            ("count", [value]) => count = Some(number(value)?),
            ("device", values) => {
                let vendor = values.first().and_then(|name| name.strip_suffix(".com/gpu=all"));
                let vendor = vendor.filter(|vendor| values.len() == 1 && VENDORS.contains(vendor));
                let all = values == ["all"] || vendor.is_some();
                let names = values.iter().map(|value| (*value).to_owned()).collect();
                words.spec.which = if all { Which::All } else { Which::Named(names) };
                words.spec.vendor = vendor.map(str::to_owned).or(words.spec.vendor.take());
            }
            ("driver", [""]) => {}
            ("driver", [value]) if VENDORS.contains(value) => {
                words.spec.vendor = Some((*value).to_owned());
            }
            ("driver", _) => return Err(format!("driver= must be one of {}", VENDORS.join(", "))),
            ("capabilities", values) => capabilities(values, &mut words)?,
            ("options", _) => {
                return Err("options= is not supported by any driver".to_owned());
            }
            (name, _) => return Err(format!("{name}= is not a GPU option; {LIKE}")),
        }
    }
    words.count = match (&words.spec.which, count) {
        (Which::Any, None) => 1,
        (Which::Any, Some(Count::Of(count))) => count,
        (Which::Any, Some(Count::All)) => {
            words.spec.which = Which::All;
            1
        }
        (_, Some(_)) => return Err(format!("cannot set both a count and device=; {LIKE}")),
        (Which::All, None) => 1,
        (Which::Named(names), None) => u64::try_from(names.len()).unwrap_or(u64::MAX),
    };
    if words.count == 0 {
        return Err("0 requests no GPUs; omit the flag".to_owned());
    }
    Ok(words)
}

enum Count {
    All,
    Of(u64),
}

fn number(text: &str) -> Result<Count, String> {
    match text {
        // Docker's -1.
        "all" | "-1" => Ok(Count::All),
        _ => text
            .parse()
            .map(Count::Of)
            .map_err(|_no_number| format!("{text:?} is not a number; {LIKE}")),
    }
}

/// The fields, quoted or not. One without a name is a number, or goes on with a list.
fn split(text: &str) -> Result<Vec<Word<'_>>, String> {
    let mut words: Vec<Word<'_>> = Vec::new();
    let mut rest = text;
    loop {
        let (field, quoted, after) = match rest.strip_prefix('"') {
            Some(inner) => {
                let (field, after) =
                    inner.split_once('"').ok_or_else(|| format!("a \" is not closed; {LIKE}"))?;
                (field, true, after)
            }
            None => {
                let end = rest.find(',').unwrap_or(rest.len());
                (&rest[..end], false, &rest[end..])
            }
        };
        match (field.split_once('='), words.last_mut()) {
            (Some((name, values)), _) => words.push((name, values.split(',').collect())),
            (None, Some(("device" | "capabilities", values))) if !quoted => values.push(field),
            (None, _) => words.push(("count", vec![field])),
        }
        match after.strip_prefix(',') {
            Some(more) => rest = more,
            None if after.is_empty() => return Ok(words),
            None => return Err(format!("expected a comma after the closing \"; {LIKE}")),
        }
    }
}

/// What Docker chooses a driver by, and tells it.
fn capabilities(values: &[&str], words: &mut GpuWords) -> Result<(), String> {
    let mut parts = Vec::new();
    for value in values {
        match *value {
            "gpu" => {}
            vendor if VENDORS.contains(&vendor) => words.spec.vendor = Some(vendor.to_owned()),
            part if DRIVER_PARTS.contains(&part) => parts.push(part),
            other => {
                return Err(format!(
                    "capabilities= does not support {other:?}; use gpu, {} and {}",
                    VENDORS.join(", "),
                    DRIVER_PARTS.join(", ")
                ));
            }
        }
    }
    if !parts.is_empty() {
        words.capabilities = Some(parts.join(","));
    }
    Ok(())
}

/// Whether a device is named as in `nvidia.com/gpu=all`, and not by its path.
pub fn is_cdi_name(device: &str) -> bool {
    !device.starts_with('/') && device.contains('=')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(names: &[&str]) -> Which {
        Which::Named(names.iter().map(|name| (*name).to_owned()).collect())
    }

    #[test]
    fn gpus_are_asked_for_as_in_docker() {
        for (text, count, which, vendor, capabilities) in [
            ("2", 2, Which::Any, None, None),
            ("count=2", 2, Which::Any, None, None),
            ("all", 1, Which::All, None, None),
            ("-1", 1, Which::All, None, None),
            ("device=all", 1, Which::All, None, None),
            ("device=0", 1, named(&["0"]), None, None),
            ("device=0,2", 2, named(&["0", "2"]), None, None),
            ("\"device=0,2\"", 2, named(&["0", "2"]), None, None),
            ("\"device=GPU-3a23c669\"", 1, named(&["GPU-3a23c669"]), None, None),
            ("device=nvidia.com/gpu=0", 1, named(&["nvidia.com/gpu=0"]), None, None),
            ("device=nvidia.com/gpu=all", 1, Which::All, Some("nvidia"), None),
            ("driver=nvidia", 1, Which::Any, Some("nvidia"), None),
            ("all,capabilities=utility", 1, Which::All, None, Some("utility")),
            ("1,\"capabilities=compute,utility\"", 1, Which::Any, None, Some("compute,utility")),
            ("capabilities=gpu,nvidia,video,count=3", 3, Which::Any, Some("nvidia"), Some("video")),
        ] {
            let vendor = vendor.map(str::to_owned);
            let capabilities = capabilities.map(str::to_owned);
            let wanted = GpuWords { count, spec: GpuSpec { which, vendor }, capabilities };
            assert_eq!(read(text), Ok(wanted), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_is_refused_with_what_can() {
        for text in [
            "",
            "0",
            "x",
            "1.5",
            "-2",
            "count=x",
            "2,device=0",
            "device=0,count=1",
            "color=red",
            "1,2",
            "\"device=0",
            "\"device=0\"x",
            "driver=voodoo",
            "capabilities=fly",
            "options=a=b",
            "device=0,device=1",
        ] {
            let why = read(text).expect_err(text);
            assert!(!why.is_empty() && why.len() < 200, "{text}: {why}");
        }
    }
}
