//! Target of an autoscaler: the scale subresource of an object of any kind.

use super::{calculate::Replicas, kinds::Kinds};
use crate::common::api_errors::{error_message, has_status_code};
use api::selector::LabelSelector;
use client::Api;
use k8s_openapi::api::autoscaling::{
    v1::{Scale, ScaleSpec},
    v2::CrossVersionObjectReference,
};
use kube::{
    Client,
    api::{DynamicObject, PostParams},
};

/// Attempts to write a scale whose object keeps changing.
const WRITE_ATTEMPTS: usize = 5;

/// The scale of a target, as it was read.
pub(super) struct Target {
    api: Api<DynamicObject>,
    name: String,
    scale: Scale,
}

impl Target {
    pub async fn read(
        client: &Client,
        kinds: &Kinds,
        namespace: &str,
        reference: &CrossVersionObjectReference,
    ) -> Result<Self, String> {
        let resource = kinds.resource(reference.api_version.as_deref(), &reference.kind).await?;
        let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), namespace, &resource);
        match api.get_scale(&reference.name).await {
            Ok(scale) => Ok(Self { api, name: reference.name.clone(), scale }),
            Err(error) => {
                // Without the name of an object, the error is about the resource.
                let names_object = |status: &kube::core::Status| {
                    status.details.as_ref().is_some_and(|details| !details.name.is_empty())
                };
                if matches!(&error, kube::Error::Api(status) if status.code == 404 && !names_object(status)) {
                    kinds.expire().await;
                }
                Err(error_message(&error))
            }
        }
    }

    pub fn replicas(&self) -> Replicas {
        Replicas {
            spec: wanted(&self.scale),
            status: self.scale.status.as_ref().map_or(0, |status| status.replicas),
        }
    }

    /// Returns the selector of the target's pods; empty if it has none.
    pub fn selector_text(&self) -> &str {
        self.scale.status.as_ref().and_then(|status| status.selector.as_deref()).unwrap_or_default()
    }

    pub fn selector(&self) -> Result<LabelSelector, String> {
        LabelSelector::parse(self.selector_text()).map_err(|status| {
            format!(
                "couldn't convert selector into a corresponding internal selector object: {}",
                status.message
            )
        })
    }

    /// Sets the number of replicas, unless another client has changed it since it was read.
    pub async fn write(&self, replicas: i32) -> Result<(), kube::Error> {
        let mut scale = self.scale.clone();
        let mut attempts = 0;
        loop {
            scale.spec = Some(ScaleSpec { replicas: Some(replicas) });
            let Err(error) = self.api.replace_scale(&self.name, &PostParams::default(), &scale).await else {
                return Ok(());
            };
            attempts += 1;
            if !has_status_code(&error, 409) || attempts == WRITE_ATTEMPTS {
                return Err(error);
            }
            scale = self.api.get_scale(&self.name).await?;
            if wanted(&scale) != wanted(&self.scale) || scale.metadata.uid != self.scale.metadata.uid {
                return Err(error);
            }
        }
    }
}

fn wanted(scale: &Scale) -> i32 {
    scale.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(0)
}
