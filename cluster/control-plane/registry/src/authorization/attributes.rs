//! Attributes of an authorization request.

/// Authorization attributes of a request: verb and target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes<'a> {
    pub verb: &'a str,
    pub target: Target<'a>,
}

/// Resource or URL to which the request refers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    Resource {
        group: &'a str,
        /// Empty if unspecified.
        version: &'a str,
        resource: &'a str,
        subresource: &'a str,
        /// Empty for all namespaces and for cluster-scoped resources.
        namespace: &'a str,
        /// Empty for all names.
        name: &'a str,
        /// Raw field selector of a list, watch or deletecollection.
        fields: &'a str,
        /// Raw label selector of a list, watch or deletecollection.
        labels: &'a str,
    },
    Url(&'a str),
}

impl<'a> Target<'a> {
    /// Returns a resource target without version, subresource and selectors.
    pub fn resource(group: &'a str, resource: &'a str, namespace: &'a str, name: &'a str) -> Self {
        Self::Resource {
            group,
            version: "",
            resource,
            subresource: "",
            namespace,
            name,
            fields: "",
            labels: "",
        }
    }

    /// Returns the target with a version and a subresource.
    pub fn with(mut self, of_version: &'a str, of_subresource: &'a str) -> Self {
        if let Self::Resource { version, subresource, .. } = &mut self {
            (*version, *subresource) = (of_version, of_subresource);
        }
        self
    }
}
