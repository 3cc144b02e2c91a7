//! Observes the transfers of a volume. Some phases last only milliseconds, so an admission policy can hold a transfer in one: it
//! refuses the update that leaves the phase in the volume's label `hold`.

use std::path::{Path, PathBuf};

use api::well_known::TRANSFER_ANNOTATION;
use faults::api::text;
use rules::volume_transfer::{Phase, Transfer};
use serde_json::{Value, json};
use test_support::wait;

use super::backups::children;
use super::lab::{Lab, SHOP};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

pub struct Volume<'a> {
    lab: &'a Lab,
    pub name: String,
}

impl<'a> Volume<'a> {
    /// Returns the volume that is provisioned for a claim. It may not exist yet.
    pub fn of_claim(lab: &'a Lab, claim: &str) -> Self {
        let claim =
            lab.admin.send("GET", &format!("{SHOP}/persistentvolumeclaims/{claim}"), &Value::Null, &[]);
        Volume { lab, name: format!("pvc-{}", text(&claim, "/metadata/uid")) }
    }

    pub fn directory(&self) -> PathBuf {
        text(&self.lab.admin.get(&self.path()), "/spec/local/path").into()
    }

    #[track_caller]
    pub fn await_transfer(&self, what: &str, is_wanted: impl Fn(&Transfer) -> bool) -> Transfer {
        wait::until(what, || {
            let volume = self.lab.admin.get(&self.path());
            let record = volume["metadata"]["annotations"][TRANSFER_ANNOTATION]
                .as_str()
                .ok_or_else(|| "no transfer".to_owned())?;
            wait::check(serde_json::from_str::<Transfer>(record).expect("a record"), &is_wanted)
        })
    }

    /// Asserts that the transfer succeeds, and that the `old` directory is kept like that of a deleted volume.
    pub fn assert_has_left(&self, old: &Path) {
        let transfer =
            self.await_transfer("the transfer cleans up", |own| own.has_ended() && own.cleanups.is_empty());
        assert_eq!(transfer.phase, Phase::Done, "{transfer:?}");
        let name = old.file_name().and_then(|name| name.to_str()).expect("a name");
        let kept = children(&old.with_file_name(".kept"));
        let is_kept =
            kept.iter().any(|entry| entry.to_string_lossy().ends_with(name) && entry.join("db").exists());
        assert!(is_kept && !old.exists(), "{} has not become one of {kept:?}", old.display());
    }

    /// Keeps the next transfer from leaving a phase.
    pub fn hold(&self, phase: Phase) {
        self.create_policy();
        self.lab.admin.patch(&self.path(), &label(json!(phase)));
    }

    pub fn release(&self) {
        self.lab.admin.patch(&self.path(), &label(Value::Null));
    }

    fn create_policy(&self) {
        let admin = &self.lab.admin;
        let [was_in_phase, is_in_phase] = ["oldObject", "object"].map(|object| {
            let all = format!("{object}.metadata.annotations");
            format!(r#"('{TRANSFER_ANNOTATION}' in {all} && {all}['{TRANSFER_ANNOTATION}'].contains('"phase":"' + object.metadata.labels['hold']))"#)
        });
        let expression = format!(
            "!has(object.metadata.labels) || !('hold' in object.metadata.labels) || \
             (object.metadata.labels['hold'] != 'probe' && (!{was_in_phase} || {is_in_phase}))"
        );
        let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["persistentvolumes"]});
        let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": expression}]});
        let binding = json!({"policyName": "hold", "validationActions": ["Deny"]});
        for (resource, spec) in
            [("validatingadmissionpolicies", policy), ("validatingadmissionpolicybindings", binding)]
        {
            admin.create(
                &format!("{ADMISSION}/{resource}"),
                &json!({"metadata": {"name": "hold"}, "spec": spec}),
            );
        }
        let dry_run = format!("{}?dryRun=All", self.path());
        wait::until("the policy applies", || {
            admin.send("PATCH", &dry_run, &label(json!("probe")), &[403, 422]).is_null()
        });
    }

    fn path(&self) -> String {
        format!("/api/v1/persistentvolumes/{}", self.name)
    }
}

fn label(value: Value) -> Value {
    json!({"metadata": {"labels": {"hold": value}}})
}
