//! Verbs, watches and representations, for built-in and custom resources.

mod byte_values;
mod custom_resources;
mod definition_changes;
mod dual_stack;
mod invalid_input;
mod objects;
mod ownership_watches;
mod repeated_applies;
mod representations;
mod system_objects;
mod watches;
mod workloads;
