//! String formats in the schemas of custom resources.

use std::sync::LazyLock;

use regex::Regex;

/// A format that is validated. Kubernetes ignores unknown formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Byte,
    Cidr,
    Date,
    DateTime,
    Duration,
    Email,
    HexColor,
    Hostname,
    Ipv4,
    Ipv6,
    LongName,
    Mac,
    ShortName,
    Uri,
    Uuid,
}

impl Format {
    pub fn of(name: &str) -> Option<Self> {
        Some(match name {
            "byte" => Self::Byte,
            "cidr" => Self::Cidr,
            "date" => Self::Date,
            "date-time" | "datetime" => Self::DateTime,
            "duration" => Self::Duration,
            "email" => Self::Email,
            "hexcolor" => Self::HexColor,
            "hostname" => Self::Hostname,
            "ipv4" => Self::Ipv4,
            "ipv6" => Self::Ipv6,
            "k8s-long-name" => Self::LongName,
            "mac" => Self::Mac,
            "k8s-short-name" => Self::ShortName,
            "uri" => Self::Uri,
            "uuid" | "uuid3" | "uuid4" | "uuid5" => Self::Uuid,
            _ => return None,
        })
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Byte => "byte",
            Self::Cidr => "cidr",
            Self::Date => "date",
            Self::DateTime => "date-time",
            Self::Duration => "duration",
            Self::Email => "email",
            Self::HexColor => "hexcolor",
            Self::Hostname => "hostname",
            Self::Ipv4 => "ipv4",
            Self::Ipv6 => "ipv6",
            Self::LongName => "k8s-long-name",
            Self::Mac => "mac",
            Self::ShortName => "k8s-short-name",
            Self::Uri => "uri",
            Self::Uuid => "uuid",
        }
    }

    pub fn accepts(self, text: &str) -> bool {
        match self {
            Self::Byte => is_base64(text),
            Self::Cidr => text.parse::<ipnet::IpNet>().is_ok(),
            Self::Date => text.parse::<jiff::civil::Date>().is_ok(),
            Self::DateTime => text.parse::<jiff::Timestamp>().is_ok(),
            Self::Duration => duration(text).is_some(),
            Self::Email => EMAIL.is_match(text),
            Self::HexColor => HEX_COLOR.is_match(text),
            Self::Hostname => text.len() <= 255 && HOSTNAME.is_match(text),
            Self::Ipv4 => text.parse::<std::net::Ipv4Addr>().is_ok(),
            Self::Ipv6 => text.parse::<std::net::Ipv6Addr>().is_ok(),
            Self::LongName => text.len() <= 253 && LONG_NAME.is_match(text),
            Self::Mac => MAC.is_match(text),
            Self::ShortName => text.len() <= 63 && SHORT_NAME.is_match(text),
            Self::Uri => URI.is_match(text),
            Self::Uuid => UUID.is_match(text),
        }
    }
}

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("the formats' patterns are well-formed")
}

static EMAIL: LazyLock<Regex> = LazyLock::new(|| pattern(r"^[^@\s<>]+@[^@\s<>]+$"));
static HEX_COLOR: LazyLock<Regex> = LazyLock::new(|| pattern("^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$"));
static HOSTNAME: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^([a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?)(\.[a-zA-Z0-9]([a-zA-Z0-9-]{0,61}[a-zA-Z0-9])?)*\.?$",
    )
});
static LONG_NAME: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$"));
static MAC: LazyLock<Regex> =
    LazyLock::new(|| pattern("^[0-9a-fA-F]{2}([:-][0-9a-fA-F]{2}){5}([:-][0-9a-fA-F]{2}){0,2}$"));
static SHORT_NAME: LazyLock<Regex> = LazyLock::new(|| pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"));
static URI: LazyLock<Regex> = LazyLock::new(|| pattern(r"^([a-zA-Z][a-zA-Z0-9+.-]*:|/)[^\s]*$"));
static UUID: LazyLock<Regex> =
    LazyLock::new(|| pattern("(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$"));

/// Unlike in Go's decoder, line breaks are invalid: custom resources are stored unchanged, and strict readers reject
/// line breaks.
fn is_base64(text: &str) -> bool {
    !text.contains(['\n', '\r']) && crate::formats::byte_string::decode(text).is_ok()
}

/// Parses `1h30m`, `250ms` or `2 days` to nanoseconds: Go's units, and days and weeks.
pub fn duration(text: &str) -> Option<i64> {
    crate::formats::duration::nanoseconds(text, unit)
}

fn unit(name: &str) -> Option<i64> {
    Some(match name.trim() {
        "ns" | "nano" => 1,
        "us" | "µs" | "μs" | "micro" => 1_000,
        "ms" | "milli" => 1_000_000,
        "s" | "sec" | "second" | "seconds" => 1_000_000_000,
        "m" | "min" | "minute" | "minutes" => 60_000_000_000,
        "h" | "hr" | "hour" | "hours" => 3_600_000_000_000,
        "d" | "day" | "days" => 86_400_000_000_000,
        "w" | "wk" | "week" | "weeks" => 604_800_000_000_000,
        _ => return None,
    })
}
