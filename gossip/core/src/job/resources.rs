//! Amounts of what a node has, in whole units: no floats in a ledger.
//!
//! CPU is counted in thousandths of a core, memory in bytes, GPUs one by one; which GPUs
//! they are only their node's ledger knows. An amount never wraps and never goes below zero.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Some CPU, memory and GPUs: a capacity, an ask, or what is free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Thousandths of a core.
    pub cpu_milli: u64,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// Whole GPUs.
    #[serde(default, skip_serializing_if = "is_none")]
    pub gpus: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde hands it over so")]
fn is_none(amount: &u64) -> bool {
    *amount == 0
}

/// What a task asks when its user said nothing (DESIGN section 9).
pub const DEFAULT_ASK: Resources = Resources::new(100, 64 << 20);

impl Resources {
    /// Thousandths of a core and bytes of memory, and no GPU.
    pub const fn new(cpu_milli: u64, memory_bytes: u64) -> Self {
        Self { cpu_milli, memory_bytes, gpus: 0 }
    }

    /// Whether `ask` fits in this.
    pub fn fits(&self, ask: &Resources) -> bool {
        self.checked_sub(ask).is_some()
    }

    /// The sum, or `None` where it cannot be counted.
    pub fn checked_add(&self, other: &Resources) -> Option<Resources> {
        self.with(other, u64::checked_add)
    }

    /// What is left after taking `other`, or `None` if it does not fit.
    pub fn checked_sub(&self, other: &Resources) -> Option<Resources> {
        self.with(other, u64::checked_sub)
    }

    /// The sum, as far as it can be counted.
    pub fn saturating_add(&self, other: &Resources) -> Resources {
        self.with(other, |a, b| Some(a.saturating_add(b))).unwrap_or_default()
    }

    /// What is left, at least nothing.
    pub fn saturating_sub(&self, other: &Resources) -> Resources {
        self.with(other, |a, b| Some(a.saturating_sub(b))).unwrap_or_default()
    }

    /// So many times this, as far as it can be counted.
    pub fn times(&self, count: u32) -> Resources {
        self.with(self, |a, _| Some(a.saturating_mul(count.into()))).unwrap_or_default()
    }

    /// How many times this holds `ask`, and nothing else; as many as can be counted where nothing is
    /// asked for.
    pub fn holds(&self, ask: &Resources) -> u64 {
        let each = [
            self.cpu_milli.checked_div(ask.cpu_milli),
            self.memory_bytes.checked_div(ask.memory_bytes),
            self.gpus.checked_div(ask.gpus),
        ];
        each.into_iter().flatten().min().unwrap_or(u64::MAX)
    }

    /// Each amount with the other's.
    fn with(&self, other: &Self, each: impl Fn(u64, u64) -> Option<u64>) -> Option<Self> {
        Some(Self {
            cpu_milli: each(self.cpu_milli, other.cpu_milli)?,
            memory_bytes: each(self.memory_bytes, other.memory_bytes)?,
            gpus: each(self.gpus, other.gpus)?,
        })
    }

    /// What `ask` lacks here, in words a user understands; `None` if it fits.
    pub fn lacking(&self, ask: &Resources) -> Option<String> {
        let mut lacks = Vec::new();
        if self.cpu_milli < ask.cpu_milli {
            lacks.push(format!("cpu {} < {}", show_cpu(self.cpu_milli), show_cpu(ask.cpu_milli)));
        }
        if self.memory_bytes < ask.memory_bytes {
            lacks.push(format!(
                "memory {} < {}",
                show_bytes(self.memory_bytes),
                show_bytes(ask.memory_bytes)
            ));
        }
        if self.gpus < ask.gpus {
            lacks.push(format!("gpus {} < {}", self.gpus, ask.gpus));
        }
        (!lacks.is_empty()).then(|| lacks.join(", "))
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cpu, {}", show_cpu(self.cpu_milli), show_bytes(self.memory_bytes))?;
        match self.gpus {
            0 => Ok(()),
            1 => f.write_str(", 1 gpu"),
            gpus => write!(f, ", {gpus} gpus"),
        }
    }
}

/// The text given is not an amount.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{given:?} is not an amount of {of}; write it like {like}")]
pub struct BadAmount {
    given: String,
    of: &'static str,
    like: &'static str,
}

