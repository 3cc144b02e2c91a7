//! DefaultStorageClass, DefaultIngressClass, PersistentVolumeClaimResize and StorageObjectInUseProtection: sets the
//! default class of claims and ingresses, permits the expansion of claims, and adds finalizers to volumes and claims.

use crate::storage::View;
use api::Status;
use api::formats::quantity::Quantity;
use api::json::Value;
use api::well_known::{INGRESS_CLASS_ANNOTATION, STORAGE_CLASS_ANNOTATION};

use crate::admission::Attributes;

const STORAGE: &str = "/storage.k8s.io/storageclasses/";
const STORAGE_DEFAULT: [&str; 2] =
    ["storageclass.kubernetes.io/is-default-class", "storageclass.beta.kubernetes.io/is-default-class"];
const INGRESS: &str = "/networking.k8s.io/ingressclasses/";
const INGRESS_DEFAULT: [&str; 1] = ["ingressclass.kubernetes.io/is-default-class"];

/// Returns the newest class marked as default; the first by name if several are equally new.
fn default_class(view: &View, prefix: &str, marks: &[&str]) -> Result<Option<String>, Status> {
    let classes: Vec<Value> = view.range(prefix, None).map(|o| o.parse_value()).collect::<Result<_, _>>()?;
    let marked = |class: &Value| marks.iter().any(|mark| class["metadata"]["annotations"][mark] == "true");
    let text = |class: &Value, field: &str| class["metadata"][field].as_str().unwrap_or_default().to_owned();
    let defaults =
        classes.into_iter().filter(marked).map(|c| (text(&c, "creationTimestamp"), text(&c, "name")));
    let newest = defaults.reduce(|best, one| {
        let newer = one.0 > best.0 || (one.0 == best.0 && one.1 < best.1);
        if newer { one } else { best }
    });
    Ok(newest.map(|(_, name)| name))
}

pub(crate) fn default_storage(view: &View, claim: &mut Value) -> Result<(), Status> {
    let has_annotation = claim["metadata"]["annotations"][STORAGE_CLASS_ANNOTATION].is_string();
    if has_annotation || claim["spec"]["storageClassName"].is_string() {
        return Ok(());
    }
    if let Some(name) = default_class(view, STORAGE, &STORAGE_DEFAULT)? {
        claim["spec"]["storageClassName"] = name.into();
    }
    Ok(())
}

pub(crate) fn default_ingress(view: &View, ingress: &mut Value) -> Result<(), Status> {
    let has_annotation = ingress["metadata"]["annotations"][INGRESS_CLASS_ANNOTATION].is_string();
    if has_annotation || ingress["spec"]["ingressClassName"].is_string() {
        return Ok(());
    }
    if let Some(name) = default_class(view, INGRESS, &INGRESS_DEFAULT)? {
        ingress["spec"]["ingressClassName"] = name.into();
    }
    Ok(())
}

/// Adds a finalizer, which a controller removes when the object is no longer in use.
pub(crate) fn protect(object: &mut Value, finalizer: &str) {
    match object["metadata"]["finalizers"].as_array_mut() {
        Some(all) if all.iter().any(|f| f == finalizer) => {}
        Some(all) => all.push(finalizer.into()),
        None => object["metadata"]["finalizers"] = api::json::json!([finalizer]),
    }
}

fn class_of(claim: &Value) -> &str {
    let annotated = claim["metadata"]["annotations"][STORAGE_CLASS_ANNOTATION].as_str();
    annotated.or_else(|| claim["spec"]["storageClassName"].as_str()).unwrap_or_default()
}

/// Allows the expansion of a claim only if it is bound and its class supports it.
pub(crate) fn check_resize(attributes: &Attributes<'_>, claim: &Value) -> Result<(), Status> {
    let Some(old) = attributes.old else { return Ok(()) };
    let size = |claim: &Value| {
        let text = claim["spec"]["resources"]["requests"]["storage"].as_str().unwrap_or("0");
        Quantity::parse(text).ok()
    };
    let (Some(new_size), Some(old_size)) = (size(claim), size(old)) else { return Ok(()) };
    if !grows(&new_size, &old_size) {
        return Ok(());
    }
    if old["status"]["phase"] != "Bound" {
        return Err(attributes.forbid("Only bound persistent volume claims can be expanded"));
    }
    let class = class_of(claim);
    let before = class_of(old);
    let found = attributes.view.get(&format!("{STORAGE}{class}"));
    let found = found.map(|o| o.parse_value()).transpose()?;
    let allowed = found.is_some_and(|class| class["allowVolumeExpansion"] == true);
    match !class.is_empty() && class == before && allowed {
        true => Ok(()),
        false => Err(attributes.forbid(
            "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize",
        )),
    }
}

fn grows(new: &Quantity, old: &Quantity) -> bool {
    let more = new.minus(old);
    !more.is_zero() && !more.is_negative()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_protection_finalizer_is_added_once() {
        for (has, expected) in [
            (api::json::json!({}), api::json::json!(["p"])),
            (api::json::json!({"finalizers": ["a"]}), api::json::json!(["a", "p"])),
            (api::json::json!({"finalizers": ["p"]}), api::json::json!(["p"])),
        ] {
            let mut object = api::json::json!({"metadata": has});
            protect(&mut object, "p");
            assert_eq!(object["metadata"]["finalizers"], expected);
        }
    }

    #[test]
    fn volume_sizes_are_compared_as_quantities() {
        let size = |text| Quantity::parse(text).unwrap();
        let table =
            [("2Gi", "1Gi", true), ("1Gi", "1024Mi", false), ("1G", "1Gi", false), ("1025Mi", "1Gi", true)];
        for (new, old, expected) in table {
            assert_eq!(grows(&size(new), &size(old)), expected, "{new} {old}");
        }
    }
}
