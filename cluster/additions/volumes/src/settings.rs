//! The annotations that users set, and the decision whether a claim gets backups.

use std::time::Duration;

use api::annotations::BACKUP;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use rules::volume_transfer::is_local;

/// Longest pause or hook. Other backups of the node wait meanwhile.
pub const LONGEST: Duration = Duration::from_secs(300);

/// The backups that a claim gets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// It asks for none.
    #[default]
    Off,
    /// Its pods are paused, so that a backup shows one moment.
    Consistent,
    /// Its files are read while they change, without a pause and a copy.
    Live,
    /// It asks for backups and gets none, for this reason.
    Skipped(String),
}

impl Mode {
    /// Decides for a bound claim. The first annotation applies, but an administrator's `false` overrides a tenant's wish.
    pub fn new(
        claim: &PersistentVolumeClaim,
        namespace: Option<&Namespace>,
        class: Option<&StorageClass>,
        volume: &PersistentVolume,
    ) -> Mode {
        let value = claim.annotations().get(BACKUP);
        let value = value.or_else(|| namespace?.annotations().get(BACKUP));
        match (value.or_else(|| class?.annotations().get(BACKUP)).map(String::as_str), veto(namespace, class))
        {
            (None | Some("false"), _) => Mode::Off,
            (_, Some(reason)) => Mode::Skipped(reason),
            _ if !is_local(volume) => {
                Mode::Skipped("its volume is not of the built-in provisioner".to_owned())
            }
            (Some("live"), _) => Mode::Live,
            // A typing error must lose no data.
            _ => Mode::Consistent,
        }
    }

    pub fn is_on(&self) -> bool {
        matches!(self, Mode::Consistent | Mode::Live)
    }
}

/// Returns the reason why an administrator has ruled out the backups of a claim.
pub fn veto(namespace: Option<&Namespace>, class: Option<&StorageClass>) -> Option<String> {
    let owners = [
        ("namespace", namespace.map(Namespace::annotations)),
        ("class", class.map(StorageClass::annotations)),
    ];
    let (kind, _) = owners
        .into_iter()
        .find(|(_, all)| all.and_then(|all| all.get(BACKUP)).is_some_and(|own| own == "false"))?;
    Some(format!("its {kind} has {BACKUP}=false"))
}

/// Parses the value of [`BACKUP_MAX_PAUSE`] or [`BACKUP_HOOK_TIMEOUT`].
pub fn parse_limit(text: &str) -> Option<Duration> {
    api::formats::duration::parse(text.trim()).filter(|time| !time.is_zero() && *time <= LONGEST)
}

#[cfg(test)]
mod tests {
    use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY};
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_first_annotation_applies_unless_an_administrator_declines() {
        for (values, provisioner, expected) in [
            (["", "", ""], LOCAL_PROVISIONER, "Off"),
            (["", "", "yes"], LOCAL_PROVISIONER, "Consistent"),
            (["live", "true", ""], LOCAL_PROVISIONER, "Live"),
            (["false", "true", "true"], LOCAL_PROVISIONER, "Off"),
            (["true", "false", ""], LOCAL_PROVISIONER, "its namespace has"),
            (["", "true", "false"], LOCAL_PROVISIONER, "its class has"),
            (["true", "", ""], "example.com/disk", "not of the built-in"),
        ] {
            let [claim, namespace, class] = values.map(|value| {
                let annotations = (!value.is_empty()).then(|| json!({BACKUP: value}));
                json!({"metadata": {"annotations": annotations}, "provisioner": ""})
            });
            let volume = json!({"metadata": {"annotations": {PROVISIONED_BY: provisioner}}});
            let mode = Mode::new(
                &from_value(claim).unwrap(),
                Some(&from_value(namespace).unwrap()),
                Some(&from_value(class).unwrap()),
                &from_value(volume).unwrap(),
            );
            assert!(format!("{mode:?}").contains(expected), "{values:?}: {mode:?}");
        }
    }
}
