//! API of an agent for its images: JSON lines on a Unix socket, which only its owner can open.
//!
//! Each connection carries one request, then any number of [`Response::Progress`] and one other response.

mod client;
mod server;

use std::path::PathBuf;

use base::Secret;
use runtime::PullProgress;
use serde::{Deserialize, Serialize};

pub use client::send;
pub use server::serve;

/// Request to an agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    List,
    Pull {
        image: String,
        user: Option<(String, Secret)>,
    },
    Import {
        path: PathBuf,
    },
    /// Unpacks images that were loaded into the local cluster.
    Load {
        names: Vec<String>,
    },
    Inspect {
        image: String,
    },
    Remove {
        image: String,
        force: bool,
    },
    Prune,
}

/// Response of an agent.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    Progress(PullProgress),
    /// Images affected by the request.
    Images(Vec<Image>),
    Details(serde_json::Value),
    #[serde(rename = "Refused")]
    Error(String),
}

/// Image in a response.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub struct Image {
    pub id: String,
    pub names: Vec<String>,
    pub size: u64,
}
