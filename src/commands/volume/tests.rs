//! Decisions of the commands, on fixed objects.

use clap::Parser;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolume, PersistentVolumeClaim};
use rules::volume_backups::{BACKUP_REQUEST, BackupFailure, RECORD_KEY};
use rules::volume_transfer::Source;
use rules::volumes::{LOCAL_PROVISIONER, PROVISIONED_BY, annotate};
use serde_json::{from_value, json};

use super::follow::Progress;
use super::inventory::{Inventory, Volume};
use super::{Action, backup, lost, transfer};

fn volume(name: &str) -> PersistentVolume {
    let annotations = json!({PROVISIONED_BY: LOCAL_PROVISIONER, "trireme.io/node": "n1"});
    let spec = json!({"local": {"path": format!("/volumes/{name}")}, "claimRef": {"namespace": "shop", "uid": name}});
    from_value(json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec})).unwrap()
}

fn claim((name, source): (&str, Option<&str>)) -> PersistentVolumeClaim {
    let source = source.map(|name| json!({"apiGroup": "trireme.io", "kind": "VolumeBackup", "name": name}));
    from_value(json!({"metadata": {"namespace": "shop", "name": name, "uid": name}, "spec": {"dataSourceRef": source}})).unwrap()
}

fn record(volume: &str, namespace: &str, claim: &str, ids: &[&str]) -> ConfigMap {
    let backups: Vec<_> = ids
        .iter()
        .map(|id| json!({"id": id, "namespace": namespace, "namespaceUid": namespace, "claim": claim}))
        .collect();
    from_value(json!({"data": {RECORD_KEY: json!({"volume": volume, "backups": backups}).to_string()}}))
        .unwrap()
}

/// Returns four volumes, of which `copy` and `db` have a backup from the start of 1970.
pub fn shop() -> Inventory {
    let claims = [("copy", Some("s/db/a1")), ("db", None), ("forged", Some("s/vault/e1")), ("new", None)];
    let records = [
        record("db", "shop", "db", &["a2", "a1"]),
        record("deleted", "shop", "gone", &["b2", "b1"]),
        record("earlier", "shop", "new", &["c1"]),
        record("vault", "bank", "db", &["e1"]),
        // The volume has served another tenant.
        record("new", "bank", "new", &["f1"]),
    ];
    let namespaces = [from_value(json!({"metadata": {"name": "shop", "uid": "shop"}})).unwrap()];
    Inventory::join(
        claims.map(|(name, _)| volume(name)).into(),
        claims.map(claim).into(),
        &namespaces,
        &records,
    )
}

fn named(claim: &str) -> Volume {
    shop().narrow(Some("shop"), Some(claim)).volumes.remove(0)
}

#[test]
fn a_backup_of_another_claim_is_never_the_default() {
    for (claim, id, expected) in [
        ("db", None, "a2"),
        ("pvc/db", Some("a1"), "a1"),
        ("db", Some("a"), "several backups"),
        ("db", Some("e1"), "shop/db has no backup"),
        ("gone", None, "b2"),
        ("copy", None, "a1"),
        ("forged", None, "shop/forged has no backup"),
        ("new", None, "the backups of shop/new are of earlier claims"),
        ("new", Some("c"), "c1"),
        ("new", Some(""), "shop/new has no backup"),
    ] {
        let inventory = shop().narrow(Some("shop"), Some(claim));
        let found =
            inventory.named_backup(id).map_or_else(|error| error.to_string(), |own| own.facts.id.clone());
        assert!(found.starts_with(expected), "{claim} {id:?}: {found}");
    }
    assert_eq!(Inventory::join(Vec::new(), Vec::new(), &[], &[ConfigMap::default()]).damaged.len(), 1);
}

#[test]
fn only_lost_data_is_restored_even_if_a_new_machine_has_the_old_name() {
    for (claim, state, is_ready, expected) in [
        ("db", "missing", true, "Restore"),
        ("db", "unreachable", false, "Restore"),
        ("db", "unreachable", true, "Doubtful"),
        ("db", "inPlace", false, "Intact"),
        ("db", "kept", true, "Doubtful"),
        ("db", "unknown", false, "Doubtful"),
        ("new", "missing", false, "NoBackup"),
    ] {
        let verdict = format!("{:?}", lost::judge(&named(claim), state, is_ready));
        assert!(verdict.starts_with(expected), "{claim} {state} {is_ready}: {verdict}");
    }
}

#[test]
fn a_repeated_request_resumes_and_a_changed_volume_is_refused() {
    let mut db = named("db");
    let seen = db.object.clone();
    let source = Source::Backup(db.last_backup.as_ref().unwrap().reference());
    let first = transfer::request(&mut db.object, &seen, &source, None).unwrap();
    assert_eq!(transfer::request(&mut db.object, &seen, &source, None).unwrap(), first);
    assert_eq!(lost::judge(&db, "missing", false), lost::Verdict::Running);
    assert_eq!(lost::judge(&db, "inPlace", true), lost::Verdict::Running, "the node has returned");
    assert!(transfer::request(&mut db.object, &seen, &Source::Node, None).is_err());
    assert!(transfer::request(&mut volume("other"), &seen, &source, None).is_err());
}

#[test]
fn an_earlier_result_does_not_answer_a_request_for_a_backup() {
    let Volume { mut object, mut record, .. } = named("db");
    annotate(&mut object.metadata, BACKUP_REQUEST, "2");
    record.completed_request = Some("1".to_owned());
    assert!(matches!(backup::progress(&object, &record), Progress::Running(..)));
    record.completed_request = Some("2".to_owned());
    assert!(matches!(backup::progress(&object, &record), Progress::Done(_)));
    record.failure = Some(BackupFailure { at: Timestamp::UNIX_EPOCH, reason: "full".to_owned() });
    assert_eq!(backup::progress(&object, &record), Progress::Failed("backup failed: full".to_owned()));
}

#[test]
fn a_restore_has_exactly_one_mode() {
    #[derive(Parser)]
    struct Line {
        #[command(subcommand)]
        action: Action,
    }
    let is_valid = |rest: &str| {
        Line::try_parse_from(format!("volume restore {rest}").split(' '))
            .is_ok_and(|line| matches!(line.action, Action::Restore(_)))
    };
    for rest in ["db --to b", "db --in-place --backup a", "--node n -n shop", "--all --yes"] {
        assert!(is_valid(rest), "{rest}");
    }
    for rest in ["db", "--in-place", "--to b", "db --all", "db --to b --in-place", "--node n --backup a"] {
        assert!(!is_valid(rest), "{rest}");
    }
}
