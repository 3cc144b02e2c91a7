//! `resource.Quantity`: exact decimal numbers with a suffix.
//!
//! Grammar of apimachinery's `pkg/api/resource`:
//!
//! ```text
//! quantity = [ "+" | "-" ] number [ binary | decimal | exponent ]
//! number   = digits [ "." [ digits ] ] | "." digits
//! binary   = "Ki" | "Mi" | "Gi" | "Ti" | "Pi" | "Ei"
//! decimal  = "n" | "u" | "m" | "k" | "M" | "G" | "T" | "P" | "E"
//! exponent = ( "e" | "E" ) [ "+" | "-" ] digits
//! ```
//!
//! The canonical form has no fraction and the largest suffix of the same kind: `1.5` is `1500m`, `0.5e0` is `500e-3`.

use std::cmp::Ordering;
use std::fmt;

use crate::json::Value;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as QuantityText;

/// Kind of a quantity's suffix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// `Ki`, `Mi`, ...
    Binary,
    /// `m`, `k`, `M`, ...
    #[default]
    Decimal,
    /// `1e3`
    Exponent,
}

/// An exact quantity in units of 10^-9. More precise values are rounded up, as in Kubernetes. The default is 0.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quantity {
    nanos: i128,
    format: Format,
}

/// Parse error of a quantity, in Kubernetes' words.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
pub enum InvalidQuantity {
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Syntax,
    /// The text has the right characters, but the suffix does not exist: `1K`.
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

const NANO: i128 = 1_000_000_000;
/// Maximum of quantities with a binary suffix: Kubernetes caps them at 2^63-1 units.
const MAX_BINARY: i128 = i64::MAX as i128 * NANO;
/// Maximum of all other quantities, 10^29 units. Kubernetes has no limit.
const MAX_DECIMAL: i128 = 10i128.pow(38);
const BINARY: [(&str, u32); 6] = [("Ki", 10), ("Mi", 20), ("Gi", 30), ("Ti", 40), ("Pi", 50), ("Ei", 60)];
const DECIMAL: [(&str, i32); 10] =
    [("n", -9), ("u", -6), ("m", -3), ("", 0), ("k", 3), ("M", 6), ("G", 9), ("T", 12), ("P", 15), ("E", 18)];

/// Value of a suffix: a power of 2 or of 10.
enum Scale {
    Binary(u32),
    Decimal(i32),
}

impl Quantity {
    /// Parses the text form.
    pub fn parse(text: &str) -> Result<Quantity, InvalidQuantity> {
        let (is_negative, unsigned) = match text.strip_prefix('-') {
            Some(rest) => (true, rest),
            None => (false, text.strip_prefix('+').unwrap_or(text)),
        };
        let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len());
        let (number, suffix) = unsigned.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(InvalidQuantity::Syntax);
        }
        let (scale, format) = parse_suffix(suffix)?;
        let nanos = match scale {
            Scale::Binary(bits) => multiply(whole, fraction, NANO << bits).min(MAX_BINARY),
            Scale::Decimal(power) => shift(whole, fraction, i64::from(power) + 9).min(MAX_DECIMAL),
        };
        // Less than one unit has no binary form.
        let format = if format == Format::Binary && nanos < NANO { Format::Decimal } else { format };
        Ok(Quantity { nanos: if is_negative { -nanos } else { nanos }, format })
    }

    /// Parses the JSON form: a string or a number. Whitespace around the text is ignored.
    pub fn from_json(value: &Value) -> Result<Quantity, InvalidQuantity> {
        match value {
            Value::String(text) => Self::parse(text.trim()),
            Value::Number(number) => Self::parse(&number.to_string()),
            _ => Err(InvalidQuantity::Syntax),
        }
    }

    /// Returns a quantity of whole units.
    pub fn from_units(units: i64, format: Format) -> Quantity {
        Quantity { nanos: i128::from(units) * NANO, format }
    }

    /// Returns a quantity of thousandths.
    pub fn from_milli(milli: i64) -> Quantity {
        Quantity { nanos: i128::from(milli) * (NANO / 1000), format: Format::Decimal }
    }

    /// Returns whole units, rounded away from zero.
    pub fn value(&self) -> i64 {
        divide(self.nanos, NANO)
    }

    /// Returns thousandths, rounded away from zero.
    pub fn milli_value(&self) -> i64 {
        divide(self.nanos, NANO / 1000)
    }

    /// Returns whether this is a whole number of units.
    pub fn is_whole(&self) -> bool {
        self.nanos % NANO == 0
    }

    /// Returns whether this is a whole number of thousandths.
    pub fn is_whole_milli(&self) -> bool {
        self.nanos % (NANO / 1000) == 0
    }

    /// Returns the number of units, if it is an integer in the range of `i64`.
    pub fn to_integer(&self) -> Option<i64> {
        i64::try_from(self.nanos / NANO).ok().filter(|_| self.is_whole())
    }

    /// Returns the approximate number of units.
    pub fn to_f64(&self) -> f64 {
        self.nanos as f64 / NANO as f64
    }

    pub fn is_zero(&self) -> bool {
        self.nanos == 0
    }

    pub fn is_negative(&self) -> bool {
        self.nanos < 0
    }

    /// Returns the sum, in the format of `self` (of `other` if `self` is zero).
    pub fn plus(&self, other: &Quantity) -> Quantity {
        let format = if self.is_zero() { other.format } else { self.format };
        Quantity { nanos: self.nanos.saturating_add(other.nanos), format }
    }

    /// Returns the difference, in the format of `self` (of `other` if `self` is zero).
    pub fn minus(&self, other: &Quantity) -> Quantity {
        self.plus(&Quantity { nanos: -other.nanos, format: other.format })
    }
}

