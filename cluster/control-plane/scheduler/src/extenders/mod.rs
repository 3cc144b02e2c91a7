//! Extenders: HTTP services that filter and score nodes, review victims of preemption, and bind pods.
//!
//! A decision does no I/O. It returns a [`Question`], and is repeated with the [`Answers`]. `settings` has the configuration,
//! `results` the responses.

mod results;
mod settings;
#[cfg(test)]
mod tests;

pub(crate) use settings::ExtenderSettings;

use crate::state::{pod_info::PodInfo, resources::Resource};
use base::go_json::{self, Rules};
use client::ToValue;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use results::{BindingResult, FilterResult, HostPriority, Metadata, PreemptionResult};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::{collections::HashMap, sync::Arc};

/// Extenders score from 0 to 10, plugins from 0 to 100.
const SCORE_FACTOR: i64 = 10;
const MAX_RESPONSE_BYTES: usize = 256 << 20;

#[derive(Clone)]
pub struct Extender {
    settings: Arc<ExtenderSettings>,
    client: reqwest::Client,
    url: String,
}

/// Failure of an extender that is not ignorable.
#[derive(Debug, thiserror::Error)]
#[error("extender {url}: {reason}")]
pub struct ExtenderError {
    url: String,
    reason: String,
}

/// Victims of a preemption on one node.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    pub node: String,
    pub victims: Vec<Arc<PodInfo>>,
    /// Number of victims that their PodDisruptionBudgets do not allow.
    pub violations: usize,
}

#[derive(Debug, PartialEq)]
pub enum Question {
    /// Filter and score these nodes.
    Nodes(Vec<Arc<Node>>),
    /// Review these candidates, each with all pods of its node.
    Victims(Vec<(Candidate, Vec<Arc<PodInfo>>)>),
}

/// Results of the extenders for one pod. `None` is a question that has yet to be asked.
#[derive(Clone, Debug)]
pub struct Answers {
    pub nodes: Option<NodeAnswers>,
    pub victims: Option<VictimAnswer>,
}

/// Both maps are by node name.
#[derive(Clone, Debug, Default)]
pub struct NodeAnswers {
    /// The reason, and whether preemption may help.
    pub rejected: HashMap<String, (String, bool)>,
    pub scores: HashMap<String, i64>,
}

#[derive(Clone, Debug)]
pub enum VictimAnswer {
    Unchanged,
    Replaced(Vec<Candidate>),
}

impl Answers {
    /// Returns the answers that are known without asking.
    pub fn new(extenders: &[Extender], pod: &PodInfo) -> Self {
        let interested = || extenders.iter().filter(|own| own.is_interested(pod)).map(|own| &own.settings);
        let has_no_node_verb =
            interested().all(|own| own.filter_verb.is_empty() && own.prioritize_verb.is_empty());
        Self {
            nodes: has_no_node_verb.then(NodeAnswers::default),
            victims: interested().all(|own| own.preempt_verb.is_empty()).then_some(VictimAnswer::Unchanged),
        }
    }

    /// Asks the extenders that are interested in the pod, one after the other.
    pub async fn ask(
        &mut self,
        extenders: &[Extender],
        pod: &PodInfo,
        question: Question,
    ) -> Result<(), ExtenderError> {
        let interested: Vec<&Extender> = extenders.iter().filter(|own| own.is_interested(pod)).collect();
        match question {
            Question::Nodes(mut nodes) => {
                let answers = self.nodes.insert(NodeAnswers::default());
                for extender in &interested {
                    let result = extender.filter(pod, &mut nodes, answers).await;
                    extender.unless_ignorable(result)?;
                }
                for extender in interested.iter().filter(|_| nodes.len() > 1) {
                    // As in kube-scheduler, missing scores never keep a pod pending.
                    if let Err(error) = extender.prioritize(pod, &nodes, answers).await {
                        tracing::warn!(%error, "scheduling without the scores of an extender");
                    }
                }
            }
            Question::Victims(mut candidates) => {
                for extender in interested {
                    let result = extender.preempt(pod, &mut candidates).await;
                    extender.unless_ignorable(result)?;
                }
                self.victims =
                    Some(VictimAnswer::Replaced(candidates.into_iter().map(|(own, _)| own).collect()));
            }
        }
        Ok(())
    }
}

