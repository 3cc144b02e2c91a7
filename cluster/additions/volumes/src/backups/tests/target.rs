//! The owner and the retention of a target, pins, and lost records.

use super::*;
use crate::retention::Retention;

#[tokio::test(start_paused = true)]
async fn a_restored_cluster_gets_the_target_only_if_its_original_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let (original, copy) = (Server::start(dir.path(), true).await, Server::start(dir.path(), true).await);
    copy.membership.lock().ids = ["2".to_owned()].into();
    let running = original.lock().await;
    tokio::select! {
        () = crate::backups::runs::owner::guard(&original.state) => unreachable!(),
        claimed = async { crate::backups::runs::owner::claim(&copy.state, &Lock::new("v")).await } => assert!(matches!(claimed, Err(VolumeError::NotOwner(_)))),
    }
    original.state.confirm(&running).await.unwrap();
    copy.lock().await;
    assert!(matches!(original.state.confirm(&running).await, Err(VolumeError::NotOwner(_))));
}

#[tokio::test]
async fn new_machines_keep_the_retention_of_the_target() {
    let (dir, api) = (tempfile::tempdir().unwrap(), testing::api().await);
    Server::start(dir.path(), true).await.store(14).await;
    for (rules, count, expected) in [
        (None, None, "last=14,hourly=24,daily=31"),
        (Some("monthly=6"), None, "monthly=6"),
        (None, None, "monthly=6"),
        (None, Some(3), "last=3,monthly=6"),
    ] {
        let mut state = testing::server_state(&api, ("s2", dir.path()), count, Membership::default);
        state.volumes.retention = rules.map(|rules: &str| rules.parse().unwrap());
        crate::backups::runs::owner::claim(&state, &Lock::new("v")).await.unwrap();
        assert_eq!(state.label().await.unwrap().unwrap().retention.unwrap().to_string(), expected);
    }
}

#[test]
fn pins_origins_and_damaged_backups_take_no_place_of_others() {
    let backups = ["damaged", "new", "pinned", "origin", "old"].map(|id| Backup {
        id: id.into(),
        is_pinned: id == "pinned",
        damage: (id == "damaged").then_some(Damage::Confirmed),
        ..Backup::default()
    });
    let expired = crate::backups::runs::deletion::expired(
        "last=1".parse::<Retention>().unwrap(),
        &Vec::from_iter(&backups),
        &["origin".to_owned()].into(),
    );
    assert_eq!(Vec::from_iter(expired), ["old"]);
}

#[tokio::test]
async fn a_pin_and_an_entry_survive_the_loss_of_either_copy() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), true).await;
    server.store(3).await;
    server.state.records.pin("v", &id("1"), true).await.unwrap();
    server.state.catalog("v").unwrap().delete(&id("2")).await.unwrap();
    scan::scan(&server.state, false).await.unwrap();
    let restored = Server::start(dir.path(), true).await;
    scan::scan(&restored.state, false).await.unwrap();
    crate::backups::runs::deletion::prune(&restored.state, &restored.lock().await, false).await.unwrap();
    assert_eq!(restored.sequences().await, [3, 2, 1]);
}

#[tokio::test]
async fn a_deleted_record_comes_back_from_the_catalog() {
    const OBJECT: &str = "/apis/trireme.io/v1/volumerepositories/v";
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path(), false).await;
    catalog::add(&server.state, "v", &Backup { id: id("1"), ..Backup::default() }).await.unwrap();
    let lose_and_await = async {
        let mut changes = server.state.records.changes();
        // The cache must have the record, or it would see no deletion.
        changes.next().await.unwrap();
        server.api.remove(OBJECT);
        server.api.wait(OBJECT, |record| record.is_some()).await;
    };
    let (_leader, leads) = watch::channel(false);
    tokio::select! {
        () = scan::run(&server.state, leads) => unreachable!(),
        () = lose_and_await => {}
    }
}