/// Converts a number of whole units, such as objects.
impl From<i64> for Quantity {
    fn from(units: i64) -> Quantity {
        Quantity::from_units(units, Format::Decimal)
    }
}

/// Converts the text form of a typed object. The API server accepts only valid quantities; any other text counts as 0.
impl From<&QuantityText> for Quantity {
    fn from(text: &QuantityText) -> Quantity {
        Quantity::parse(&text.0).unwrap_or_default()
    }
}

impl From<&Quantity> for QuantityText {
    fn from(quantity: &Quantity) -> QuantityText {
        QuantityText(quantity.to_string())
    }
}

/// Returns the quotient, rounded away from zero.
fn divide(nanos: i128, unit: i128) -> i64 {
    let value = nanos / unit + (nanos % unit).signum();
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

fn parse_suffix(suffix: &str) -> Result<(Scale, Format), InvalidQuantity> {
    if let Some((_, bits)) = BINARY.iter().find(|(known, _)| *known == suffix) {
        return Ok((Scale::Binary(*bits), Format::Binary));
    }
    if let Some((_, power)) = DECIMAL.iter().find(|(known, _)| *known == suffix) {
        return Ok((Scale::Decimal(*power), Format::Decimal));
    }
    if let Some(power) = suffix.strip_prefix(['e', 'E']).and_then(|exponent| exponent.parse().ok()) {
        return Ok((Scale::Decimal(power), Format::Exponent));
    }
    let exponent = suffix.trim_start_matches(|c| "eEinumkKMGTP".contains(c));
    let digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
    match digits.bytes().all(|byte| byte.is_ascii_digit()) {
        true => Err(InvalidQuantity::Suffix),
        false => Err(InvalidQuantity::Syntax),
    }
}

/// Parses decimal digits. Numbers above the range of `i128` are saturated.
fn parse_digits(digits: &str) -> i128 {
    match digits.trim_start_matches('0') {
        "" => 0,
        digits => digits.parse().unwrap_or(i128::MAX),
    }
}

/// Returns `whole.fraction * 10^power`, rounded up.
fn shift(whole: &str, fraction: &str, power: i64) -> i128 {
    let digits = format!("{whole}{fraction}");
    // The decimal point's new position in the digits; beyond their end, zeros follow.
    let point = usize::try_from(whole.len() as i64 + power).unwrap_or(0);
    let (above, below) = digits.split_at(point.min(digits.len()));
    let zeros = u32::try_from(point - above.len()).unwrap_or(u32::MAX);
    let factor = 10i128.checked_pow(zeros).unwrap_or(i128::MAX);
    let rounds_up = below.bytes().any(|digit| digit != b'0');
    parse_digits(above).saturating_mul(factor).saturating_add(i128::from(rounds_up))
}

/// Returns `whole.fraction * unit`, rounded up.
fn multiply(whole: &str, fraction: &str, unit: i128) -> i128 {
    let mut part = 0;
    let mut rounds_up = false;
    for digit in fraction.bytes().rev() {
        let sum = part + i128::from(digit - b'0') * unit;
        rounds_up |= sum % 10 != 0;
        part = sum / 10;
    }
    parse_digits(whole).saturating_mul(unit).saturating_add(part + i128::from(rounds_up))
}

/// Writes the canonical form.
impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.nanos == 0 {
            return f.write_str("0");
        }
        // A binary quantity below 1024, or with a fraction, is written without a binary suffix.
        if self.format == Format::Binary && self.is_whole() && self.nanos.abs() >= 1024 * NANO {
            let units = self.nanos / NANO;
            let largest = BINARY.iter().rev().find(|(_, bits)| units % (1i128 << bits) == 0);
            return match largest {
                Some((suffix, bits)) => write!(f, "{}{suffix}", units >> bits),
                None => write!(f, "{units}"),
            };
        }
        let size = |power: i32| 10i128.pow((power + 9).unsigned_abs());
        let largest = if self.format == Format::Exponent { 27 } else { 18 };
        let divides = |power: &i32| self.nanos % size(*power) == 0;
        let power = (-9..=largest).rev().step_by(3).find(divides).unwrap_or(-9);
        let number = self.nanos / size(power);
        let suffix = DECIMAL.iter().find(|(_, of)| *of == power).map_or("", |(suffix, _)| *suffix);
        match self.format {
            Format::Exponent if power != 0 => write!(f, "{number}e{power}"),
            _ => write!(f, "{number}{suffix}"),
        }
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    fn quantity(text: &str) -> Quantity {
        Quantity::parse(text).unwrap()
    }

    #[test]
    fn canonical_forms() {
        let table = [
            // Decimal suffixes.
            ("0", "0"),
            ("0Ki", "0"),
            ("100m", "100m"),
            ("1000m", "1"),
            ("0.5", "500m"),
            (".5", "500m"),
            ("5.", "5"),
            ("+1", "1"),
            ("-1", "-1"),
            ("1500", "1500"),
            ("1000k", "1M"),
            ("8.1k", "8100"),
            ("12E", "12E"),
            ("1n", "1n"),
            ("0.9n", "1n"),
            ("0.00000012345", "124n"),
            // Binary suffixes.
            ("1.5Gi", "1536Mi"),
            ("1024Ki", "1Mi"),
            ("500Ki", "500Ki"),
            ("1Ei", "1Ei"),
            ("0.5Ki", "512"),
            (".001Ki", "1024m"),
            ("0.000000000001Ki", "2n"),
            ("0.33333333333333333333333333333333333333333333Mi", "349525333333334n"),
            ("8Ei", "9223372036854775807"),
            ("99999999999999999999Ei", "9223372036854775807"),
            // Decimal exponents.
            ("500e-3", "500e-3"),
            ("0.5e0", "500e-3"),
            ("5E-1", "500e-3"),
            ("0.5e-1", "50e-3"),
            ("1e0", "1"),
            ("1e3", "1e3"),
            ("1.3E+6", "1300e3"),
            ("12e6", "12e6"),
            ("1e21", "1e21"),
            ("1e-12", "1e-9"),
            ("0e99", "0"),
            ("1e99", "100e27"),
            ("-92233720368547758092337203685e-7", "-9223372036854775809233720368500e-9"),
            ("12345678901234567890123456789012.5e-20", "123456789012345678902e-9"),
        ];
        for (text, canonical) in table {
            let parsed = quantity(text);
            assert_eq!(parsed.to_string(), canonical, "{text}");
            assert_eq!(quantity(canonical), parsed, "{text}");
        }
    }

    #[test]
    fn invalid_quantities() {
        for text in ["", "a", "1x", "1.2.3", "1.1.M", "--1", "1 Gi", " 1", "1 ", "Ki", ".", "1GB", "1+1.0M"] {
            assert_eq!(Quantity::parse(text), Err(InvalidQuantity::Syntax), "{text}");
        }
        for text in ["1K", "1e", "1e-", "1mi", "1i", "1ee3", "1m3", "1+1", "1e99999999999"] {
            assert_eq!(Quantity::parse(text), Err(InvalidQuantity::Suffix), "{text}");
        }
    }

    #[test]
    fn json_forms() {
        for (value, expected) in [(json!(" 1Gi "), "1Gi"), (json!(2), "2"), (json!(0.5), "500m")] {
            assert_eq!(Quantity::from_json(&value).unwrap().to_string(), expected, "{value}");
        }
        assert!(Quantity::from_json(&json!(null)).is_err());
        assert_eq!(Quantity::from(&QuantityText("500e-3".into())).milli_value(), 500);
        assert!(Quantity::from(&QuantityText("none".into())).is_zero());
    }

    /// Quantity, units, thousandths.
    #[test]
    fn values_are_rounded_away_from_zero() {
        let table = [
            ("1500m", 2, 1500),
            ("-1500m", -2, -1500),
            ("100n", 1, 1),
            ("500e-3", 1, 500),
            ("1Gi", 1 << 30, 1000 << 30),
            ("12E", i64::MAX, i64::MAX),
            ("-12E", i64::MIN, i64::MIN),
        ];
        for (text, units, milli) in table {
            assert_eq!((quantity(text).value(), quantity(text).milli_value()), (units, milli), "{text}");
        }
    }

    #[test]
    fn arithmetic_keeps_the_format() {
        let table = [
            (quantity("1Gi").plus(&quantity("1Gi")), "2Gi"),
            (quantity("0").plus(&quantity("1Ki")), "1Ki"),
            (quantity("1").minus(&quantity("250m")), "750m"),
            (quantity("0").minus(&quantity("1Ki")), "-1Ki"),
        ];
        for (result, expected) in table {
            assert_eq!(result.to_string(), expected);
        }
        assert!(quantity("1Gi") > quantity("1G"));
        assert_eq!(quantity("1024Mi"), quantity("1Gi"));
    }
}
