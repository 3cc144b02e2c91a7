//! Compares the verdicts of `trireme why` before and after an upgrade. A server judges the cluster. A node may read only its
//! own objects, so it judges itself and its pods.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use client::Api;
use faults::monitor::verdicts::{check_recovered, newly_broken};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use kube::api::ListParams;
use why::{Answer, Name, Problem, Report, Scope, Verdict};

use super::service::Service;
use super::{health, plan};
use crate::commands::status::answers_of_node;
use crate::daemons::{agent, server};
use terminal::requests::api_error;
use terminal::{errors, progress};

const INTERVAL: Duration = Duration::from_secs(2);
/// Time for which the result of the comparison must stay the same.
const STEADY: Duration = Duration::from_secs(10);
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const CONCURRENT_PODS: usize = 8;

#[derive(Clone, Copy)]
enum Reader<'a> {
    Server(&'a server::Settings),
    Node(&'a agent::Settings),
}

/// The verdict before the upgrade.
pub struct Baseline<'a> {
    reader: Reader<'a>,
    report: Report,
}

#[derive(Debug, PartialEq, Eq)]
enum Change {
    NotWorse,
    /// Something can no longer be read.
    Unread(String),
    /// Something that was healthy has this problem.
    Worse(String),
}

impl<'a> Baseline<'a> {
    pub fn read(services: &'a [Service]) -> Result<Self> {
        let server = services.iter().find_map(|service| service.settings.server.as_ref());
        let agent = services.iter().find_map(|service| service.settings.agent.as_ref());
        let reader =
            server.map(Reader::Server).or(agent.map(Reader::Node)).context("no service is started")?;
        progress::step("verdict before", || Ok(Baseline { reader, report: reader.read() }))
    }

    /// Prints both verdicts. Returns an error if a new problem lasts for `timeout`.
    pub fn compare(&self, timeout: Duration) -> Result<()> {
        let mut after = self.report.clone();
        let result = progress::step("verdict after", || match self.watch(timeout, &mut after) {
            Change::Worse(problem) => anyhow::bail!("a new problem lasts: {problem}"),
            Change::Unread(problem) => Ok(Some(problem)),
            Change::NotWorse => Ok(None),
        });
        let (scope, command) = match self.reader {
            Reader::Server(_) => ("the cluster", "trireme why -A"),
            Reader::Node(_) => {
                ("this node and its pods", "trireme why -A, with an administrator's kubeconfig")
            }
        };
        println!("Verdict on {scope}: {} before, {} after.", self.report.verdict, after.verdict);
        newly_broken(&self.report, &after).iter().for_each(|problem| println!("  newly broken: {problem}"));
        if let Ok(Some(problem)) = &result {
            println!("  no longer known: {problem}");
        }
        if after.verdict != Verdict::Healthy {
            println!("  Details: {command}");
        }
        result.map(drop)
    }

    fn watch(&self, timeout: Duration, after: &mut Report) -> Change {
        let start = Instant::now();
        let (mut was_well, mut since) = (true, start);
        loop {
            *after = self.reader.read();
            let change = change(&self.report, after);
            let is_well = change == Change::NotWorse;
            if is_well != was_well {
                (was_well, since) = (is_well, Instant::now());
            }
            if is_final(is_well, since.elapsed(), start.elapsed(), timeout) {
                return change;
            }
            std::thread::sleep(INTERVAL);
        }
    }
}

/// `steady`: the time for which `is_well` has had its value.
fn is_final(is_well: bool, steady: Duration, waited: Duration, timeout: Duration) -> bool {
    (steady >= STEADY && (is_well || waited >= timeout)) || waited >= timeout.saturating_add(STEADY)
}

/// Only objects that were healthy count: the new release may report an old fault that the previous one did not check.
fn change(before: &Report, after: &Report) -> Change {
    // The Jobs of a Plan wait and fail by design.
    let counted = before.objects.iter().filter(|judged| judged.object.namespace != plan::NAMESPACE);
    let healthy: HashSet<&Name> =
        counted.filter(|judged| judged.verdict == Verdict::Healthy).map(|judged| &judged.object).collect();
    let check = |counts: &dyn Fn(&Problem) -> bool| {
        let problems = after.problems.iter().filter(|problem| counts(problem)).cloned().collect();
        check_recovered(before, &Report { problems, ..Report::new("", &[]) })
    };
    let was_healthy = |problem: &Problem| {
        let mut objects = [&problem.object].into_iter().chain(&problem.affects);
        !is_unread(problem) && objects.any(|name| healthy.contains(name))
    };
    match (check(&was_healthy), check(&is_unread)) {
        (Err(problem), _) => Change::Worse(problem.to_string()),
        (Ok(()), Err(problem)) => Change::Unread(problem.to_string()),
        (Ok(()), Ok(())) => Change::NotWorse,
    }
}

