//! Schemas of kinds that became stable after the release whose types `k8s-openapi` provides: those of their last beta
//! versions, renamed.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::Value;

use crate::schema::builtin;

/// Fields that the stable version lacks, by the ending of their definition's name.
const REMOVED: [(&str, &str); 2] =
    [(".PodCertificateRequestSpec", "pkixPublicKey"), (".PodCertificateRequestSpec", "proofOfPossession")];

/// Adds the definitions of the beta kind `T` as those of `v1`. A definition that `v1` already has is kept.
pub(super) fn describe<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    let mut beta = builtin::generator();
    let mut reference = beta.subschema_for::<T>();
    for (name, mut definition) in beta.take_definitions(false) {
        rename_references(&mut definition);
        for (_, field) in REMOVED.iter().filter(|(ending, _)| name.ends_with(ending)) {
            definition["properties"].as_object_mut().map(|properties| properties.remove(*field));
        }
        generator.definitions_mut().entry(stable(&name)).or_insert(definition);
    }
    reference.as_object_mut().into_iter().flat_map(|fields| fields.get_mut("$ref")).for_each(rename);
    reference
}

fn stable(name: &str) -> String {
    name.replace(".v1beta1.", ".v1.").replace(".v1beta2.", ".v1.")
}

fn rename(reference: &mut Value) {
    if let Value::String(name) = reference {
        *name = stable(name);
    }
}

fn rename_references(schema: &mut Value) {
    for (key, value) in schema.as_object_mut().into_iter().flatten() {
        if key == "$ref" { rename(value) } else { rename_references(value) }
    }
}
