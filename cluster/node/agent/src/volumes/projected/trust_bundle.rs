//! Content of the projected volume source `clusterTrustBundle`. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::formats::pem::{PemError, blocks};
use api::selector::LabelSelector;
use client::newer_kinds::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use kube::ResourceExt;

/// Error of a `clusterTrustBundle` source.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrustBundleError {
    #[error("while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io \"{0}\" not found")]
    NotFound(String),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoMatch,
    #[error("while parsing label selector: {0}")]
    Selector(String),
    #[error("ClusterTrustBundle projection requires either name or signerName to be set")]
    Unnamed,
    #[error("while normalizing trust anchors: ClusterTrustBundle \"{0}\": {1}")]
    Pem(String, PemError),
}

/// Returns the certificates of the selected bundles, each once. They are sorted, so that the file changes only with them.
pub fn trust_anchors(
    source: &ClusterTrustBundleProjection,
    all: &[Arc<ClusterTrustBundle>],
) -> Result<String, TrustBundleError> {
    let (selected, missing): (Vec<_>, _) = match (&source.name, &source.signer_name) {
        (Some(name), _) => {
            let named = all.iter().filter(|bundle| bundle.metadata.name.as_ref() == Some(name));
            (named.collect(), TrustBundleError::NotFound(name.clone()))
        }
        (None, Some(signer)) => {
            let selector = LabelSelector::from_value(&api::json::json!(source.label_selector))
                .map_err(TrustBundleError::Selector)?;
            let matching = all.iter().filter(|bundle| {
                let label = |key: &str| bundle.labels().get(key).map(String::as_str);
                bundle.spec.signer_name.as_ref() == Some(signer)
                    && selector.as_ref().is_some_and(|selector| selector.matches_by(label))
            });
            (matching.collect(), TrustBundleError::NoMatch)
        }
        (None, None) => return Err(TrustBundleError::Unnamed),
    };
    if selected.is_empty() && source.optional != Some(true) {
        return Err(missing);
    }
    let mut anchors = BTreeSet::new();
    for bundle in selected {
        let blocks = blocks(&bundle.spec.trust_bundle)
            .map_err(|error| TrustBundleError::Pem(bundle.name_any(), error))?;
        anchors.extend(blocks.into_iter().map(|block| block.der));
    }
    Ok(anchors.iter().map(|der| pki::pem("CERTIFICATE", der)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn bundles_are_selected_by_name_or_by_signer_and_labels() {
        let text = |anchors: &str| String::from_iter(anchors.bytes().map(|b| pki::pem("CERTIFICATE", &[b])));
        let bundle = |name: &str, signer: &str, stage: &str, anchors: &str| {
            let spec = json!({"signerName": signer, "trustBundle": format!("comment\n{}", text(anchors))});
            from_value(json!({"metadata": {"name": name, "labels": {"stage": stage}}, "spec": spec})).unwrap()
        };
        let all = [
            bundle("1", "x/a", "live", "cb"),
            bundle("2", "x/a", "next", "ba"),
            bundle("3", "x/b", "live", "d"),
        ];
        for (mut source, expected) in [
            (json!({"name": "1"}), Ok("bc")),
            (json!({"name": "4"}), Err(TrustBundleError::NotFound("4".to_owned()))),
            (json!({"name": "4", "optional": true}), Ok("")),
            (json!({"signerName": "x/a", "labelSelector": {}}), Ok("abc")),
            (json!({"signerName": "x/a", "labelSelector": {"matchLabels": {"stage": "live"}}}), Ok("bc")),
            (json!({"signerName": "x/a"}), Err(TrustBundleError::NoMatch)),
            (json!({"signerName": "x/c", "labelSelector": {}, "optional": true}), Ok("")),
            (json!({}), Err(TrustBundleError::Unnamed)),
        ] {
            source["path"] = json!("ca.pem");
            assert_eq!(
                trust_anchors(&from_value(source.clone()).unwrap(), &all),
                expected.map(text),
                "{source}"
            );
        }
    }
}
