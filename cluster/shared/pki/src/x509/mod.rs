//! Formats of certificates: DER, subjects, templates and metadata.

pub(crate) mod der;
pub(crate) mod identity;
pub(crate) mod inspect;
pub(crate) mod presented;
pub(crate) mod subject;
pub(crate) mod templates;
