//! Content negotiation: JSON, YAML or protobuf; the object, a Table or only its metadata.

use api::Status;
use api::json::Value;
use api::protobuf::PROTOBUF;

/// Supported media types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MediaType {
    Json,
    Yaml,
    Protobuf,
}

/// Requested representation of the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Representation {
    Object,
    Table,
    Metadata,
    /// Only for lists.
    MetadataList,
}

/// Kind of a response. It determines the supported representations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    /// Objects of a built-in kind.
    Builtin,
    /// Objects of a custom kind. Only their metadata can be encoded in protobuf.
    Custom,
    /// Responses that are not stored, such as reviews. They have no table.
    Review,
    /// Documents and errors, which have no other representation.
    Document,
}

/// Result of the negotiation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Negotiated {
    pub media_type: MediaType,
    pub representation: Representation,
    /// The representation was requested in `meta.k8s.io/v1beta1`.
    pub beta: bool,
    pub pretty: bool,
}

/// In order of preference.
const MEDIA_TYPES: [(MediaType, &str); 3] = [
    (MediaType::Json, "application/json"),
    (MediaType::Yaml, "application/yaml"),
    (MediaType::Protobuf, PROTOBUF),
];
pub(crate) const SUPPORTED_MEDIA_TYPES: [&str; 3] = [MEDIA_TYPES[0].1, MEDIA_TYPES[1].1, MEDIA_TYPES[2].1];
const WATCH_MEDIA_TYPES: [&str; 2] =
    ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// One clause of an `Accept` header.
struct Clause<'h> {
    media: (&'h str, &'h str),
    weight: f32,
    parameters: Vec<(&'h str, &'h str)>,
}

/// Returns the clauses in the order of their weight.
fn sorted_clauses(accept: &str) -> Vec<Clause<'_>> {
    let mut clauses: Vec<Clause<'_>> = accept.split(',').filter_map(Clause::parse).collect();
    // The sort is stable: clauses of the same weight keep the client's order, but wildcards come last.
    clauses.sort_by(|a, b| b.weight.total_cmp(&a.weight).then(a.wildcards().cmp(&b.wildcards())));
    clauses
}

impl Negotiated {
    pub(crate) const JSON: Negotiated = Negotiated {
        media_type: MediaType::Json,
        representation: Representation::Object,
        beta: false,
        pretty: false,
    };

    /// Selects a representation from the clauses of an `Accept` header, in the order of their weight.
    pub(crate) fn from_accept(accept: &str, response_kind: ResponseKind) -> Result<Self, Status> {
        if accept.is_empty() {
            return Ok(Self::JSON);
        }
        let found = sorted_clauses(accept).iter().find_map(|clause| {
            let mut media_types = MEDIA_TYPES.iter().filter(|(_, media)| clause.matches(media));
            media_types.find_map(|(media_type, _)| clause.accepts(*media_type, response_kind))
        });
        found.ok_or_else(|| Status::not_acceptable(&SUPPORTED_MEDIA_TYPES))
    }

    /// Returns the representation of an error: JSON if the client accepts no supported one.
    pub(crate) fn for_error(accept: &str) -> Self {
        Self::from_accept(accept, ResponseKind::Document).unwrap_or(Self::JSON)
    }

    /// Checks that the media type supports watches.
    pub(crate) fn for_watch(self) -> Result<Self, Status> {
        match self.media_type {
            MediaType::Yaml => Err(Status::not_acceptable(&WATCH_MEDIA_TYPES)),
            _ => Ok(self),
        }
    }

    /// For responses without a table: discovery, reviews, errors.
    pub(crate) fn without_table(self) -> Self {
        Self { representation: Representation::Object, ..self }
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self.media_type {
            MediaType::Json => "application/json",
            MediaType::Yaml => "application/yaml",
            MediaType::Protobuf => PROTOBUF,
        }
    }

    /// Returns the API version of tables and metadata.
    pub(crate) fn metadata_version(self) -> &'static str {
        if self.beta { "meta.k8s.io/v1beta1" } else { "meta.k8s.io/v1" }
    }

    /// Returns whether only metadata is requested.
    pub(crate) fn is_metadata(self) -> bool {
        matches!(self.representation, Representation::Metadata | Representation::MetadataList)
    }

    /// Sets the requested version. Tables and metadata are generated in v1; v1beta1 differs only in its name.
    pub(crate) fn with_requested_version(self, mut body: Value) -> Value {
        if !self.beta {
            return body;
        }
        let rename = |value: &mut Value| {
            if value["apiVersion"] == "meta.k8s.io/v1" {
                value["apiVersion"] = self.metadata_version().into();
            }
        };
        rename(&mut body);
        for inner in body["rows"].as_array_mut().into_iter().flatten() {
            rename(&mut inner["object"]);
        }
        for inner in body["items"].as_array_mut().into_iter().flatten() {
            rename(inner);
        }
        body
    }
}

