//! Messages of the Container Runtime Interface (`runtime.v1`), as far as the agent uses them. Messages with the same fields share a
//! type. Times are nanoseconds since 1970.

pub type Labels = std::collections::BTreeMap<String, String>;

#[derive(Clone, PartialEq, prost::Message)]
pub struct Version {
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(string, tag = "2")]
    pub runtime_name: String,
    #[prost(string, tag = "3")]
    pub runtime_version: String,
    #[prost(string, tag = "4")]
    pub runtime_api_version: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    pub status: Option<RuntimeStatus>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct RuntimeStatus {
    #[prost(message, repeated, tag = "1")]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Condition {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(bool, tag = "2")]
    pub status: bool,
    #[prost(string, tag = "3")]
    pub reason: String,
    #[prost(string, tag = "4")]
    pub message: String,
}

/// A message with one string: an ID, an address, an image or a path.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Text {
    #[prost(string, tag = "1")]
    pub value: String,
}

/// A message with one number: a counter, or a state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Number {
    #[prost(uint64, tag = "1")]
    pub value: u64,
}

/// A request for one sandbox or container.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ById {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(bool, tag = "2")]
    pub verbose: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxesRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<SandboxFilter>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxFilter {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub state: Option<Number>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxMetadata {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, tag = "2")]
    pub uid: String,
    #[prost(string, tag = "3")]
    pub namespace: String,
    #[prost(uint32, tag = "4")]
    pub attempt: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Sandboxes {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Sandbox>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Sandbox {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SandboxMetadata>,
    #[prost(uint64, tag = "3")]
    pub state: u64,
    #[prost(int64, tag = "4")]
    pub created_at: i64,
    #[prost(btree_map = "string, string", tag = "5")]
    pub labels: Labels,
    #[prost(btree_map = "string, string", tag = "6")]
    pub annotations: Labels,
    #[prost(string, tag = "7")]
    pub runtime_handler: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxStatusResponse {
    #[prost(message, optional, tag = "1")]
    pub status: Option<SandboxStatus>,
    #[prost(btree_map = "string, string", tag = "2")]
    pub info: Labels,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxStatus {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SandboxMetadata>,
    #[prost(uint64, tag = "3")]
    pub state: u64,
    #[prost(int64, tag = "4")]
    pub created_at: i64,
    #[prost(message, optional, tag = "5")]
    pub network: Option<Addresses>,
    #[prost(message, optional, tag = "6")]
    pub linux: Option<LinuxStatus>,
    #[prost(btree_map = "string, string", tag = "7")]
    pub labels: Labels,
    #[prost(btree_map = "string, string", tag = "8")]
    pub annotations: Labels,
    #[prost(string, tag = "9")]
    pub runtime_handler: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Addresses {
    #[prost(string, tag = "1")]
    pub first: String,
    #[prost(message, repeated, tag = "2")]
    pub others: Vec<Text>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct LinuxStatus {
    #[prost(message, optional, tag = "1")]
    pub namespaces: Option<Namespaces>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Namespaces {
    #[prost(message, optional, tag = "2")]
    pub options: Option<NamespaceModes>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct NamespaceModes {
    #[prost(uint64, tag = "1")]
    pub network: u64,
    #[prost(uint64, tag = "2")]
    pub pid: u64,
    #[prost(uint64, tag = "3")]
    pub ipc: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainersRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<ContainerFilter>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerFilter {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub state: Option<Number>,
    #[prost(string, tag = "3")]
    pub sandbox_id: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub labels: Labels,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerMetadata {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Containers {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Container>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Container {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub sandbox_id: String,
    #[prost(message, optional, tag = "3")]
    pub metadata: Option<ContainerMetadata>,
    #[prost(message, optional, tag = "4")]
    pub image: Option<Text>,
    #[prost(string, tag = "5")]
    pub image_ref: String,
    #[prost(uint64, tag = "6")]
    pub state: u64,
    #[prost(int64, tag = "7")]
    pub created_at: i64,
    #[prost(btree_map = "string, string", tag = "8")]
    pub labels: Labels,
    #[prost(btree_map = "string, string", tag = "9")]
    pub annotations: Labels,
    #[prost(string, tag = "10")]
    pub image_id: String,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerStatusResponse {
    #[prost(message, optional, tag = "1")]
    pub status: Option<ContainerStatus>,
    #[prost(btree_map = "string, string", tag = "2")]
    pub info: Labels,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerStatus {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<ContainerMetadata>,
    #[prost(uint64, tag = "3")]
    pub state: u64,
    #[prost(int64, tag = "4")]
    pub created_at: i64,
    #[prost(int64, tag = "5")]
    pub started_at: i64,
    #[prost(int64, tag = "6")]
    pub finished_at: i64,
    #[prost(int32, tag = "7")]
    pub exit_code: i32,
    #[prost(message, optional, tag = "8")]
    pub image: Option<Text>,
    #[prost(string, tag = "9")]
    pub image_ref: String,
    #[prost(string, tag = "10")]
    pub reason: String,
    #[prost(string, tag = "11")]
    pub message: String,
    #[prost(btree_map = "string, string", tag = "12")]
    pub labels: Labels,
    #[prost(btree_map = "string, string", tag = "13")]
    pub annotations: Labels,
    #[prost(message, repeated, tag = "14")]
    pub mounts: Vec<Mount>,
    #[prost(string, tag = "15")]
    pub log_path: String,
    #[prost(message, optional, tag = "16")]
    pub resources: Option<Resources>,
    #[prost(string, tag = "17")]
    pub image_id: String,
    #[prost(message, optional, tag = "18")]
    pub user: Option<User>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Mount {
    #[prost(string, tag = "1")]
    pub container_path: String,
    #[prost(string, tag = "2")]
    pub host_path: String,
    #[prost(bool, tag = "3")]
    pub read_only: bool,
    #[prost(uint64, tag = "5")]
    pub propagation: u64,
    #[prost(bool, tag = "8")]
    pub recursive_read_only: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Resources {
    #[prost(message, optional, tag = "1")]
    pub linux: Option<LinuxResources>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct LinuxResources {
    #[prost(uint64, tag = "1")]
    pub cpu_period: u64,
    #[prost(int64, tag = "2")]
    pub cpu_quota: i64,
    #[prost(uint64, tag = "3")]
    pub cpu_shares: u64,
    #[prost(uint64, tag = "4")]
    pub memory_limit: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct User {
    #[prost(message, optional, tag = "1")]
    pub linux: Option<LinuxUser>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct LinuxUser {
    #[prost(uint32, tag = "1")]
    pub uid: u32,
    #[prost(uint32, tag = "2")]
    pub gid: u32,
    #[prost(uint32, repeated, tag = "3")]
    pub groups: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerStatsRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<ContainerStatsFilter>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerStatsFilter {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub sandbox_id: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
}

/// A list, or the response for one container.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerStatsList {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<ContainerStats>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerStats {
    #[prost(message, optional, tag = "1")]
    pub attributes: Option<ContainerAttributes>,
    #[prost(message, optional, tag = "2")]
    pub cpu: Option<Cpu>,
    #[prost(message, optional, tag = "3")]
    pub memory: Option<Memory>,
    #[prost(message, optional, tag = "4")]
    pub writable_layer: Option<FileSystem>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ContainerAttributes {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<ContainerMetadata>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: Labels,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Cpu {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub core_nanoseconds: Option<Number>,
    #[prost(message, optional, tag = "3")]
    pub nano_cores: Option<Number>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Memory {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub working_set_bytes: Option<Number>,
    #[prost(message, optional, tag = "3")]
    pub available_bytes: Option<Number>,
    #[prost(message, optional, tag = "4")]
    pub usage_bytes: Option<Number>,
    #[prost(message, optional, tag = "5")]
    pub rss_bytes: Option<Number>,
    #[prost(message, optional, tag = "6")]
    pub page_faults: Option<Number>,
    #[prost(message, optional, tag = "7")]
    pub major_page_faults: Option<Number>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct FileSystem {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub mount_point: Option<Text>,
    #[prost(message, optional, tag = "3")]
    pub used_bytes: Option<Number>,
    #[prost(message, optional, tag = "4")]
    pub inodes_used: Option<Number>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxStatsRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<SandboxStatsFilter>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxStatsFilter {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Labels,
}

/// A list, or the response for one sandbox.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxStatsList {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<SandboxStats>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxStats {
    #[prost(message, optional, tag = "1")]
    pub attributes: Option<SandboxAttributes>,
    #[prost(message, optional, tag = "2")]
    pub linux: Option<LinuxStats>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct SandboxAttributes {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SandboxMetadata>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub labels: Labels,
    #[prost(btree_map = "string, string", tag = "4")]
    pub annotations: Labels,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct LinuxStats {
    #[prost(message, optional, tag = "1")]
    pub cpu: Option<Cpu>,
    #[prost(message, optional, tag = "2")]
    pub memory: Option<Memory>,
    #[prost(message, optional, tag = "4")]
    pub processes: Option<Processes>,
    #[prost(message, repeated, tag = "5")]
    pub containers: Vec<ContainerStats>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Processes {
    #[prost(int64, tag = "1")]
    pub timestamp: i64,
    #[prost(message, optional, tag = "2")]
    pub count: Option<Number>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ImagesRequest {
    #[prost(message, optional, tag = "1")]
    pub filter: Option<ImageRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct ImageRequest {
    #[prost(message, optional, tag = "1")]
    pub image: Option<Text>,
}

/// A list, or the response for one image.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Images {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<Image>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct Image {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, repeated, tag = "2")]
    pub tags: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub digests: Vec<String>,
    #[prost(uint64, tag = "4")]
    pub size: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct FileSystems {
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<FileSystem>,
}
