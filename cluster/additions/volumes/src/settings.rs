//! The annotations that users set, and the decision whether a claim gets backups.

use api::annotations::{BACKUP, is_off, is_word};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use rules::volume_transfer::is_local;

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
            (value, _) if value.is_none_or(is_off) => Mode::Off,
            (_, Some(reason)) => Mode::Skipped(reason),
            _ if !is_local(volume) => {
                Mode::Skipped("its volume is not of the built-in provisioner".to_owned())
            }
            (Some(value), _) if is_word(value, "live") => Mode::Live,
            // A stored value that is not understood must lose no data.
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
        .find(|(_, all)| all.and_then(|all| all.get(BACKUP)).is_some_and(|value| is_off(value)))?;
    Some(format!("its {kind} has {BACKUP}=false"))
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
            (["", "False", ""], LOCAL_PROVISIONER, "Off"),
            (["True", "False", ""], LOCAL_PROVISIONER, "its namespace has"),
            (["daily", "", ""], LOCAL_PROVISIONER, "Consistent"),
            (["Live", "", ""], LOCAL_PROVISIONER, "Live"),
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
