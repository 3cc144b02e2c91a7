//! Tests of plans, and of proxies that serve them. The end-to-end test covers the controller's I/O.

mod access;
mod acme;
mod applications;
mod backends;
mod documented;
mod gateways;
mod ingresses;
mod lab;
mod local;
mod namespaces;
mod nginx;
mod objects;
mod snippets;
mod tables;
mod tenants;
mod traffic;
