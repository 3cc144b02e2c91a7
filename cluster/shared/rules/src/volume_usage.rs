//! Usage of local volumes: the reports of nodes, and the condition in which a claim shows it.
//!
//! The condition is part of the status, so it has no history and tenants cannot write it. It changes only when the usage does.

use std::collections::BTreeMap;

use api::accessors::Conditions;
use api::formats::quantity::Quantity;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};

/// Type of the condition. Its message starts with the used bytes as a quantity: `1.2Gi of 8Gi used (15%)`.
pub const USAGE: &str = "trireme.io/Usage";
/// Reason of the condition while nothing needs attention.
pub const MEASURED: &str = "Measured";
/// Type of the condition of a claim that cannot grow, as in Kubernetes.
pub const RESIZE_ERROR: &str = "ControllerResizeError";
/// Route below `/localVolumes` that answers a PUT of [`Sizes`] with [`Reports`]. No volume can have this name.
pub const SIZES_ROUTE: &str = ".sizes";
const ALMOST_FULL_PERCENT: u64 = 90;
/// Smallest change of the usage that is written, as a share of the last value.
const MIN_CHANGE_PERCENT: u64 = 5;

/// Sizes by the name of a volume's directory.
pub type Sizes = BTreeMap<String, Size>;
/// Reports by the name of a volume's directory.
pub type Reports = BTreeMap<String, Report>;

/// Size of a volume, as its PersistentVolume states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Size {
    pub bytes: u64,
    pub enforced: bool,
}

/// State of a volume on its node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// `None` before the first measurement, and without a directory.
    pub used_bytes: Option<u64>,
    pub disk_free_bytes: u64,
    /// Reason why a size that must be enforced is not.
    pub quota_problem: Option<String>,
}

/// Returns the bytes in the local volume of a claim, to about 10 %; `None` before the first measurement.
pub fn used_bytes(claim: &PersistentVolumeClaim) -> Option<u64> {
    let used = claim.condition(USAGE)?.message.as_deref()?.split(' ').next()?;
    Quantity::parse(used).ok()?.value().try_into().ok()
}

/// Returns the claim with a true condition of this type.
pub fn with_condition(
    claim: &PersistentVolumeClaim,
    kind: &str,
    reason: &str,
    message: String,
    now: Time,
) -> PersistentVolumeClaim {
    let same = claim.condition(kind).filter(|old| old.reason.as_deref() == Some(reason));
    let mut changed = claim.clone();
    let conditions = changed.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|other| other.type_ != kind);
    conditions.push(PersistentVolumeClaimCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: same.and_then(|old| old.last_transition_time.clone()).or(Some(now.clone())),
        last_probe_time: Some(now),
    });
    changed
}

/// Returns the claim with the reported usage; `None` if it shows that closely enough.
pub fn with_usage(
    claim: &PersistentVolumeClaim,
    size_bytes: u64,
    report: &Report,
    now: Time,
) -> Option<PersistentVolumeClaim> {
    let used = report.used_bytes?;
    let percent = used.saturating_mul(100) / size_bytes.max(1);
    let (reason, remark) = match &report.quota_problem {
        Some(problem) => ("NotEnforced", format!("; {problem}")),
        None if used > size_bytes => ("OverSize", String::new()),
        None if percent >= ALMOST_FULL_PERCENT => ("AlmostFull", String::new()),
        None if report.disk_free_bytes < size_bytes - used => {
            ("DiskTooSmall", "; the node's disk has no room for the rest".to_owned())
        }
        None => (MEASURED, String::new()),
    };
    let of_size = format!(" of {} used", format_bytes(size_bytes));
    let amount = format!("{}{of_size}", format_bytes(used));
    let is_close = used_bytes(claim).is_some_and(|old| old.abs_diff(used) < old / 100 * MIN_CHANGE_PERCENT);
    let is_shown = claim
        .condition(USAGE)
        .filter(|old| old.reason.as_deref() == Some(reason))
        .and_then(|old| old.message.as_deref())
        .is_some_and(|old| old.starts_with(&amount) || (is_close && old.contains(&of_size)));
    (!is_shown).then(|| with_condition(claim, USAGE, reason, format!("{amount} ({percent}%){remark}"), now))
}

/// Formats bytes as a quantity with at most one decimal, such as `1.5Gi`.
pub fn format_bytes(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1024);
    let unit = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"][power as usize];
    let number = format!("{:.1}", bytes as f64 / 1024_u64.pow(power) as f64);
    format!("{}{unit}", number.trim_end_matches(".0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MI: u64 = 1 << 20;

    fn update(claim: &PersistentVolumeClaim, used_mi: u64, size_mi: u64) -> Option<PersistentVolumeClaim> {
        let report =
            Report { used_bytes: Some(used_mi * MI), disk_free_bytes: 4096 * MI, quota_problem: None };
        with_usage(claim, size_mi * MI, &report, serde_json::from_str("\"2026-01-01T00:00:00Z\"").unwrap())
    }

    #[test]
    fn only_notable_changes_of_the_usage_are_written() {
        let claim = update(&PersistentVolumeClaim::default(), 88, 100).unwrap();
        assert_eq!(used_bytes(&claim), Some(88 * MI));
        assert_eq!(update(&claim, 89, 100), None);
        for (used, size, reason, message) in [
            (0, 100, MEASURED, "0 of 100Mi used (0%)"),
            (88, 200, MEASURED, "88Mi of 200Mi used (44%)"),
            (90, 100, "AlmostFull", "90Mi of 100Mi used (90%)"),
            (1075, 100, "OverSize", "1Gi of 100Mi used (1075%)"),
            (1536, 8192, "DiskTooSmall", "1.5Gi of 8Gi used (18%); the node's disk has no room for the rest"),
        ] {
            let changed = update(&claim, used, size).unwrap();
            let found = changed.condition(USAGE).unwrap();
            assert_eq!((found.reason.as_deref(), found.message.as_deref()), (Some(reason), Some(message)));
            assert_eq!(update(&changed, used, size), None, "{message}");
        }
    }
}
