//! The cases that the model does not reach: other namespaces and claims with one name, release 0.4, and doubts about nodes.

use std::sync::Arc;

use rules::volume_transfer::{Phase, Place, Transfer};
use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY};
use serde_json::{Value, json};

use super::*;
use crate::protocol::{DirectoryList, KeptDirectory};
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
        Action::Recover(place) => format!("back {} from {}", place.directory, place.node),
        other => format!("{other:?}: {}", verdict.text),
    }
}

#[test]
fn a_backup_of_another_claim_is_never_the_default() {
    for (claim, id, expected) in [
        ("db", None, "a2"),
        ("db", Some("a1"), "a1"),
        ("db", Some("a"), "Refuse: several entries"),
        ("db", Some("e1"), "Refuse: shop/db has no backup"),
        ("gone", None, "b2"),
        ("far", None, "d1"),
        ("copy", None, "a1"),
        ("forged", None, "NoData"),
        ("new", None, "Refuse: the data of shop/new is of other claims"),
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

/// Returns the report of a node. Before a directory, `~` means kept. After it, `*` means committed, `@NAMESPACE/CLAIM/UID` another
/// owner than `shop/db/db`, and `@` none. `old` is an agent of release 0.5.
fn report(text: &str) -> NodeReport {
    let mut list = DirectoryList { lists_kept: true, ..DirectoryList::default() };
    for word in text.split_whitespace() {
        match word {
            "down" | "silent" => return NodeReport::Silent { is_ready: word == "silent" },
            "kubelet" => return NodeReport::Unsupported,
            "old" => return NodeReport::Listed(DirectoryList::default()),
            _ => {}
        }
        let (word, owner) = word.split_once('@').unwrap_or((word, "shop/db/db"));
        let (name, is_committed) = (word.trim_matches(['~', '*']).to_owned(), word.ends_with('*'));
        if let [namespace, claim, uid] = Vec::from_iter(owner.split('/'))[..] {
            let owner = json!({"namespace": namespace, "claim": claim, "claimUid": uid});
            list.identities.insert(name.clone(), object(json!({"owner": owner})));
        }
        if word.starts_with('~') {
            list.kept.insert(
                name,
                KeptDirectory { since: Some(crate::testing::at(200)), until: None, is_committed },
            );
        } else {
            list.used.extend(is_committed.then(|| name.clone()));
            list.directories.push(name);
        }
    }
    NodeReport::Listed(list)
}

fn with_nodes(reports: &[&str], facts: Facts) -> Facts {
    let nodes = reports.iter().zip(1..).map(|(text, number)| (format!("n{number}"), report(text)));
    Facts { nodes: nodes.collect(), ..facts }
}

fn question(goal: Goal, directory: &str) -> Question {
    let directories = Vec::from_iter((!directory.is_empty()).then(|| directory.to_owned()));
    Question { goal, directories, ..Question::default() }
}

#[test]
fn only_lost_data_is_restored_even_if_a_new_machine_has_the_old_name() {
    // The reports of n1 and n2, and the named directory.
    for (nodes, named, expected) in [
        (["", ""], "", "a2"),
        (["down", ""], "", "a2"),
        (["silent", ""], "", "Refuse: the node does not answer"),
        (["db", "down"], "", "Keep"),
        (["~db", ""], "", "back db from n1"),
        (["kubelet", ""], "", "Refuse: the node does not report"),
        (["down", "down"], "", "Refuse: node n2 does not answer"),
        (["down", "db--fffffffffffff*"], "", "db--fffffffffffff"),
        (["down", "db--fffffffffffff"], "", "Refuse: it is not certain"),
        (["down", "db--1*"], "", "db--1"),
        (["down", "db--2 db--1*"], "", "Refuse: it is not certain"),
        (["down", "db--2 db--1*"], "db--2", "db--2"),
        (["db", "db--1"], "", "Keep"),
        (["db", "db--1*"], "", "Refuse: its node has data"),
    ] {
        let facts = with_nodes(&nodes, Facts { was_restored: true, ..facts(&Value::Null) });
        let chosen = outcome(&choose(&question(Goal::Recover, named), &subject("db"), &facts));
        assert!(chosen.starts_with(expected), "{nodes:?}: {chosen}");
    }
}

/// Returns the volume `db` after it has gone from `db` by `db--3` on `n2` to `db--5` on `n1`, and facts with a backup of `saved`.
/// `restore`: the generation that a restore has created.
fn moved(saved: &str, restore: Option<&str>, nodes: &[&str]) -> (Subject, Facts) {
    let Subject::Volume(mut volume) = subject("db") else { unreachable!() };
    volume.spec.as_mut().unwrap().local.as_mut().unwrap().path = "/volumes/db--5".into();
    let from = Some(Place { node: "n2".into(), directory: "db--3".into() });
    Transfer { id: "5".into(), volume: "db".into(), phase: Phase::Done, from, ..Transfer::default() }
        .write(&mut volume);
    let owner = json!({"namespace": "shop", "claim": "db", "claimUid": "db"});
    let origin = restore.map(|id| {
        json!({"volume": "db", "transfer": id, "owner": owner, "backup": "b", "replacedNode": "n2", "replacedDirectory": "db--3"})
    });
    let backup = json!({"id": "b", "namespace": "shop", "claim": "db", "claimUid": "db", "directory": saved,
        "at": crate::testing::at(100)});
    let record = json!({"volume": "db", "origin": origin, "backups": Vec::from_iter((!saved.is_empty()).then_some(backup))});
    (Subject::Volume(volume), with_nodes(nodes, Facts { records: vec![object(record)], ..Facts::default() }))
}

#[test]
fn a_lost_volume_gets_the_newest_of_its_backups_and_earlier_directories() {
    // The directory of the backup, the last restore, the reports of n2 and n3.
    for (saved, restore, nodes, expected) in [
        ("db", None, ["~db--3", "~db"], "back db--3 from n2"),
        ("db--3", None, ["~db--3", ""], "back db--3 from n2"),
        ("", None, ["~db--3", ""], "back db--3 from n2"),
        ("db", None, ["db--3", ""], "back db--3 from n2"),
        ("db", None, ["", "~db"], "back db from n3"),
        ("db--5", None, ["~db--3", ""], "b"),
        ("db--3", None, ["", "~db"], "b"),
        ("", None, ["", ""], "NoData"),
        // A restore has given the earlier data up.
        ("db", Some("5"), ["~db--3", "down"], "b"),
        ("db", Some("3"), ["~db--3", "~db"], "back db--3 from n2"),
        ("db", Some("3"), ["", "~db"], "b"),
        // The copy of a move that may have failed.
        ("db", None, ["", "~db--2"], "Refuse: it is not certain"),
        ("db", None, ["~db--3", "~db--2"], "back db--3 from n2"),
        // Nodes that have not answered count only if they can have newer data.
        ("db--3", None, ["down", ""], "Refuse: node n2 does not answer"),
        ("", None, ["down", ""], "Refuse: node n2 does not answer"),
        ("db", None, ["", "down"], "Refuse: node n3 does not answer"),
        ("db", None, ["", "old"], "Refuse: node n3 does not list"),
        ("db", None, ["~db--3", "down"], "back db--3 from n2"),
        ("db--3", None, ["old", "down"], "b"),
        ("db--5", None, ["down", "down"], "b"),
        // The volume has had other claims.
        ("db", None, ["~db--3@bank/db/other", ""], "b"),
        ("db", None, ["~db--3@shop/db/earlier", ""], "b"),
        ("db", None, ["~db--3@", ""], "Refuse: it is not certain"),
    ] {
        let (subject, facts) = moved(saved, restore, &["down", nodes[0], nodes[1]]);
        for goal in [Goal::Recover, Goal::Backup] {
            let chosen = outcome(&choose(&question(goal, ""), &subject, &facts));
            let is_right = chosen == expected || (expected.len() > 1 && chosen.starts_with(expected));
            assert!(is_right, "{saved} {restore:?} {nodes:?} {goal:?}: {chosen}");
        }
    }
}

#[test]
fn restored_servers_prefer_an_earlier_directory_only_to_backups_that_they_have_read() {
    for (was_restored, target_id, named, expected) in [
        (true, "own", "", "back db--3"),
        (true, "other", "", "Refuse: the servers were restored"),
        (true, "", "", "Refuse: the servers were restored"),
        (true, "", "db--3", "back db--3"),
        (false, "", "", "back db--3"),
    ] {
        let (subject, mut facts) = moved("db", None, &["down", "~db--3", ""]);
        let backup = &mut Arc::make_mut(&mut facts.records[0]).backups[0];
        (backup.target, backup.began_at) = ("own".into(), Some(jiff::Timestamp::UNIX_EPOCH));
        let facts = Facts { was_restored, target_id: target_id.into(), ..facts };
        let chosen = outcome(&choose(&question(Goal::Recover, named), &subject, &facts));
        assert!(chosen.starts_with(expected), "{was_restored} {target_id:?} {named:?}: {chosen}");
    }
}

#[test]
fn a_backup_does_not_precede_a_newer_directory_while_the_node_may_be_lost() {
    for (saved, expected) in [("db", "Refuse: the node does not answer"), ("db--5", "b")] {
        let (subject, facts) = moved(saved, None, &["silent", "~db--3", ""]);
        let chosen = outcome(&choose(&question(Goal::Backup, ""), &subject, &facts));
        assert!(chosen.starts_with(expected), "{saved}: {chosen}");
    }
}

#[test]
fn each_entry_of_the_list_can_be_named_and_no_other() {
    let nodes = ["db--5", "~db--3 ~db--1@bank/db/other", "~db ~gone@shop/db/earlier ~far@shop/far/far"];
    let (subject, facts) = moved("db", Some("5"), &nodes);
    let listed = choose(&question(Goal::List, ""), &subject, &facts).candidates;
    let names = Vec::from_iter(listed.iter().map(|candidate| candidate.text.split(' ').nth(1).unwrap()));
    assert_eq!(names, ["db--3", "db", "gone", "b"]);
    for (goal, named, expected, has_warning) in [
        (Goal::Backup, "", "b", false),
        (Goal::TakeBack, "", "back db--3 from n2", false),
        (Goal::Backup, "db", "back db from n3", false),
        (Goal::Backup, "gone", "back gone from n3", true),
        (Goal::Backup, "db--1", "Refuse: shop/db has no", false),
        (Goal::Backup, "far", "Refuse: shop/db has no", false),
        (Goal::Recover, "db", "Keep", false),
    ] {
        let verdict = choose(&question(goal, named), &subject, &facts);
        assert!(outcome(&verdict).starts_with(expected), "{named}: {verdict:?}");
        assert_eq!(verdict.warning.is_some(), has_warning, "{named}");
    }
}

#[test]
fn a_deleted_claim_gets_the_data_that_its_node_keeps() {
    for (saved, nodes, expected) in [
        ("db--5", ["~db--5*", ""], "back db--5 from n1"),
        ("", ["~db--5*", "~db--3*"], "back db--5 from n1"),
        ("db--5", ["~db--5*@shop/db/undone", ""], "back db--5 from n1"),
        ("db--5", ["", "~db--3*"], "b"),
        ("db--5", ["db--5*@bank/db/next", ""], "b"),
        ("db--5", ["down", ""], "Refuse: node n1 does not answer"),
        ("db--5", ["~db--5@", ""], "Refuse: it is not certain"),
        ("db--5", ["~db--5*", "~other@shop/db/later"], "Refuse: the data of shop/db is of other claims"),
    ] {
        let subject = Subject::Claim { namespace: "shop".into(), name: "db".into() };
        let chosen = outcome(&choose(&question(Goal::Backup, ""), &subject, &moved(saved, None, &nodes).1));
        assert!(
            chosen == expected || (expected.len() > 1 && chosen.starts_with(expected)),
            "{nodes:?}: {chosen}"
        );
    }
}
