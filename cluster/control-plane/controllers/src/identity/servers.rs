//! API servers and members of the store, from the cluster's own routes below `/trireme/v1/`.

use ipnet::IpNet;
use kube::Client;
use serde::{Deserialize, de::DeserializeOwned};

/// Names and addresses of the API servers.
#[derive(Clone, Debug)]
pub struct ServerNames {
    /// Address at which clients outside of the cluster reach the API: `HOST:PORT`.
    pub advertised: String,
    /// DNS names and IP addresses in the servers' certificates.
    pub certificate: Vec<String>,
    /// Address ranges of the Services, which also have an address of the API.
    pub service_cidrs: Vec<IpNet>,
}

/// A running API server.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct RunningServer {
    pub name: String,
    /// `HOST:PORT`
    pub address: String,
    /// The machine's ID (machine-id(5)); empty: unknown.
    #[serde(default)]
    pub machine: String,
}

/// A member of the store, which may be down.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Member {
    pub id: u64,
    /// `HOST:PORT`
    #[serde(rename = "addr")]
    pub address: String,
}

#[derive(Deserialize)]
struct Members {
    members: Vec<Member>,
}

/// Returns the running API servers.
pub(crate) async fn running_servers(client: &Client) -> Result<Vec<RunningServer>, kube::Error> {
    get(client, "/trireme/v1/servers").await
}

/// Returns the members of the store.
pub(crate) async fn members(client: &Client) -> Result<Vec<Member>, kube::Error> {
    get(client, "/trireme/v1/members").await.map(|status: Members| status.members)
}

async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, kube::Error> {
    let request = http::Request::get(path).body(Vec::new());
    client.request(request.map_err(|error| kube::Error::Service(error.into()))?).await
}

/// Returns the host of `HOST:PORT`.
pub(crate) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}
