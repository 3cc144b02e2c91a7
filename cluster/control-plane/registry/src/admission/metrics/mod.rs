//! Metrics of admission webhooks and policies.

mod policies;
mod webhooks;

pub use policies::PolicyMetrics;
pub(super) use webhooks::CallOutcome;
pub use webhooks::WebhookMetrics;
