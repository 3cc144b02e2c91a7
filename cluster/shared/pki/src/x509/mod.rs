//! Formats of certificates: subjects, templates and metadata.

pub(crate) mod identity;
pub(crate) mod inspect;
pub(crate) mod leaf;
pub(crate) mod presented;
pub(crate) mod subject;
pub(crate) mod templates;
