//! The kinds of the group `trireme.io`. Their schemas are generated from the types, so the comments of fields are the text of
//! `kubectl explain`.
//!
//! | kind | who writes it | meaning |
//! |---|---|---|
//! | [`VolumeBackup`] | users, servers | a request for a backup, or a backup that exists |
//! | [`VolumeTransfer`] | users, servers | a move or a restore |
//! | [`BackupTarget`] | administrators | the target of another cluster, attached for reading |
//! | [`VolumeRepository`] | servers | the record of one volume's backups, and their lock |
//! | [`VolumeJob`] | servers; its node writes the status | work for a node |
//!
//! `kind` has what all share, and `definitions` their CustomResourceDefinitions and roles.

mod backup;
mod definitions;
mod job;
mod kind;
mod repository;
mod target;
mod transfer;

pub use backup::{BackupSpec, BackupStatus, VolumeBackup};
pub use definitions::objects;
pub use job::{JobSpec, VolumeJob, VolumeJobStatus};
pub use kind::{Progress, State, is_generated, mark_generated};
pub use repository::{
    ATTACHED, Activity, Backup, BackupFailure, CANCEL_REQUEST, CHECKING, Damage, Record, TrialResult,
    VolumeRepository, split_attached,
};
pub use target::{BackupTarget, TargetSpec, TargetStatus};
pub use transfer::{RestoreSpec, TransferSpec, TransferStatus, VolumeTransfer};
