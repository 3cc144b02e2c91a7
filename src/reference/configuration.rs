//! `docs/reference/configuration.md`: all keys of the configuration files, from the definitions of the options.

use std::any::TypeId;

use clap::{Arg, ArgAction, Args, Command};
use serde::de::DeserializeOwned;

use super::page::{header, is_boolean, meaning_and_default, row};
use crate::daemons::{agent, server};
use crate::support::config;

const INTRODUCTION: &str = "# Configuration files

All keys of the YAML files for `trireme server --config FILE` and `trireme agent --config FILE`. Options on the command line
override the file. See [Configure](../start/install.md#configure).

## Values

Flags, files and annotations read a type in the same way, and refuse every other value.

| type | values |
| --- | --- |
| boolean | `true`, `t`, `yes`, `y`, `on` or `1`; `false`, `f`, `no`, `n`, `off` or `0`. Case is ignored |
| size | bytes, with the suffixes of Kubernetes: `512Mi`, `2G`. Docker's `512m` is refused, and so is a limit of a few bytes |
| DURATION | numbers with the units `ms`, `s`, `m` (minutes), `h` and `d`, such as `1d12h` |
| SCHEDULE | a cron expression with five fields, in UTC; a duration of at least `1m`; or `off` |
| TARGET | an absolute path, or `s3://BUCKET/PREFIX`. Mount the directory of another machine first |
";

pub fn page() -> String {
    let server = keys::<server::Options>("trireme server");
    let agent = keys::<agent::Options>("trireme agent");
    format!("{INTRODUCTION}\n## Server\n\n{server}\n## Agent\n\n{agent}")
}

fn keys<T: Args + DeserializeOwned>(command: &str) -> String {
    let keys = config::keys::all::<T>();
    for arg in T::augment_args(Command::new("options")).get_arguments().filter(|arg| arg.get_id() != "config")
    {
        assert!(
            keys.iter().any(|key| key.flag == *arg),
            "the configuration file of `{command}` has no key for {arg:?}"
        );
    }
    let mut table = header(&["key", "type", "default", "meaning"]);
    for key in keys.iter().filter(|key| !key.flag.is_hide_set()) {
        let (meaning, default) = meaning_and_default(&key.flag);
        table += &row(&[&format!("`{}`", key.path()), &value_type(&key.flag), &default, &meaning]);
    }
    table
}

fn value_type(arg: &Arg) -> String {
    let id = arg.get_value_parser().type_id();
    let integers = [TypeId::of::<u8>(), TypeId::of::<u16>(), TypeId::of::<u32>(), TypeId::of::<u64>()];
    let more_integers = [TypeId::of::<usize>(), TypeId::of::<i64>()];
    if is_boolean(arg) {
        return "boolean".to_owned();
    }
    if arg.get_value_names().is_some_and(|names| names == ["SIZE"]) {
        return "size".to_owned();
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
