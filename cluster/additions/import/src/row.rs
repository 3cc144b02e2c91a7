//! Contents of an old cluster's database.

/// Key prefix of all Kubernetes objects (kube-apiserver's default of `--etcd-prefix`).
pub const PREFIX: &str = "/registry/";

/// Newest value of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub key: String,
    pub value: Vec<u8>,
    /// Revision of the last change.
    pub revision: u64,
    /// Revision that created the key.
    pub create_revision: u64,
}

/// All keys with [`PREFIX`].
#[derive(Debug)]
pub struct Rows {
    /// In the order of the keys.
    pub rows: Vec<Row>,
    /// Newest revision of the database.
    pub revision: u64,
    /// True if a checksum of the whole file was verified.
    pub verified: bool,
}
