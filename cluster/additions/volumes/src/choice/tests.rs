//! The cases that the model does not reach: other namespaces and claims with one name, release 0.4, and doubts about nodes.

use std::sync::Arc;

use rules::volume_transfer::Place;
use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY};
use serde_json::{Value, json};

use super::*;
use crate::protocol::DataReport;
use crate::testing::object;

/// Returns the volume of the claim `shop/NAME`, which is on `n1`.
fn subject(name: &str) -> Subject {
    let annotations = json!({PROVISIONED_BY: LOCAL_PROVISIONER, "trireme.io/node": "n1"});
    let claim = json!({"namespace": "shop", "name": name, "uid": name});
    let spec = json!({"local": {"path": format!("/volumes/{name}")}, "claimRef": claim});
    Subject::Volume(object(json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec})))
}

/// Backups are `NAMESPACE/CLAIM/ID`, as release 0.4 records them, with the fields of `newest` in the first one.
fn facts(newest: &Value) -> Facts {
    let mut facts = Facts::default();
    for (volume, backups) in [
        ("db", "shop/db/a2 shop/db/a1"),
        ("deleted", "shop/gone/b2 shop/gone/b1"),
        ("earlier", "shop/new/c1"),
        ("vault", "bank/db/e1"),
        ("new", "bank/new/f1"),
        ("attached.old.far", "shop/far/d1"),
    ] {
        let mut backups = Vec::from_iter(backups.split(' ').map(|backup| {
            let [namespace, claim, id] = Vec::from_iter(backup.split('/'))[..] else { unreachable!() };
            let second = i64::from(id.ends_with('2'));
            json!({"id": id, "namespace": namespace, "namespaceUid": namespace, "claim": claim, "server": "s1",
                "sequence": second, "at": crate::testing::at(100 * second)})
        }));
        backups[0].as_object_mut().unwrap().extend(newest.as_object().cloned().unwrap_or_default());
        facts.records.push(object(json!({"volume": volume, "backups": backups})));
    }
    for (name, source) in
        [("copy", Some("s/db/a1")), ("db", None), ("forged", Some("s/vault/e1")), ("new", None)]
    {
        let source =
            source.map(|name| json!({"apiGroup": "trireme.io", "kind": "VolumeBackup", "name": name}));
        let namespace = object(json!({"metadata": {"name": "shop", "uid": "shop"}}));
        facts.claims.insert(
            name.to_owned(),
            (Arc::new(object(json!({"spec": {"dataSourceRef": source}}))), Some(namespace)),
        );
    }
    facts
}

fn outcome(verdict: &Verdict) -> String {
    match &verdict.action {
        Action::Restore(entry) => entry.facts.id.clone(),
        Action::Adopt(place) => place.directory.clone(),
        other => format!("{other:?}: {}", verdict.text),
    }
}

#[test]
fn a_backup_of_another_claim_is_never_the_default() {
    for (claim, id, expected) in [
        ("db", None, "a2"),
        ("db", Some("a1"), "a1"),
        ("db", Some("a"), "Refuse: several backups"),
        ("db", Some("e1"), "Refuse: shop/db has no backup"),
        ("gone", None, "b2"),
        ("far", None, "d1"),
        ("copy", None, "a1"),
        ("forged", None, "NoData"),
        ("new", None, "Refuse: the backups of shop/new are of earlier claims"),
        ("new", Some("c"), "c1"),
        ("new", Some("f1"), "Refuse: shop/new has no backup"),
        ("new", Some(""), "Refuse: shop/new has no backup"),
    ] {
        let facts = facts(&Value::Null);
        let deleted = || Subject::Claim { namespace: "shop".into(), name: claim.into() };
        let subject = facts.claims.get(claim).map_or_else(deleted, |_| subject(claim));
        let question = Question {
            goal: Goal::Backup,
            backups: Vec::from_iter(id.map(str::to_owned)),
            ..Question::default()
        };
        let chosen = outcome(&choose(&question, &subject, &facts));
        assert!(chosen.starts_with(expected), "{claim} {id:?}: {chosen}");
    }
}