impl Extender {
    /// Errors and warnings begin with the name of a field.
    pub fn new(settings: ExtenderSettings, warnings: &mut Vec<String>) -> Result<Self, String> {
        if !settings.prioritize_verb.is_empty() && settings.weight == 0 {
            return Err("weight: must be positive with a prioritizeVerb".to_owned());
        }
        if let Some(other) =
            settings.managed_resources.iter().find(|own| !Resource::new(&own.name).is_extended())
        {
            return Err(format!("managedResources: {:?} is not an extended resource", other.name));
        }
        let (client, url) = settings.client(warnings)?;
        Ok(Self { settings: Arc::new(settings), client, url })
    }

    /// Returns the resources that only this extender accounts for.
    pub fn ignored_resources(&self) -> impl Iterator<Item = String> {
        self.settings
            .managed_resources
            .iter()
            .filter(|own| own.ignored_by_scheduler)
            .map(|own| own.name.clone())
    }

    pub fn binds(&self) -> bool {
        !self.settings.bind_verb.is_empty()
    }

    pub fn is_interested(&self, pod: &PodInfo) -> bool {
        let managed = &self.settings.managed_resources;
        let containers = pod.spec().containers.iter().chain(pod.spec().init_containers.iter().flatten());
        let resources = containers.filter_map(|container| container.resources.as_ref());
        let mut amounts = resources.flat_map(|own| own.requests.iter().chain(&own.limits));
        managed.is_empty() || amounts.any(|amounts| managed.iter().any(|own| amounts.contains_key(&own.name)))
    }

    pub async fn bind(&self, pod: &PodInfo, node: &str) -> Result<(), ExtenderError> {
        let body = json!({ "PodName": pod.pod.name_any(), "PodNamespace": pod.namespace(), "PodUID": pod.uid(), "Node": node });
        let result: BindingResult = self.post(&self.settings.bind_verb, body).await?;
        self.check(&self.settings.bind_verb, &result.error)
    }

    async fn filter(
        &self,
        pod: &PodInfo,
        nodes: &mut Vec<Arc<Node>>,
        answers: &mut NodeAnswers,
    ) -> Result<(), ExtenderError> {
        if self.settings.filter_verb.is_empty() || nodes.is_empty() {
            return Ok(());
        }
        let mut result: FilterResult =
            self.post(&self.settings.filter_verb, self.node_arguments(pod, nodes)).await?;
        self.check(&self.settings.filter_verb, &result.error)?;
        let passed: std::collections::HashSet<String> = match result.node_names {
            Some(names) if self.settings.node_cache_capable => names.into_iter().collect(),
            _ => result.nodes.items.into_iter().map(|node| node.metadata.name).collect(),
        };
        for node in nodes.extract_if(.., |node| !passed.contains(&node.name_any())) {
            let rejection = match result.failed_and_unresolvable_nodes.remove(&node.name_any()) {
                Some(reason) => (reason, false),
                None => {
                    let reason = result.failed_nodes.remove(&node.name_any());
                    (reason.unwrap_or_else(|| "node(s) were rejected by an extender".into()), true)
                }
            };
            answers.rejected.insert(node.name_any(), rejection);
        }
        Ok(())
    }

    async fn prioritize(
        &self,
        pod: &PodInfo,
        nodes: &[Arc<Node>],
        answers: &mut NodeAnswers,
    ) -> Result<(), ExtenderError> {
        if self.settings.prioritize_verb.is_empty() {
            return Ok(());
        }
        let result: Vec<HostPriority> =
            self.post(&self.settings.prioritize_verb, self.node_arguments(pod, nodes)).await?;
        for entry in result {
            let score = entry.score.clamp(i32::MIN.into(), i32::MAX.into());
            let total = answers.scores.entry(entry.host).or_default();
            *total = total.saturating_add(score * SCORE_FACTOR * i64::from(self.settings.weight));
        }
        Ok(())
    }

