//! Lease.

use jiff::Timestamp;

use super::checks::Errors;
use api::field::FieldError;
use api::json::{Value, get, has, int, remove, text};
use api::resource::{Resource, Strategy};

use super::builtin::{Builtin, Col};
use api::context::Ctx;
use api::resource::columns::{age_cell, name_cell, text_cell};

pub const LEASE: Builtin = Builtin::new("coordination.k8s.io", "v1", "Lease", "leases", "gqkMMb/YqFM=")
    .namespaced()
    .columns(LEASE_COLUMNS)
    .create_on_update()
    .conditional_update()
    .strategy(&Lease);

const LEASE_COLUMNS: &[Col] =
    &[("Name", "string", "name", 0), ("Holder", "string", "", 0), ("Age", "string", "", 0)];

struct Lease;

impl Strategy for Lease {
    /// Adds the field `epoch` (`HOLDER/TRANSITIONS`), by which the writes of former leaders are refused.
    fn more_fields(&self, object: &Value, fields: &mut Vec<(String, String)>) {
        let holder = text(object, "spec.holderIdentity");
        let transitions = int(object, "spec.leaseTransitions").unwrap_or_default();
        fields.push(("epoch".into(), format!("{holder}/{transitions}")));
    }

    fn prepare_create(&self, r: &Resource, object: &mut Value, ctx: &Ctx) {
        self.prepare_update(r, object, &Value::Null, ctx);
    }

    /// Drops the fields of coordinated leader election, which is off by default in Kubernetes, unless the lease has them.
    fn prepare_update(&self, _r: &Resource, new: &mut Value, old: &Value, _ctx: &Ctx) {
        for path in ["spec.strategy", "spec.preferredHolder"].into_iter().filter(|path| !has(old, path)) {
            remove(new, path);
        }
    }

    fn validate(&self, _r: &Resource, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let spec = get(object, "spec");
        errors.positive(spec, "spec", "leaseDurationSeconds");
        errors.non_negative(spec, "spec", "leaseTransitions");
        errors.0
    }

    fn row(&self, _r: &Resource, object: &Value, now: Timestamp) -> Vec<Value> {
        vec![name_cell(object), text_cell(object, "spec.holderIdentity"), age_cell(object, now)]
    }
}
