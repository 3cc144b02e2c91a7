//! `docs/reference-configuration.md`: all keys of the configuration files, from the definitions of the options.

use std::any::TypeId;

use api::config_file;
use clap::{Arg, ArgAction, Args, Command};
use serde::de::DeserializeOwned;

use super::page::{header, is_boolean, meaning_and_default, row};
use crate::{agent, server};

const INTRODUCTION: &str = "# Configuration files

All keys of the YAML files for `trireme server --config FILE` and `trireme agent --config FILE`. Options on the command line
override the file. [Example](real-machines.md#run-as-a-service)
";

/// Sections of the agent's file. Keys outside of them are at the top level.
const SECTIONS: [&str; 6] = ["", "images", "network", "bgp", "machine", "logs"];

pub fn page() -> String {
    let server = keys::<server::Options>("trireme server");
    let agent = keys::<agent::Options>("trireme agent");
    format!("{INTRODUCTION}\n## Server\n\n{server}\n## Agent\n\n{agent}")
}

fn keys<T: Args + DeserializeOwned>(command: &str) -> String {
    let options = T::augment_args(Command::new("options"));
    let mut table = header(&["key", "type", "default", "meaning"]);
    for arg in options.get_arguments().filter(|arg| arg.get_id() != "config") {
        let key = camel_case(arg.get_id().as_str());
        let section = SECTIONS.iter().find(|section| accepts::<T>(section, &key));
        let section =
            section.unwrap_or_else(|| panic!("the configuration file of `{command}` has no key {key}"));
        let path = if section.is_empty() { key } else { format!("{section}.{key}") };
        let (meaning, default) = meaning_and_default(arg);
        table += &row(&[&format!("`{path}`"), &value_type(arg), &default, &meaning]);
    }
    table
}

fn camel_case(id: &str) -> String {
    let mut words = id.split('_');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |name, word| name + &word[..1].to_uppercase() + &word[1..])
}

/// Returns whether the file has this key. The value is invalid for some keys, which is another error.
fn accepts<T: DeserializeOwned>(section: &str, key: &str) -> bool {
    let text = if section.is_empty() { format!("{key}: 1\n") } else { format!("{section}:\n  {key}: 1\n") };
    config_file::read::<T>(&text).err().is_none_or(|error| !error.to_string().contains("unknown field"))
}

fn value_type(arg: &Arg) -> String {
    let id = arg.get_value_parser().type_id();
    let integers = [TypeId::of::<u8>(), TypeId::of::<u16>(), TypeId::of::<u32>(), TypeId::of::<u64>()];
    let more_integers = [TypeId::of::<usize>(), TypeId::of::<i64>()];
    if is_boolean(arg) {
        return "boolean".to_owned();
    }
    let name = if integers.iter().chain(&more_integers).any(|integer| id == *integer) {
        "integer"
    } else if id == TypeId::of::<f64>() {
        "number"
    } else {
        "string"
    };
    let format = arg.get_value_names().and_then(|names| names.first()).map_or("", |name| name.as_str());
    match arg.get_action() {
        ArgAction::Append => format!("list of {name}s: {format}"),
        _ => format!("{name}: {format}"),
    }
}
