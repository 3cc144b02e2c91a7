//! The macro that declares a kind, and the phase and conditions that the statuses share.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta, Time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Label of the objects that only show what the servers do or have.
const GENERATED: (&str, &str) = ("app.kubernetes.io/managed-by", "trireme");

/// Declares a kind of `trireme.io/v1` with its fields besides the metadata.
macro_rules! kind {
    ($(#[$doc:meta])* $kind:ident, $plural:literal, $scope:ident, $($field:ident: $type:ty),+) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Deserialize, schemars::JsonSchema)]
        #[serde(default)]
        pub struct $kind {
            #[schemars(skip)]
            pub metadata: kube::api::ObjectMeta,
            $(pub $field: $type,)+
        }

        impl k8s_openapi::Resource for $kind {
            const API_VERSION: &'static str = "trireme.io/v1";
            const GROUP: &'static str = api::well_known::OWN_GROUP;
            const KIND: &'static str = stringify!($kind);
            const VERSION: &'static str = "v1";
            const URL_PATH_SEGMENT: &'static str = $plural;
            type Scope = k8s_openapi::$scope;
        }

        impl k8s_openapi::Metadata for $kind {
            type Ty = kube::api::ObjectMeta;

            fn metadata(&self) -> &Self::Ty {
                &self.metadata
            }

            fn metadata_mut(&mut self) -> &mut Self::Ty {
                &mut self.metadata
            }
        }

        impl serde::Serialize for $kind {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                use serde::ser::SerializeMap;
                let mut object = serializer.serialize_map(None)?;
                object.serialize_entry("apiVersion", <Self as k8s_openapi::Resource>::API_VERSION)?;
                object.serialize_entry("kind", stringify!($kind))?;
                object.serialize_entry("metadata", &self.metadata)?;
                $(object.serialize_entry(stringify!($field), &self.$field)?;)+
                object.end()
            }
        }

        impl client::FromJson for $kind {
            fn from_json(text: &str) -> serde_json::Result<Self> {
                serde_json::from_str(text)
            }
        }
    };
}
pub(super) use kind;

/// Pending, Running, Complete or Failed. The last two are final.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum State {
    #[default]
    Pending,
    Running,
    Complete,
    Failed,
}

/// The part of a status that tells how far work is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    pub phase: State,
    /// The current step, its obstacle, or the result.
    pub message: String,
    /// Complete and Failed, as for a Job.
    pub conditions: Vec<Condition>,
}

impl Progress {
    /// Returns the progress in a phase. A condition keeps its time while its status stays.
    pub fn next(&self, phase: State, message: impl Into<String>) -> Progress {
        let message = message.into();
        let condition = |state: State| {
            let type_ = format!("{state:?}");
            let status = if phase == state { "True" } else { "False" }.to_owned();
            let same = self.conditions.iter().find(|old| old.type_ == type_ && old.status == status);
            Condition {
                last_transition_time: same
                    .map_or(Time(Timestamp::now()), |old| old.last_transition_time.clone()),
                reason: format!("{phase:?}"),
                message: if phase == state { message.clone() } else { String::new() },
                observed_generation: None,
                type_,
                status,
            }
        };
        Progress { phase, conditions: [State::Complete, State::Failed].map(condition).into(), message }
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.phase, State::Complete | State::Failed)
    }
}

/// Returns whether the servers have created an object. It requests nothing, and they delete it when it is outdated.
pub fn is_generated(metadata: &ObjectMeta) -> bool {
    metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(GENERATED.0))
        .is_some_and(|manager| manager == GENERATED.1)
}

/// Returns the metadata of a generated object about a claim. `suffix` tells it from the others.
pub fn mark_generated(claim: &str, suffix: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(format!("{}-{suffix}", format!("{claim:.200}").trim_end_matches(['.', '-']))),
        labels: Some([(GENERATED.0.to_owned(), GENERATED.1.to_owned())].into()),
        ..ObjectMeta::default()
    }
}
