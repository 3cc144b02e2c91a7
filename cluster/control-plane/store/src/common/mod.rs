//! Small parts that the whole store shares.

pub(crate) mod batch_delay;
pub(crate) mod codec;
pub(crate) mod locks;
pub(crate) mod member;
pub(crate) mod metrics;
pub(crate) mod version;
