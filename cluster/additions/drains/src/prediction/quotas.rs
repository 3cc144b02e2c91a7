//! ResourceQuotas, whose usage changes with each evicted and each new pod.

use std::collections::HashMap;

use api::json::{Value, json, members};
use api::{formats::quantity::Quantity, meta};
use kinds::admission::quota::{self, GroupResource, Refusal};
use scheduler::state::pod_info::PodInfo;

const PODS: GroupResource = GroupResource { group: "", plural: "pods" };

/// Quotas by namespace.
#[derive(Default)]
pub(super) struct Quotas(HashMap<String, Vec<Value>>);

impl Quotas {
    pub fn add(&mut self, quota: Value) {
        self.0.entry(meta::namespace(&quota).to_owned()).or_default().push(quota);
    }

    /// Frees the share of a pod that is gone.
    pub fn release(&mut self, pod: &Value) {
        let quotas = self.0.get_mut(meta::namespace(pod)).into_iter().flatten();
        for quota in quotas.filter(|quota| quota::counts(quota, PODS, pod)) {
            let freed = quota::usage(PODS, pod);
            let rest = members(quota, "status.used").filter_map(|(name, used)| {
                Some((name.to_string(), Quantity::from_json(used).ok()?.minus(freed.get(name.as_str())?)))
            });
            set_used(quota, rest.collect::<Vec<_>>());
        }
    }

    /// Counts a new pod, unless it exceeds a quota.
    pub fn charge(&mut self, pod: &PodInfo) -> Result<(), Refusal> {
        let Some(quotas) = self.0.get_mut(pod.namespace()) else { return Ok(()) };
        let pod = json!(*pod.pod);
        let mut charged = quotas.clone();
        for quota in &mut charged {
            match quota::charge(quota, PODS, &pod, None) {
                Ok(used) => set_used(quota, used.into_iter().flatten()),
                Err(exceeded @ Refusal::Exceeded { .. }) => return Err(exceeded),
                // A dry run finds the other refusals, after the defaults of LimitRanges.
                Err(_) => {}
            }
        }
        *quotas = charged;
        Ok(())
    }
}

fn set_used(quota: &mut Value, amounts: impl IntoIterator<Item = (String, Quantity)>) {
    for (name, amount) in amounts {
        quota["status"]["used"][name.as_str()] = amount.to_string().into();
    }
}
