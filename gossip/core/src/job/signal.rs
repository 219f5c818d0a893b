//! Signals by name, as users write them and as Linux numbers them.

use std::ops::RangeInclusive;

/// What asks a task to end where its job does not say.
pub(crate) const SIGTERM: i32 = 15;

/// The classic signals by name, as every Linux but Alpha, MIPS and SPARC numbers them.
const SIGNALS: [(&str, i32); 31] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ILL", 4),
    ("TRAP", 5),
    ("ABRT", 6),
    ("BUS", 7),
    ("FPE", 8),
    ("KILL", 9),
    ("USR1", 10),
    ("SEGV", 11),
    ("USR2", 12),
    ("PIPE", 13),
    ("ALRM", 14),
    ("TERM", 15),
    ("STKFLT", 16),
    ("CHLD", 17),
    ("CONT", 18),
    ("STOP", 19),
    ("TSTP", 20),
    ("TTIN", 21),
    ("TTOU", 22),
    ("URG", 23),
    ("XCPU", 24),
    ("XFSZ", 25),
    ("VTALRM", 26),
    ("PROF", 27),
    ("WINCH", 28),
    ("IO", 29),
    ("PWR", 30),
    ("SYS", 31),
];

/// Those of real time, without the two that libraries keep to themselves.
const REAL_TIME: RangeInclusive<i32> = 34..=64;

/// A signal by name, with or without `SIG`, or by number.
pub fn signal_number(text: &str) -> Option<i32> {
    if let Ok(number) = text.parse() {
        let is_classic = SIGNALS.iter().any(|(_, known)| *known == number);
        return (is_classic || REAL_TIME.contains(&number)).then_some(number);
    }
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let classic = SIGNALS.iter().find(|(known, _)| *known == name).map(|(_, number)| *number);
    classic.or_else(|| real_time(name))
}

/// `RTMIN`, `RTMIN+3`, `RTMAX-2`.
fn real_time(name: &str) -> Option<i32> {
    let steps = |text: &str, sign| match text.strip_prefix(sign) {
        Some(digits) => digits.parse::<u8>().ok().map(i32::from),
        None => text.is_empty().then_some(0),
    };
    let number = match name.strip_prefix("RTMIN") {
        Some(up) => REAL_TIME.start() + steps(up, '+')?,
        None => REAL_TIME.end() - steps(name.strip_prefix("RTMAX")?, '-')?,
    };
    REAL_TIME.contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_read_as_docker_reads_them() {
        for (text, number) in [
            ("TERM", Some(15)),
            ("sigint", Some(2)),
            ("9", Some(9)),
            ("37", Some(37)),
            ("SIGRTMIN+3", Some(37)),
            ("RTMIN", Some(34)),
            ("SIGRTMAX", Some(64)),
            ("RTMAX-14", Some(50)),
            ("0", None),
            ("32", None),
            ("65", None),
            ("RTMIN+31", None),
            ("RTMIN-1", None),
            ("RTMAX-300", None),
            ("RT", None),
            ("", None),
        ] {
            assert_eq!(signal_number(text), number, "{text}");
        }
    }
}