impl<'h> Clause<'h> {
    fn parse(clause: &'h str) -> Option<Self> {
        let mut parts = clause.split(';').map(str::trim);
        // Some clients send a single `*` for any media type.
        let media = match parts.next()? {
            "*" => ("*", "*"),
            media => media.split_once('/')?,
        };
        let mut parsed = Clause { media, weight: 1.0, parameters: Vec::new() };
        for (key, value) in parts.filter_map(|p| p.split_once('=')) {
            match (key.trim(), value.trim()) {
                ("q", weight) => parsed.weight = weight.parse().unwrap_or(1.0),
                pair => parsed.parameters.push(pair),
            }
        }
        Some(parsed)
    }

    fn wildcards(&self) -> u8 {
        u8::from(self.media.0 == "*") + u8::from(self.media.1 == "*")
    }

    fn matches(&self, media: &str) -> bool {
        let (kind, subkind) = media.split_once('/').unwrap_or_default();
        matches!(self.media, ("*", "*"))
            || (self.media.0 == kind && matches!(self.media.1, s if s == "*" || s == subkind))
    }

    fn accepts(&self, media_type: MediaType, response_kind: ResponseKind) -> Option<Negotiated> {
        let mut found = Negotiated { media_type, ..Negotiated::JSON };
        let mut kind = None;
        let mut group = "";
        let mut version = "";
        for (key, value) in &self.parameters {
            match (*key, *value) {
                ("as", value) => kind = Some(value),
                ("g", value) => group = value,
                ("v", value) => version = value,
                ("stream", "") => {}
                ("stream", value) if value != "watch" || media_type == MediaType::Yaml => return None,
                ("sv", value) if !value.is_empty() => return None,
                ("pretty", value) => found.pretty = value == "1",
                _ => {}
            }
        }
        let Some(kind) = kind.or((!group.is_empty() || !version.is_empty()).then_some("")) else {
            let none = response_kind == ResponseKind::Custom && media_type == MediaType::Protobuf;
            return (!none).then_some(found);
        };
        if response_kind == ResponseKind::Document
            || group != "meta.k8s.io"
            || !matches!(version, "v1" | "v1beta1")
        {
            return None;
        }
        found.beta = version == "v1beta1";
        found.representation = match kind {
            "Table" if response_kind != ResponseKind::Review && media_type != MediaType::Protobuf => {
                Representation::Table
            }
            "PartialObjectMetadata" => Representation::Metadata,
            "PartialObjectMetadataList" => Representation::MetadataList,
            _ => return None,
        };
        Some(found)
    }
}

/// Requested form of a debugging page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ZPage {
    Text,
    /// An object of `config.k8s.io`.
    Object {
        media_type: MediaType,
        version: &'static str,
    },
}

