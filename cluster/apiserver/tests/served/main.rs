//! Tests of the API over real sockets, with servers in this process. They are one test binary, because each binary
//! would compile the server's generic code again.

mod aggregation;
mod audit;
mod authentication;
mod authorization;
mod autoscalers;
mod byte_values;
mod certificates;
mod cluster_info;
mod controllers;
mod custom_resources;
mod fairness;
mod identity;
mod invalid_input;
mod monitoring;
mod objects;
mod plugins;
mod policies;
mod privilege_escalation;
mod quotas;
mod replicas;
mod representations;
mod resource_metrics;
mod rotation;
mod route_authorization;
mod scopes;
mod secret_keys;
mod secrets;
mod store_administration;
mod support;
mod tokens;
mod tunnels;
mod warnings;
mod watches;
mod webhooks;
mod workloads;
