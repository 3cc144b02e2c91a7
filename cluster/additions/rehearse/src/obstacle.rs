//! The reasons why a simulated pod cannot start.

use std::fmt;

use crate::objects::SourceKind;

/// It is displayed as the error of a kubelet.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The name of the image, without credentials.
    InvalidImage(String),
    MissingSource {
        kind: SourceKind,
        name: String,
    },
    MissingKey {
        kind: SourceKind,
        name: String,
        key: String,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidImage(image) => write!(f, "invalid image name {image:?}"),
            Self::MissingSource { kind, name } => {
                write!(f, "{} {name:?} not found", kind.as_str().to_lowercase())
            }
            Self::MissingKey { kind, name, key } => {
                write!(f, "couldn't find key {key} in {} {name}", kind.as_str())
            }
        }
    }
}
