//! Deliberate bugs, with which the model test proves that it would detect them. Only this crate's tests can choose one.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// An absent target is empty, and a rollback deletes all files that it does not know.
    TargetTrusted,
    /// The backups of a volume belong to its present claim.
    TenantsIgnored,
    /// Only the volume's own node is asked for its data.
    OtherNodesIgnored,
    /// Stored data is not read back.
    NothingReadBack,
    /// A restore does not change which backup is the newest.
    OriginsIgnored,
}

#[cfg(test)]
thread_local! {
    pub static CHOSEN: std::cell::Cell<Option<Sabotage>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub fn is(sabotage: Sabotage) -> bool {
    CHOSEN.get() == Some(sabotage)
}

#[cfg(not(test))]
pub fn is(_: Sabotage) -> bool {
    false
}
