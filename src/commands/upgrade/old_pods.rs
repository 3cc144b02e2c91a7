//! Names the pods of this machine whose shim or guard is of an earlier release. Those processes outlive upgrades.

use anyhow::Result;
use base::Version;
use futures::future::join_all;
use runtime::{DirectSandbox, ShimRelease};

use super::plan;
use crate::daemons::agent;

/// Prints the pods with their remedy, if there are any.
pub fn report(agent: &agent::Settings) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut old = runtime.block_on(async {
        let mut pods = DirectSandbox::list(&host::data_dir::runtime_root(&agent.data_dir)).await?;
        // The pod of a Plan's Job ends with the upgrade.
        let is_of_plan = |pod: &DirectSandbox| {
            pod.spec().namespace == plan::NAMESPACE && pod.spec().name.starts_with("apply-")
        };
        pods.retain(|pod| pod.running().next().is_some() && !is_of_plan(pod));
        let describe = async |pod: &DirectSandbox| {
            (format!("{}/{}", pod.spec().namespace, pod.spec().name), pod.release().await)
        };
        anyhow::Ok(join_all(pods.iter().map(describe)).await)
    })?;
    old.retain(|(_, release)| *release < ShimRelease::Reported(Version::current()));
    if old.is_empty() {
        return Ok(());
    }
    old.sort();
    println!("These pods have a shim or guard of an earlier release:");
    for (pod, release) in old {
        println!("  {pod} ({release})");
    }
    println!(
        "They keep working with {}. Replace them before the next release: delete each pod, or drain the node {}.",
        Version::current(),
        agent.name
    );
    Ok(())
}
