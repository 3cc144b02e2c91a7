//! Checks that the tables in `marker_table.rs` and `kinds.rs` match k8s-openapi.

use super::builtin::generator;
use super::builtin::kinds::KINDS;
use super::builtin::marker_table::MARKERS;
use super::builtin::markers::markers;
use super::tree::{Default, ListType};

#[test]
fn markers_belong_to_existing_fields() {
    let mut generator = generator();
    for kind in KINDS {
        (kind.describe)(&mut generator);
    }
    let described = generator.take_definitions(false);
    for line in MARKERS.lines().filter(|line| !line.is_empty() && !line.starts_with(' ')) {
        let head = line.split(' ').next().unwrap();
        let name = format!("io.k8s.{}", head.trim_end_matches("@atomic"));
        let Some(definition) = described.get(&name) else {
            continue;
        };
        let properties = definition["properties"].as_object();
        for field in markers(&name).fields.keys() {
            let known = properties.is_some_and(|p| p.contains_key(*field));
            assert!(known, "{name} has no {field}");
        }
    }
}

#[test]
fn every_kind_has_a_schema() {
    for kind in KINDS {
        let schema = super::builtin(kind.group, kind.version, kind.kind).unwrap();
        assert_eq!(schema.name, kind.definition);
        assert!(schema.field("apiVersion").is_some(), "{}", kind.kind);
    }
    assert!(super::builtin("apps", "v1beta1", "Deployment").is_none());
}

#[test]
fn the_table_of_kinds_is_sorted() {
    let keys = KINDS.iter().map(|k| (k.group, k.version, k.kind));
    assert!(keys.is_sorted());
}

#[test]
fn markers_are_in_the_schema() {
    let service = super::builtin("", "v1", "Service").unwrap();
    let ports = service.at(&["spec", "ports"]).unwrap();
    assert_eq!(ports.list, ListType::Map);
    assert_eq!(ports.list_keys.iter().map(|k| &**k).collect::<Vec<_>>(), ["port", "protocol"]);
    assert_eq!(ports.merge_key.as_deref(), Some("port"));
    let protocol = ports.item().unwrap().field("protocol").unwrap();
    assert_eq!(protocol.default, Some(Default::Value("TCP".into())));
    assert!(protocol.drop_empty);
    let volume = super::builtin("", "v1", "PersistentVolume").unwrap();
    let spec = volume.at(&["spec"]).unwrap();
    let claim = spec.field("claimRef").unwrap();
    assert!(!claim.link.get().is_atomic(Some(claim)));
    assert!(claim.link.get().is_atomic(None));
    let deployment = super::builtin("apps", "v1", "Deployment").unwrap();
    let strategy = deployment.at(&["spec"]).unwrap().field("strategy").unwrap();
    assert!(strategy.patch.retain_keys && !strategy.patch.merge);
}