    async fn preempt(
        &self,
        pod: &PodInfo,
        candidates: &mut Vec<(Candidate, Vec<Arc<PodInfo>>)>,
    ) -> Result<(), ExtenderError> {
        if self.settings.preempt_verb.is_empty() || candidates.is_empty() {
            return Ok(());
        }
        let by_uid = self.settings.node_cache_capable;
        let describe = |(candidate, _): &(Candidate, _)| {
            let victim =
                |pod: &Arc<PodInfo>| if by_uid { json!({ "UID": pod.uid() }) } else { pod.pod.to_value() };
            let pods: Vec<Value> = candidate.victims.iter().map(victim).collect();
            (candidate.node.clone(), json!({ "Pods": pods, "NumPDBViolations": candidate.violations }))
        };
        let key = if by_uid { "NodeNameToMetaVictims" } else { "NodeNameToVictims" };
        let body =
            json!({ "Pod": pod.pod.to_value(), key: candidates.iter().map(describe).collect::<Map<_, _>>() });
        let result: PreemptionResult = self.post(&self.settings.preempt_verb, body).await?;
        let mut reviewed = Vec::new();
        for (Candidate { node, .. }, pods) in candidates.iter() {
            let Some(answer) = result.node_name_to_meta_victims.get(node) else { continue };
            let find = |victim: &Metadata| {
                let uid = victim.uid.as_str();
                let found =
                    pods.iter().find(|other| other.uid() == uid && other.priority < pod.priority).cloned();
                found.ok_or_else(|| {
                    self.error(format!("victim {uid:?} is not a pod of a lower priority on node {node}"))
                })
            };
            let victims: Vec<_> = answer.pods.iter().map(find).collect::<Result<_, _>>()?;
            let violations = answer.violations.try_into().unwrap_or(0);
            if !victims.is_empty() {
                reviewed.push((Candidate { node: node.clone(), victims, violations }, pods.clone()));
            }
        }
        *candidates = reviewed;
        Ok(())
    }

    fn node_arguments(&self, pod: &PodInfo, nodes: &[Arc<Node>]) -> Value {
        let mut arguments = json!({ "Pod": pod.pod.to_value() });
        if self.settings.node_cache_capable {
            arguments["NodeNames"] = nodes.iter().map(|node| node.name_any()).collect();
        } else {
            arguments["Nodes"] = json!({ "metadata": {} });
            arguments["Nodes"]["items"] = nodes.iter().map(|node| node.to_value()).collect();
        }
        arguments
    }

    async fn post<T: DeserializeOwned>(&self, verb: &str, body: Value) -> Result<T, ExtenderError> {
        let failed = |reason: &dyn std::fmt::Display| self.error(format!("{verb}: {reason}"));
        let transport = |error: reqwest::Error| failed(&https::explain(&error.without_url()));
        let request =
            self.client.post(format!("{}/{verb}", self.url)).header("content-type", "application/json");
        let mut response = request.body(body.to_string()).send().await.map_err(transport)?;
        if response.status() != 200 {
            return Err(failed(&response.status()));
        }
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(transport)? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > MAX_RESPONSE_BYTES {
                return Err(failed(&"the response is too large"));
            }
        }
        go_json::read(&bytes, Rules::Decoder).map_err(|error| failed(&error))
    }

    /// Fails if the response has an error.
    fn check(&self, verb: &str, error: &str) -> Result<(), ExtenderError> {
        if error.is_empty() { Ok(()) } else { Err(self.error(format!("{verb}: {error}"))) }
    }

    fn unless_ignorable(&self, result: Result<(), ExtenderError>) -> Result<(), ExtenderError> {
        match result {
            Err(error) if self.settings.ignorable => {
                tracing::warn!(%error, "skipping an ignorable extender");
                Ok(())
            }
            other => other,
        }
    }

    /// Errors are shown in pods, so they have no credentials of the URL.
    fn error(&self, reason: String) -> ExtenderError {
        ExtenderError { url: self.url.rsplit('@').next().unwrap_or("").to_owned(), reason }
    }
}
