//! Applies the plugins to the nodes: filters, scores, and the explanation if no node fits.

pub(crate) mod diagnosis;
pub(crate) mod filter;
pub(crate) mod score;
