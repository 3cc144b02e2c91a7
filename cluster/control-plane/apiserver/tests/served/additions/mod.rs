//! The parts of the additions that run in a server.

mod backup_hooks;
mod delete_protection;
mod drain_predictions;
mod history;
mod history_gaps;
mod kept_volumes;
mod pod_replacements;
mod restore_admission;
