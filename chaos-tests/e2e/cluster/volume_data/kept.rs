//! The data that nodes keep after restores, moves and deletions comes back, also where a backup is older.

use faults::api::is_ready;
use test_support::wait;

use super::application::SMALL;
use super::lab::{CLAIM, Lab, Rows, SHOP, assert_includes};
use super::losses::turn_off;
use super::moves;
use super::transfers::Volume;
use crate::cluster::support::local::text;
use crate::cluster::undo::lab::assert_contains;

/// Two restores in place do not hide the original data, and neither does the deletion of the claim.
pub fn restores_and_deletion() {
    let lab = Lab::start(1, SMALL);
    let volume = Volume::of_claim(&lab, CLAIM);
    let original = volume.directory().file_name().expect("a name").display().to_string();
    lab.back_up("volume backup -n shop");
    let newest = lab.await_writes();
    for _ in 0..2 {
        let old = volume.directory();
        lab.admin.succeeds("volume restore -n shop data-db-0 --in-place --yes");
        volume.assert_has_left(&old);
    }
    assert_contains(
        &lab.admin.succeeds("volume data -n shop data-db-0"),
        &[&format!("--directory {original} on node"), "replaced by a restore", "--backup"],
    );
    lab.admin.succeeds(&format!("volume restore -n shop data-db-0 --to original --directory {original}"));
    lab.create_reader("original");
    assert_includes(&lab.rows("original"), &newest);
    lab.admin.succeeds(&format!("volume restore -n shop data-db-0 --in-place --directory {original} --yes"));
    lab.await_writes();
    assert_includes(&lab.rows("db-0"), &newest);

    let newest = lab.rows("db-0");
    lab.cluster.k("-n shop delete statefulset db --cascade=foreground");
    lab.cluster.k("-n shop delete pvc data-db-0");
    wait::until("the volume is deleted", || {
        lab.admin.get(&format!("/api/v1/persistentvolumes/{}", volume.name)).is_null()
    });
    lab.admin.succeeds("volume restore -n shop data-db-0 --to data-db-0");
    lab.create_reader(CLAIM);
    assert_includes(&lab.rows(CLAIM), &newest);
}

/// The copy on the old node of a move outlives the new node.
pub fn moves() {
    let lab = Lab::start(1, SMALL);
    lab.back_up("volume backup -n shop");
    let (moved, lost) = move_without_backup(&lab);
    turn_off(&lab, lost);
    wait::until("the node is not ready", || !is_ready(&lab.admin.get(&format!("/api/v1/nodes/{lost}"))));
    let refused = lab.admin.run("volume restore -n shop data-db-0 --in-place --yes");
    assert_contains(&text(&refused), &["may still run the pods"]);
    assert!(!refused.status.success());
    lab.admin.succeeds(&format!("volume restore --node {lost} --yes"));
    lab.await_writes();
    assert_includes(&lab.rows("db-0"), &moved);
}

/// Undo finds the copy of a move, if the node with the data of the deleted claim is gone.
pub fn undo() {
    let lab = Lab::start(1, SMALL);
    lab.back_up("volume backup -n shop");
    let (moved, lost) = move_without_backup(&lab);
    lab.admin.delete(SHOP);
    wait::until("the namespace and its volume are deleted", || {
        lab.admin.get(SHOP).is_null() && lab.admin.list("/api/v1/persistentvolumes").is_empty()
    });
    turn_off(&lab, lost);
    lab.cluster.k(&format!("delete node {lost}"));
    lab.admin.succeeds("undo namespace/shop --yes");
    lab.await_writes();
    assert_includes(&lab.rows("db-0"), &moved);
}

/// `keep-data=false` also erases the copy of an earlier move, which undo would otherwise restore.
pub fn erasure() {
    let lab = Lab::start(1, SMALL);
    move_without_backup(&lab);
    assert_contains(&lab.admin.succeeds("volume data -n shop data-db-0"), &["--directory"]);
    lab.cluster.k("-n shop annotate pvc data-db-0 trireme.io/keep-data=false");
    lab.admin.delete(SHOP);
    wait::until("the volume is deleted", || lab.admin.list("/api/v1/persistentvolumes").is_empty());
    let left = text(&lab.admin.run("volume data -n shop data-db-0"));
    assert!(!left.contains("--directory pvc-"), "{left}");
    let undone = lab.admin.run("undo namespace/shop --yes");
    assert!(!undone.status.success(), "{}", text(&undone));
}

/// Returns the rows from before the move, and the new node. The lab has no schedule, so the move starts no backup.
fn move_without_backup(lab: &Lab) -> (Rows, &'static str) {
    let rows = lab.await_writes();
    moves::drain(lab, None);
    (rows, lab.nodes()[0])
}
