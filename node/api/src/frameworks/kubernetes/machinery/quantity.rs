//! Quantities such as `250m`, `1.5Gi` and `1e6`, and their canonical spelling.

const NANOS_PER_UNIT: u128 = 1_000_000_000;
const NANOS_PER_MILLI: u128 = 1_000_000;
/// Powers of 1,000, from 10^-9.
const DECIMAL: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
/// Powers of 1,024.
const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Notation {
    Decimal,
    Binary,
    Exponent,
}

struct Quantity {
    is_negative: bool,
    nanos: u128,
    notation: Notation,
}

/// `None` if the text is not a quantity, or is negative.
pub fn parse(text: &str) -> Option<f64> {
    let Quantity { is_negative, nanos, .. } = Quantity::parse(text)?;
    let (whole, fraction) = (nanos / NANOS_PER_UNIT, nanos % NANOS_PER_UNIT);
    (!is_negative).then_some(whole as f64 + fraction as f64 / 1e9)
}

/// A whole number with the largest suffix of the same notation that loses no precision.
pub(super) fn canonical(text: &str) -> Option<String> {
    Some(Quantity::parse(text)?.spelling())
}

pub(super) fn rounded_up_to_milli(text: &str) -> Option<String> {
    let mut quantity = Quantity::parse(text)?;
    quantity.nanos = quantity.nanos.checked_next_multiple_of(NANOS_PER_MILLI)?;
    Some(quantity.spelling())
}

impl Quantity {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let length = unsigned.bytes().take_while(|byte| matches!(byte, b'0'..=b'9' | b'.')).count();
        let (number, suffix) = unsigned.split_at(length);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let mut digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let position = |all: &[&str]| all.iter().position(|known| *known == suffix);
        let (notation, exponent) = if let Some(power) = position(&DECIMAL) {
            (Notation::Decimal, 3 * power as i32 - 9)
        } else if let Some(power) = position(&BINARY) {
            digits = digits.checked_mul(1_u128 << (10 * power))?;
            (Notation::Binary, 0)
        } else {
            (Notation::Exponent, i32::from(suffix.strip_prefix(['e', 'E'])?.parse::<i16>().ok()?))
        };
        let shift: i32 = exponent + 9 - i32::from(u8::try_from(fraction.len()).ok()?);
        let factor = 10_u128.checked_pow(shift.unsigned_abs())?;
        let nanos = if shift < 0 { digits.div_ceil(factor) } else { digits.checked_mul(factor)? };
        // Kubernetes caps quantities at the largest 64-bit integer.
        let nanos = nanos.min(i64::MAX as u128 * NANOS_PER_UNIT);
        Some(Self { is_negative: text.starts_with('-') && nanos > 0, nanos, notation })
    }

    fn spelling(&self) -> String {
        if self.nanos == 0 {
            return "0".to_owned();
        }
        let sign = if self.is_negative { "-" } else { "" };
        if self.notation == Notation::Binary && self.nanos.is_multiple_of(1024 * NANOS_PER_UNIT) {
            let (number, power) = factor_out(self.nanos / NANOS_PER_UNIT, 1024);
            return format!("{sign}{number}{}", BINARY[power]);
        }
        let (number, power) = factor_out(self.nanos, 1000);
        match (self.notation, 3 * power as i32 - 9) {
            (Notation::Exponent, exponent) if exponent != 0 => format!("{sign}{number}e{exponent}"),
            _ => format!("{sign}{number}{}", DECIMAL[power]),
        }
    }
}

/// Divides a positive number by `base` as often as possible. Returns the rest and the count.
fn factor_out(mut number: u128, base: u128) -> (u128, usize) {
    let mut power = 0;
    while number.is_multiple_of(base) {
        number /= base;
        power += 1;
    }
    (number, power)
}
