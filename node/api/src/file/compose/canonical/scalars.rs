//! The scalar types of Compose. Each also accepts text, because interpolation produces text.

use std::time::Duration;

use serde_json::{Value, json};

pub(in crate::file::compose) fn text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Number(number) => Ok(number
            .as_f64()
            .filter(|_| number.is_f64())
            .map_or(number.to_string(), |it| it.to_string())),
        Value::Bool(flag) => Ok(flag.to_string()),
        _ => Err("expected text or a number".to_owned()),
    }
}

pub(super) fn boolean(value: &Value) -> Result<Value, String> {
    match text(value)?.to_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Ok(true.into()),
        "false" | "no" | "n" | "off" => Ok(false.into()),
        _ => Err(format!("{value} is neither true nor false")),
    }
}

pub(super) fn integer(value: &Value) -> Result<Value, String> {
    text(value)?
        .parse::<i64>()
        .map(Value::from)
        .map_err(|_other| format!("{value} is not an integer"))
}

pub(super) fn float(value: &Value) -> Result<Value, String> {
    let number = text(value)?.parse::<f64>().ok().filter(|it| it.is_finite());
    integer(value)
        .ok()
        .or(number.map(Value::from))
        .ok_or_else(|| format!("{value} is not a number"))
}

/// Units are powers of 1,024. The result is text, as in Docker Compose's output.
pub(super) fn bytes(value: &Value) -> Result<Value, String> {
    let given = text(value)?.to_lowercase();
    let (number, unit) =
        given.split_at(given.find(|it: char| it.is_alphabetic()).unwrap_or(given.len()));
    let power = ["", "k", "m", "g", "t", "p"]
        .iter()
        .position(|it| *it == unit.trim_end_matches('b').trim_end_matches('i'));
    let bytes = number
        .trim()
        .parse::<f64>()
        .ok()
        .zip(power)
        .map(|(number, power)| number * (1_u64 << (10 * power)) as f64);
    bytes
        .map(|it| json!((it as i64).to_string()))
        .ok_or_else(|| format!("{value} is not a size such as 512m"))
}

fn parse_duration(mut text: &str) -> Option<Duration> {
    let mut total = Duration::ZERO;
    while text != "0" {
        let (number, rest) = text.split_at(text.find(|it: char| it.is_alphabetic())?);
        let (unit, rest) =
            rest.split_at(rest.find(|it: char| !it.is_alphabetic()).unwrap_or(rest.len()));
        let units = [
            ("ns", 1e-9),
            ("us", 1e-6),
            ("µs", 1e-6),
            ("ms", 1e-3),
            ("s", 1.0),
            ("m", 60.0),
            ("h", 3600.0),
            ("d", 86400.0),
            ("w", 604_800.0),
        ];
        let seconds = number.parse::<f64>().ok()? * units.iter().find(|it| it.0 == unit)?.1;
        total = total.checked_add(Duration::try_from_secs_f64(seconds).ok()?)?;
        text = if rest.is_empty() { "0" } else { rest };
    }
    Some(total)
}

/// Of a value that [`duration`] has accepted.
pub(in crate::file::compose) fn milliseconds(value: &Value) -> Option<u64> {
    parse_duration(value.as_str()?)?.as_millis().try_into().ok()
}

/// Written as Go writes it: `1m30s`, `2m0s`, `500ms`.
pub(super) fn duration(value: &Value) -> Result<Value, String> {
    let total = parse_duration(&text(value)?)
        .ok_or_else(|| format!("{value} is not a duration such as 1m30s"))?;
    let (hours, minutes) = (total.as_secs() / 3600, total.as_secs() / 60 % 60);
    let seconds = (total.as_millis() % 60_000) as f64 / 1000.0;
    Ok(json!(match (hours, minutes) {
        (0, 0) if !total.is_zero() && total.as_secs() == 0 =>
            format!("{}ms", total.as_micros() as f64 / 1000.0),
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }))
}
