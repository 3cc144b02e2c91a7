//! Stored FlowSchemas and PriorityLevelConfigurations as types.

use api::json::Value;
use kinds::api_objects::flow_control::bootstrap;
use serde::Deserialize;

/// Mandatory objects, which apply even before they are stored.
pub(super) const EXEMPT: &str = "exempt";
pub(super) const CATCH_ALL: &str = "catch-all";

/// Name and uid of an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Meta {
    pub name: String,
    pub uid: String,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FlowSchema {
    pub metadata: Meta,
    pub spec: FlowSchemaSpec,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FlowSchemaSpec {
    pub priority_level_configuration: Reference,
    pub matching_precedence: i64,
    #[serde(default)]
    pub distinguisher_method: Option<Distinguisher>,
    #[serde(default)]
    pub rules: Vec<PolicyRules>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Reference {
    pub name: String,
}

/// Distinguisher method of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "type")]
pub(super) enum Distinguisher {
    ByUser,
    ByNamespace,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct PolicyRules {
    pub subjects: Vec<Subject>,
    pub resource_rules: Vec<ResourceRule>,
    pub non_resource_rules: Vec<PathRule>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum Subject {
    User {
        user: Named,
    },
    Group {
        group: Named,
    },
    #[serde(rename_all = "camelCase")]
    ServiceAccount {
        service_account: Account,
    },
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Named {
    pub name: String,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Account {
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ResourceRule {
    pub verbs: Vec<String>,
    pub api_groups: Vec<String>,
    pub resources: Vec<String>,
    pub cluster_scope: bool,
    /// Stored as null if empty.
    pub namespaces: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PathRule {
    pub verbs: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    pub urls: Vec<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct PriorityLevel {
    pub metadata: Meta,
    pub spec: LevelSpec,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "type")]
pub(super) enum LevelSpec {
    Exempt {
        #[serde(default)]
        exempt: ExemptSpec,
    },
    Limited {
        limited: LimitedSpec,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ExemptSpec {
    pub nominal_concurrency_shares: u32,
    pub lendable_percent: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LimitedSpec {
    pub nominal_concurrency_shares: u32,
    #[serde(default)]
    pub lendable_percent: u32,
    /// `None`: as much as the other levels lend.
    #[serde(default)]
    pub borrowing_limit_percent: Option<u32>,
    pub limit_response: LimitResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(tag = "type")]
pub(super) enum LimitResponse {
    Reject,
    Queue { queuing: Queuing },
}

/// Queue configuration of a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Queuing {
    pub queues: u32,
    /// Number of queues that shuffle sharding assigns to a flow. A request joins the emptiest of them.
    pub hand_size: u32,
    pub queue_length_limit: u32,
}

impl LevelSpec {
    pub(super) fn shares(&self) -> u32 {
        match self {
            LevelSpec::Exempt { exempt } => exempt.nominal_concurrency_shares,
            LevelSpec::Limited { limited } => limited.nominal_concurrency_shares,
        }
    }

    pub(super) fn lendable_percent(&self) -> u32 {
        match self {
            LevelSpec::Exempt { exempt } => exempt.lendable_percent,
            LevelSpec::Limited { limited } => limited.lendable_percent,
        }
    }

    pub(super) fn borrowing_limit_percent(&self) -> Option<u32> {
        match self {
            LevelSpec::Exempt { .. } => None,
            LevelSpec::Limited { limited } => limited.borrowing_limit_percent,
        }
    }

    pub(super) fn is_exempt(&self) -> bool {
        matches!(self, LevelSpec::Exempt { .. })
    }
}

/// Stored configuration.
#[derive(Clone, Debug, Default)]
pub(super) struct Objects {
    pub schemas: Vec<FlowSchema>,
    pub levels: Vec<PriorityLevel>,
}

impl Objects {
    /// Parses stored objects. One that does not parse, or that is exempt under another name, is ignored; validation
    /// rejects both.
    pub(super) fn read<'v>(
        schemas: impl Iterator<Item = &'v [u8]>,
        levels: impl Iterator<Item = &'v [u8]>,
    ) -> Self {
        let schemas = schemas.filter_map(read).collect();
        let levels = levels.filter_map(read::<PriorityLevel>);
        let levels = levels.filter(|l| l.spec.is_exempt() == (l.metadata.name == EXEMPT)).collect();
        Self { schemas, levels }
    }

    /// Adds missing mandatory objects.
    pub(super) fn completed(mut self) -> Self {
        for (plural, object) in bootstrap::mandatory() {
            match plural {
                "flowschemas" => complete(&mut self.schemas, object, |s| &s.metadata.name),
                _ => complete(&mut self.levels, object, |l| &l.metadata.name),
            }
        }
        self
    }
}

fn read<'v, T: Deserialize<'v>>(bytes: &'v [u8]) -> Option<T> {
    match serde_json::from_slice(bytes) {
        Ok(object) => Some(object),
        Err(error) => {
            tracing::warn!(%error, "cannot parse an object of flowcontrol.apiserver.k8s.io; ignoring it");
            None
        }
    }
}

fn complete<T>(there: &mut Vec<T>, object: Value, name: impl Fn(&T) -> &str)
where
    T: for<'d> Deserialize<'d>,
{
    match api::json::from_value::<T>(object) {
        Ok(made) if !there.iter().any(|one| name(one) == name(&made)) => there.push(made),
        Ok(_) => {}
        Err(error) => tracing::error!(%error, "cannot parse a mandatory flow control object"),
    }
}
