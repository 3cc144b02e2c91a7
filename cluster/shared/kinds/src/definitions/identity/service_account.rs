//! ServiceAccount.

use jiff::Timestamp;

use crate::definitions::builtin::{Builtin, Col};
use crate::definitions::warn;
use api::context::Ctx;
use api::json::{Value, get, items_mut};
use api::resource::columns::{age_cell, name_cell};
use api::resource::{Resource, Strategy};

pub const SERVICE_ACCOUNT: Builtin =
    Builtin::new("", "v1", "ServiceAccount", "serviceaccounts", "pbx9ZvyFpBE=")
        .namespaced()
        .short(&["sa"])
        .subresources(&[("token", "authentication.k8s.io/v1.TokenRequest", &["create"])])
        .columns(SERVICE_ACCOUNT_COLUMNS)
        .strategy(&ServiceAccount);

const SERVICE_ACCOUNT_COLUMNS: &[Col] = &[("Name", "string", "name", 0), ("Age", "string", "", 0)];

struct ServiceAccount;

impl Strategy for ServiceAccount {
    /// Keeps only the names of the references to Secrets.
    fn prepare_create(&self, _r: &Resource, object: &mut Value, _ctx: &Ctx) {
        for reference in items_mut(object, "secrets").filter_map(Value::as_object_mut) {
            reference.retain(|field, _| field == "name");
        }
    }

    fn prepare_update(&self, r: &Resource, new: &mut Value, _old: &Value, ctx: &Ctx) {
        self.prepare_create(r, new, ctx);
    }

    fn warnings(&self, _r: &Resource, object: &Value, old: Option<&Value>) -> Vec<String> {
        const ENFORCED: &str = "kubernetes.io/enforce-mountable-secrets";
        const WORDS: &str =
            "deprecated in v1.32+; prefer separate namespaces to isolate access to mounted secrets";
        let mut found = Vec::new();
        if old.is_none_or(|old| get(old, "metadata.annotations").get(ENFORCED).is_none()) {
            warn::annotations(object, "", &[(ENFORCED, WORDS)], &mut found);
        }
        found
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), age_cell(object, now)]
    }
}
