//! Reserves the names of claims while `trireme undo` swaps their volumes. Otherwise a StatefulSet or a GitOps tool could
//! create a deleted claim again before undo does. This is coordination, not authorization: clients choose their field manager.

use crate::managers::RESTORE;
use api::Status;
use api::annotations::{RESERVED_CLAIMS, SWAP_LEASE};
use api::json::Value;
use jiff::Timestamp;
use store::Precondition;

use registry::admission::Attributes;
use registry::write::{Stored, TxnAdditions};

/// A Lease reserves nothing while its `renewTime` is further than this in the past or in the future.
const MAX_RESERVATION_SECONDS: i64 = 600;

pub fn check(attributes: &Attributes<'_>, additions: &mut TxnAdditions) -> Result<(), Status> {
    if attributes.write.manager.starts_with(RESTORE) {
        return Ok(());
    }
    let key = format!("/coordination.k8s.io/leases/{}/{SWAP_LEASE}", attributes.namespace());
    // The precondition is needed because the view may be older than the reservation.
    let precondition = match Stored::read(attributes.view, &key)? {
        // Not 409: controllers conclude from that code that the claim exists.
        Some(lease) if reserves(&lease.value, attributes.name, Timestamp::now()) => {
            return Err(attributes.forbid(format!(
                "the name is reserved by the Lease {SWAP_LEASE} while `trireme undo` swaps the volume; try again later"
            )));
        }
        Some(lease) => lease.precondition(),
        None => Precondition::Absent { key },
    };
    additions.preconditions.push(precondition);
    Ok(())
}

fn reserves(lease: &Value, claim: &str, now: Timestamp) -> bool {
    let Some(renewed) = lease["spec"]["renewTime"].as_str().and_then(api::meta::parse_time) else {
        return false;
    };
    let duration = lease["spec"]["leaseDurationSeconds"].as_i64().unwrap_or_default();
    let age = now.duration_since(renewed).as_secs();
    let names = lease["metadata"]["annotations"][RESERVED_CLAIMS].as_str().unwrap_or_default();
    (-MAX_RESERVATION_SECONDS..duration.min(MAX_RESERVATION_SECONDS)).contains(&age)
        && names.split_whitespace().any(|name| name == claim)
}
