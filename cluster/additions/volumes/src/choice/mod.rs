//! Chooses the data that a claim gets. [`choose`] is a pure function of a [`Question`] and of the [`Facts`].
//!
//! Invariants
//! - Unless the user names a backup, the choice is the newest data of the claim that still exists. A doubt is a refusal.
//! - Data that a node reports is replaced only if the user asks for a backup or names a directory.
//! - A claim gets no data of another namespace.
//!
//! `question` has the input and the output, and `lineage` the history of a volume's data. `backups` chooses among backups, and
//! `directories` among the data on nodes.

mod backups;
mod directories;
mod lineage;
mod question;
#[cfg(test)]
mod tests;

pub use lineage::Lineage;
pub use question::{Action, Entry, Facts, Goal, NodeReport, Plan, Question, Subject, Verdict};

/// Decides for one subject of a question.
pub fn choose(question: &Question, subject: &Subject, facts: &Facts) -> Verdict {
    let volume = match subject {
        Subject::Volume(volume) => volume,
        Subject::Claim { namespace, name } => {
            return backups::for_deleted_claim(question, namespace, name, facts);
        }
    };
    let lineage = Lineage::new(volume, facts);
    let on_nodes = match question.goal {
        Goal::Recover => directories::recover(question, &lineage),
        Goal::TakeBack => Some(directories::take_back(&lineage)),
        Goal::Backup if question.backups.is_empty() => directories::object_to_backup(&lineage),
        Goal::Backup | Goal::ClosestTo(_) => None,
    };
    on_nodes.unwrap_or_else(|| backups::choose(question, &lineage))
}