#[test]
fn an_older_backup_is_chosen_only_on_request_or_if_the_newer_one_is_gone_for_good() {
    let early = Goal::ClosestTo(crate::testing::at(10));
    for (newest, goal, is_partial, was_restored, expected) in [
        (json!({"damage": "Confirmed"}), Goal::Backup, false, false, "Refuse: its newest backup is damaged"),
        (json!({"damage": "Confirmed"}), Goal::Backup, true, false, "a2"),
        (json!({"isLost": true}), Goal::Backup, false, false, "a1"),
        (json!({"isLost": true}), Goal::Backup, false, true, "Refuse: no server has"),
        (json!({"isInOtherTarget": true}), Goal::Backup, false, false, "Refuse: no server has"),
        (json!({"server": "stopped"}), Goal::Backup, false, false, "Refuse: server stopped"),
        (json!({}), early, false, false, "a1"),
    ] {
        let facts = Facts { was_restored, stopped_servers: vec!["stopped".into()], ..facts(&newest) };
        let verdict = choose(&Question { goal, is_partial, ..Question::default() }, &subject("db"), &facts);
        assert!(outcome(&verdict).starts_with(expected), "{newest}: {verdict:?}");
        assert_eq!(verdict.warning.is_some(), expected == "a1");
        assert_eq!(verdict.candidates.len(), if verdict.action == Action::Refuse { 2 } else { 0 });
    }
}

#[test]
fn a_backup_of_a_directory_that_a_move_has_left_is_not_the_newest_data() {
    let mut facts = Facts { was_restored: true, ..facts(&json!({"directory": "db"})) };
    Arc::make_mut(&mut facts.records[0]).backups[1].directory = "db--1".into();
    let verdict = choose(&Question { goal: Goal::Backup, ..Question::default() }, &subject("db"), &facts);
    assert!(outcome(&verdict).starts_with("Refuse: the data has two histories"), "{verdict:?}");
}

#[test]
fn only_lost_data_is_restored_even_if_a_new_machine_has_the_old_name() {
    let report = |text: &str| match text {
        "down" | "silent" => NodeReport::Silent { is_ready: text == "silent" },
        "kubelet" => NodeReport::Unsupported,
        _ => {
            let directories = Vec::from_iter(text.split_whitespace().map(|name| name.trim_end_matches('*')));
            let used = Vec::from_iter(text.split_whitespace().filter_map(|name| name.strip_suffix('*')));
            NodeReport::Listed(object(json!({"directories": directories, "used": used})))
        }
    };
    // The reports of n1 and n2, where a star marks a used directory; what n1 keeps; the named directory.
    for (nodes, kept, named, expected) in [
        (["", ""], "missing", "", "a2"),
        (["down", ""], "", "", "a2"),
        (["silent", ""], "", "", "Refuse: the node does not answer"),
        (["db", "down"], "", "", "Keep"),
        (["", ""], "kept", "", "Refuse: the node keeps"),
        (["kubelet", ""], "", "", "Refuse: the node does not report"),
        (["down", "down"], "", "", "Refuse: node n2 does not answer"),
        (["down", "db--fffffffffffff*"], "", "", "db--fffffffffffff"),
        (["down", "db--fffffffffffff"], "", "", "Refuse: it is not certain"),
        (["down", "db--1*"], "", "", "db--1"),
        (["down", "db--2 db--1*"], "", "", "Refuse: it is not certain"),
        (["down", "db--2 db--1*"], "", "db--2", "db--2"),
        (["db", "db--1"], "", "", "Keep"),
        (["db", "db--1*"], "", "", "Refuse: its node has data"),
    ] {
        let mut facts = Facts { was_restored: true, ..facts(&Value::Null) };
        facts.nodes = [("n1".to_owned(), report(nodes[0])), ("n2".to_owned(), report(nodes[1]))].into();
        let place = Place { node: "n1".into(), directory: "db".into() };
        facts.kept.insert(place, object::<DataReport>(json!({"state": kept})));
        let chosen = outcome(&choose(
            &Question { directories: vec![named.into()], ..Question::default() },
            &subject("db"),
            &facts,
        ));
        assert!(chosen.starts_with(expected), "{nodes:?} {kept}: {chosen}");
    }
}