impl ZPage {
    /// Selects the form of a page with this kind from the clauses of an `Accept` header.
    pub(crate) fn from_accept(accept: &str, kind: &str) -> Result<Self, Status> {
        if accept.trim().is_empty() {
            return Ok(Self::Text);
        }
        let found = sorted_clauses(accept).into_iter().find_map(|clause| {
            let parameter =
                |name| clause.parameters.iter().find(|(key, _)| *key == name).map(|(_, value)| *value);
            let Some(requested) = parameter("as") else {
                return clause.matches("text/plain").then_some(Self::Text);
            };
            let version = ["v1beta1", "v1alpha1"].into_iter().find(|known| parameter("v") == Some(known))?;
            let (media_type, _) = MEDIA_TYPES[..2].iter().find(|(_, media)| clause.matches(media))?;
            let known = requested == kind && parameter("g") == Some("config.k8s.io");
            known.then_some(Self::Object { media_type: *media_type, version })
        });
        found.ok_or_else(|| Status::not_acceptable(&["application/json", "application/yaml", "text/plain"]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn negotiated(accept: &str, response_kind: ResponseKind) -> Option<(MediaType, Representation)> {
        Negotiated::from_accept(accept, response_kind).ok().map(|n| (n.media_type, n.representation))
    }

    const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
    const METADATA: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,\
        application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";

    #[test]
    fn accept_clauses_are_tried_in_order_of_preference() {
        let table = [
            ("", Some((MediaType::Json, Representation::Object))),
            ("*/*", Some((MediaType::Json, Representation::Object))),
            ("*", Some((MediaType::Json, Representation::Object))),
            ("application/*", Some((MediaType::Json, Representation::Object))),
            (
                "application/vnd.kubernetes.protobuf,application/json",
                Some((MediaType::Protobuf, Representation::Object)),
            ),
            (
                "application/vnd.kubernetes.protobuf;stream=watch",
                Some((MediaType::Protobuf, Representation::Object)),
            ),
            ("application/vnd.kubernetes.protobuf;stream=other", None),
            ("application/yaml;stream=watch", None),
            ("application/yaml", Some((MediaType::Yaml, Representation::Object))),
            ("text/html", None),
            ("text/html,*/*;q=0.1", Some((MediaType::Json, Representation::Object))),
            (TABLE, Some((MediaType::Json, Representation::Table))),
            (
                "application/json;as=Table;v=v1beta1;g=meta.k8s.io",
                Some((MediaType::Json, Representation::Table)),
            ),
            ("application/json;as=Table;v=v2;g=meta.k8s.io", None),
            ("application/json;as=Table", None),
            ("application/json;as=Status;v=v1;g=meta.k8s.io", None),
            ("application/vnd.kubernetes.protobuf;as=Table;v=v1;g=meta.k8s.io", None),
            (METADATA, Some((MediaType::Protobuf, Representation::Metadata))),
            ("application/json;q=0.5,application/yaml", Some((MediaType::Yaml, Representation::Object))),
            (
                "application/yaml;q=0.8,application/json;q=0.9",
                Some((MediaType::Json, Representation::Object)),
            ),
            ("*/*,application/yaml", Some((MediaType::Yaml, Representation::Object))),
        ];
        for (accept, expected) in table {
            assert_eq!(negotiated(accept, ResponseKind::Builtin), expected, "{accept}");
        }
    }

    #[test]
    fn debugging_pages_are_text_unless_an_object_is_requested() {
        let object = |media_type, version| Some(ZPage::Object { media_type, version });
        let table = [
            ("", Some(ZPage::Text)),
            ("*/*", Some(ZPage::Text)),
            ("text/plain", Some(ZPage::Text)),
            ("application/json", None),
            ("application/json;v=v1beta1;g=config.k8s.io;as=Statusz", object(MediaType::Json, "v1beta1")),
            ("application/yaml;v=v1alpha1;g=config.k8s.io;as=Statusz", object(MediaType::Yaml, "v1alpha1")),
            ("application/json;v=v1;g=config.k8s.io;as=Statusz", None),
            ("application/json;v=v1beta1;g=config.k8s.io;as=Flagz", None),
        ];
        for (accept, expected) in table {
            assert_eq!(ZPage::from_accept(accept, "Statusz").ok(), expected, "{accept}");
        }
    }

    #[test]
    fn supported_representations_depend_on_the_response_kind() {
        let protobuf = "application/vnd.kubernetes.protobuf";
        assert_eq!(negotiated(protobuf, ResponseKind::Custom), None);
        let both = format!("{protobuf},application/json");
        assert_eq!(negotiated(&both, ResponseKind::Custom), Some((MediaType::Json, Representation::Object)));
        assert_eq!(
            negotiated(METADATA, ResponseKind::Custom),
            Some((MediaType::Protobuf, Representation::Metadata))
        );
        assert_eq!(
            negotiated(METADATA, ResponseKind::Document),
            Some((MediaType::Json, Representation::Object))
        );
        assert_eq!(
            negotiated(TABLE, ResponseKind::Document),
            Some((MediaType::Json, Representation::Object))
        );
        let only = "application/json;as=Table;v=v1;g=meta.k8s.io";
        assert_eq!(negotiated(only, ResponseKind::Review), None);
        assert_eq!(Negotiated::for_error(only), Negotiated::JSON);
        let refused = Negotiated::from_accept("text/html", ResponseKind::Builtin).unwrap_err();
        assert_eq!(refused.code, 406);
        assert!(
            refused
                .message
                .ends_with("application/json, application/yaml, application/vnd.kubernetes.protobuf")
        );
    }
}
