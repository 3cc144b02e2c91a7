//! `docs/reference/configuration.md`: all keys of the configuration files, from the definitions of the options.

use clap::{ArgAction, Args};

use super::page::{header, meaning_and_default, row};
use crate::daemons::{agent, server};
use crate::support::config::keys::{self, Key, ValueType};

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
    let server = table::<server::Options>();
    let agent = table::<agent::Options>();
    format!("{INTRODUCTION}\n## Server\n\n{server}\n## Agent\n\n{agent}")
}

fn table<T: Args>() -> String {
    let mut table = header(&["key", "type", "default", "meaning"]);
    for key in keys::all::<T>().iter().filter(|key| !key.flag.is_hide_set()) {
        let (meaning, default) = meaning_and_default(&key.flag);
        table += &row(&[&format!("`{}`", key.path()), &value_type(key), &default, &meaning]);
    }
    table
}

fn value_type(key: &Key) -> String {
    let name = match key.value_type() {
        ValueType::Boolean => return "boolean".to_owned(),
        ValueType::Size => return "size".to_owned(),
        ValueType::Integer => "integer",
        ValueType::Number => "number",
        ValueType::Path | ValueType::Text | ValueType::Parsed => "string",
    };
    let format = key.flag.get_value_names().and_then(|names| names.first()).map_or("", |name| name.as_str());
    match key.flag.get_action() {
        ArgAction::Append => format!("list of {name}s: {format}"),
        _ => format!("{name}: {format}"),
    }
}