fn is_unread(problem: &Problem) -> bool {
    problem.object.name.is_empty() && problem.verdict == Verdict::Unknown
}

impl Reader<'_> {
    /// Returns the verdict, which is unknown after an error.
    fn read(self) -> Report {
        let read = async {
            match self {
                Reader::Server(server) => {
                    Ok(why::verdict(&health::server_client(server)?, &Scope::Cluster).await)
                }
                Reader::Node(agent) => of_node(&health::agent_client(agent)?, &agent.name).await,
            }
        };
        health::block_on_within(READ_TIMEOUT, read)
            .unwrap_or_else(|error| Report::new("", &[unread("object", &errors::with_causes(&error))]))
    }
}

async fn of_node(client: &kube::Client, name: &str) -> Result<Report> {
    let node = Api::<Node>::all(client.clone()).get(name).await.map_err(api_error)?;
    let mut answers = answers_of_node(client, &node).await?;
    let own = ListParams::default().fields(&format!("spec.nodeName={name}"));
    let mut pods = Api::<Pod>::all(client.clone()).list(&own).await.map_err(api_error)?.items;
    // These are meant to end.
    pods.retain(|pod| {
        pod.metadata.deletion_timestamp.is_none()
            && pod.owner_references().iter().all(|owner| owner.kind != "Job")
    });
    let explain = |pod: Pod| {
        why::explain(client.clone(), ["pod".to_owned(), pod.namespace().unwrap_or_default(), pod.name_any()])
    };
    let mut explained = futures::stream::iter(pods).map(explain).buffered(CONCURRENT_PODS);
    while let Some(answer) = explained.next().await {
        answers.push(answer.unwrap_or_else(|status| unread("pod", &status.message)));
    }
    Ok(Report::new("", &answers))
}

fn unread(kind: &'static str, reason: &str) -> Answer {
    Answer::unknown(
        Name::new(kind, "", ""),
        format!("not checked: {reason}"),
        "Check the servers: trireme status",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_problem_of_a_healthy_object_is_worse() {
        let name = |kind| Name::new(kind, "shop", "a");
        let healthy = |kind| Answer::healthy(name(kind), "works", &[]);
        let broken = |kind| Answer::broken(name(kind), "fails", "");
        let unknown = |kind| Answer::unknown(name(kind), "waits", "");
        let worse = |text: &str| Change::Worse(text.to_owned());
        let own_job = Name::new("job", plan::NAMESPACE, "apply");
        for (before, after, expected) in [
            (healthy("pod"), healthy("pod"), Change::NotWorse),
            (healthy("pod"), broken("pod"), worse("pod/a in shop: fails")),
            (healthy("pod"), unknown("pod"), worse("pod/a in shop: waits")),
            (healthy("deployment"), broken("pod").via(name("deployment")), worse("pod/a in shop: fails")),
            (healthy("cronjob"), unknown("cronjob"), Change::NotWorse),
            (broken("pod"), broken("pod"), Change::NotWorse),
            (unknown("backup"), broken("backup"), Change::NotWorse),
            (healthy("node"), broken("pod"), Change::NotWorse),
            (unread("pod", "timeout"), broken("pod"), Change::NotWorse),
            (healthy("pod"), unread("pod", "timeout"), Change::Unread("pods: not checked: timeout".into())),
            (
                healthy("pod"),
                unread("secret", "timeout").via(name("pod")),
                Change::Unread("secrets: not checked: timeout".into()),
            ),
            (Answer::healthy(&own_job, "runs", &[]), Answer::broken(&own_job, "fails", ""), Change::NotWorse),
        ] {
            let [before, after] = [before, after].map(|answer| Report::new("", &[answer]));
            assert_eq!(change(&before, &after), expected, "{before}\n{after}");
        }
    }

    #[test]
    fn a_problem_gets_the_whole_timeout_to_end() {
        for (is_well, steady_s, waited_s, expected) in [
            (true, 9, 9, false),
            (true, 10, 10, true),
            (false, 119, 119, false),
            (false, 120, 120, true),
            (false, 2, 120, false),
            (true, 2, 120, false),
            (false, 2, 130, true),
        ] {
            let [steady, waited, timeout] = [steady_s, waited_s, 120].map(Duration::from_secs);
            assert_eq!(
                is_final(is_well, steady, waited, timeout),
                expected,
                "{is_well} {steady_s} {waited_s}"
            );
        }
    }
}
