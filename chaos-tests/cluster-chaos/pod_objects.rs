//! Records when the API first showed each pod of the applications as deleted, and as gone.

use std::collections::BTreeMap;

use faults::api::text;
use faults::{Api, Background, Clock};

use crate::workload::PODS;

/// Seconds between two lists.
const INTERVAL: f64 = 1.0;

/// The end of a Pod object. Each time is that of the response, so the event happened no later.
#[derive(Clone, Copy, Debug, Default)]
pub struct PodEnd {
    /// The object had a deletion timestamp, or was gone.
    pub deleted: Option<f64>,
    pub gone: Option<f64>,
}

/// By uid.
pub type PodEnds = BTreeMap<String, PodEnd>;

pub fn follow(api: Api, clock: Clock) -> Background<PodEnds> {
    Background::start(move |stop| {
        let mut ends = PodEnds::new();
        while stop.pause(INTERVAL) {
            // While the API is unavailable, the next list that succeeds has the changes.
            let Ok(pods) = api.list(PODS) else { continue };
            let now = clock.now();
            let listed = pods
                .iter()
                .map(|pod| (text(pod, "/metadata/uid"), pod["metadata"]["deletionTimestamp"].is_string()));
            let is_deleting: BTreeMap<&str, bool> = listed.collect();
            is_deleting.keys().for_each(|uid| _ = ends.entry((*uid).to_owned()).or_default());
            for (uid, end) in &mut ends {
                let state = is_deleting.get(uid.as_str());
                end.deleted = end.deleted.or((state != Some(&false)).then_some(now));
                end.gone = end.gone.or(state.is_none().then_some(now));
            }
        }
        ends
    })
}
