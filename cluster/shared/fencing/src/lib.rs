//! The fencing protocol: all decisions on which it depends that a fenced pod runs at most once. No I/O; time is an argument.
//!
//! A node *declares* [`Terms`] in the status of a pod. From then on, the pod runs only while the node holds a recent *promise*: from
//! the servers, or from a majority of its witnesses. The servers *release* the pod, so that it can be replaced, only after they have
//! found a moment at which all promises had run out.
//!
//! Invariant: no container of a released pod runs. It follows from these rules, which `chaos-tests/fencing-model` checks:
//!
//! 1. A promise counts from before its request on the node, and from after its grant elsewhere. So the node's view ends first.
//! 2. The pod's guard has a deadline for all terms that the API may hold, before they are written.
//! 3. A deadline that has passed is final. The pod starts again only after a new write to its status has succeeded.
//! 4. Each such write, and each release, is conditional on the pod's resource version. So only one of them succeeds.
//! 5. The servers ask everyone twice. Two equal answers prove that no promise was granted up to the moment between the rounds.
//! 6. The witnesses that consent include one of each majority.
//!
//! Map
//! - `terms.rs` the content of a declaration
//! - `promises.rs` promises that a node has received; `fence.rs` the deadline of one pod
//! - `ledger.rs` promises that a witness has granted; `release.rs` the decision of the servers
//! - `sabotage.rs` deliberate bugs for the model check and the simulator

mod fence;
mod ledger;
mod promises;
mod release;
pub mod sabotage;
mod terms;
#[cfg(test)]
mod tests;

pub use fence::{Deadline, Fence};
pub use ledger::{Ledger, Silence, Statement};
pub use promises::Promises;
pub use release::{Answers, may_release, release_delay};
pub use terms::{Limits, Terms, Witness};
