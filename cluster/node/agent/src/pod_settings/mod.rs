//! Settings of a pod: environment variables, name resolution, security settings and the runtime handler.

mod downward_text;
pub(crate) mod env;
pub(crate) mod env_files;
pub(crate) mod network_files;
pub(crate) mod rootless;
pub(crate) mod runtime_class;
pub(crate) mod security;
pub(crate) mod selinux;
pub(crate) mod sources;