/// Reads `1.5` (cores, as Docker) or `500m` (as Kubernetes) as thousandths of a core.
pub fn parse_cpu(text: &str) -> Result<u64, BadAmount> {
    let bad = || BadAmount { given: text.to_owned(), of: "CPU", like: "2, 0.5 or 500m" };
    if let Some(milli) = text.strip_suffix('m') {
        return milli.parse().map_err(|_not_a_number| bad());
    }
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let digits = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
    // As Docker: `.5` is half a core.
    let whole = if whole.is_empty() && digits(part) { "0" } else { whole };
    if !digits(whole) || part.len() > 3 || !(part.is_empty() || digits(part)) {
        return Err(bad());
    }
    let thousandths: u64 = format!("{part:0<3}").parse().map_err(|_not_a_number| bad())?;
    whole
        .parse::<u64>()
        .ok()
        .and_then(|cores| cores.checked_mul(1000)?.checked_add(thousandths))
        .ok_or_else(bad)
}

/// Reads `512m`, `64MiB`, `1Gi`, `2g`, `1048576` as bytes; all units are powers of 1024, as Docker's.
pub fn parse_bytes(text: &str) -> Result<u64, BadAmount> {
    let bad = || BadAmount { given: text.to_owned(), of: "memory", like: "512m, 64MiB or 1Gi" };
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return Err(bad()),
    };
    number.parse::<u64>().ok().and_then(|n| n.checked_mul(1 << shift)).ok_or_else(bad)
}

/// Cores, with as many digits as matter.
pub fn show_cpu(milli: u64) -> String {
    let text = format!("{}.{:03}", milli / 1000, milli % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Bytes in the largest unit of 1024 that keeps them above one.
pub fn show_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let unit = (0..UNITS.len() - 1).take_while(|&u| bytes >> (10 * (u + 1)) > 0).count();
    let whole = bytes >> (10 * unit);
    let tenth = if unit == 0 { 0 } else { (bytes >> (10 * (unit - 1)) & 1023) * 10 / 1024 };
    if tenth == 0 || whole >= 100 {
        format!("{whole}{}", UNITS[unit])
    } else {
        format!("{whole}.{tenth}{}", UNITS[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_as_docker_and_kubernetes_write_them() {
        for (text, milli) in [("2", 2000), ("0.5", 500), (".5", 500), ("1.25", 1250), ("500m", 500)]
        {
            assert_eq!(parse_cpu(text), Ok(milli), "{text}");
        }
        for text in ["", ".", "x", "-1", "1.2345", "1e3", "0.", "99999999999999999999"] {
            assert_eq!(parse_cpu(text).is_ok(), text == "0.", "{text}");
        }
        for (text, bytes) in [("512m", 512 << 20), ("64MiB", 64 << 20), ("1Gi", 1 << 30), ("7", 7)]
        {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
        for text in ["", "m", "-1", "1x", "99999999999g"] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn amounts_are_shown_short() {
        assert_eq!(show_cpu(1500), "1.5");
        assert_eq!(show_cpu(4000), "4");
        assert_eq!(show_bytes(64 << 20), "64MiB");
        assert_eq!(show_bytes((1 << 30) + (1 << 29)), "1.5GiB");
        assert_eq!(show_bytes(0), "0B");
    }

    #[test]
    fn a_lack_is_named() {
        let has = Resources::new(500, 1 << 30);
        let ask = Resources::new(1000, 1 << 20);
        assert_eq!(has.lacking(&ask).as_deref(), Some("cpu 0.5 < 1"));
        assert_eq!(has.lacking(&has), None);
        let gpu = Resources { gpus: 1, ..has };
        assert_eq!(has.lacking(&gpu).as_deref(), Some("gpus 0 < 1"));
        assert!(gpu.fits(&has) && !has.fits(&gpu));
        assert_eq!((has.holds(&Resources::new(100, 1 << 29)), has.holds(&gpu)), (2, 0));
    }

    #[test]
    fn who_has_no_gpus_is_written_and_read_as_before_there_were_any() {
        let older = r#"{"cpu_milli":500,"memory_bytes":7}"#;
        let read: Resources = serde_json::from_str(older).expect("read");
        assert_eq!(read, Resources::new(500, 7));
        assert_eq!(serde_json::to_string(&read).expect("written"), older);
        assert_eq!(read.to_string(), "0.5 cpu, 7B");
        assert_eq!(Resources { gpus: 2, ..read }.to_string(), "0.5 cpu, 7B, 2 gpus");
    }
}
