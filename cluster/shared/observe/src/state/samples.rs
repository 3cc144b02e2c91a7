//! Samples of an object in Prometheus' text format.

use std::fmt::Write;

use api::formats::quantity::Quantity;
use api::json::{Value, get, items, members, text};
use jiff::Timestamp;

/// The metrics of one resource.
pub struct Kind {
    pub group: &'static str,
    pub resource: &'static str,
    /// Labels of all samples, each with the path of its value.
    pub labels: Paths,
    pub families: &'static [Family],
}

/// Names of labels, each with the path of its value.
pub(super) type Paths = &'static [(&'static str, &'static str)];

/// A metric. It is a counter if its name ends in `_total`, otherwise a gauge.
pub struct Family {
    pub name: &'static str,
    pub help: &'static str,
    source: Source,
}

pub(super) enum Source {
    /// Number or boolean at a path; 0 if it is absent.
    Number(&'static str),
    /// Number, quantity or time at a path; no sample if it is absent.
    Optional(&'static str),
    /// 1, with these labels.
    Info(Paths),
    /// For each of the values: 1 if it is at the path. The label has the name of the path's last field.
    OneOf(&'static str, &'static [&'static str]),
    /// For each status of the condition with this type: 1 if it has it.
    Condition(&'static str),
    /// The same for all conditions.
    Conditions,
    Owners,
    Custom(fn(&Value, &mut Samples<'_>)),
}

pub(super) const fn family(name: &'static str, help: &'static str, source: Source) -> Family {
    Family { name, help, source }
}

pub(super) const CREATED: Source = Source::Optional("metadata.creationTimestamp");

impl Family {
    pub fn metric_type(&self) -> &'static str {
        if self.name.ends_with("_total") { "counter" } else { "gauge" }
    }
}

impl Kind {
    /// Appends the help texts and types, which have to precede the samples.
    pub fn write_headers(&self, out: &mut String) {
        for family @ Family { name, help, .. } in self.families {
            // Writing to a String cannot fail.
            _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {}", family.metric_type());
        }
    }

    /// Appends all samples of an object.
    pub fn write_samples(&self, object: &Value, out: &mut String) {
        let mut labels = String::new();
        self.labels.iter().for_each(|(name, path)| push_label(&mut labels, name, text(object, path)));
        for family in self.families {
            Samples { name: family.name, labels: &labels[1..], out }.write(&family.source, object);
        }
    }
}

/// Writes the samples of one metric and object.
pub(super) struct Samples<'a> {
    name: &'a str,
    labels: &'a str,
    out: &'a mut String,
}

impl Samples<'_> {
    pub fn add(&mut self, labels: &[(&str, &str)], value: impl Into<f64>) {
        self.out.extend([self.name, "{", self.labels]);
        labels.iter().for_each(|(name, value)| push_label(self.out, name, value));
        // Writing to a String cannot fail.
        _ = writeln!(self.out, "}} {}", value.into());
    }

    /// Adds a sample for each amount in a list of resources, with the labels `resource` and `unit`.
    pub fn add_amounts(&mut self, labels: &[(&str, &str)], amounts: &Value) {
        for (name, amount) in amounts.as_object().into_iter().flatten() {
            let is_bytes = matches!(name.as_str(), "memory" | "storage" | "ephemeral-storage")
                || name.starts_with("hugepages-")
                || name.starts_with("attachable-volumes-");
            let unit = if name == "cpu" {
                "core"
            } else if is_bytes {
                "byte"
            } else {
                "integer"
            };
            let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
            if let Some(amount) = number(amount) {
                self.add(&[labels, &[("resource", &name), ("unit", unit)]].concat(), amount);
            }
        }
    }

    fn write(&mut self, source: &Source, object: &Value) {
        let conditions = items(object, "status.conditions").iter();
        match *source {
            Source::Number(path) => self.add(&[], number(get(object, path)).unwrap_or(0.0)),
            Source::Optional(path) => {
                number(get(object, path)).into_iter().for_each(|value| self.add(&[], value))
            }
            Source::Info(paths) => {
                self.add(
                    &paths.iter().map(|(name, path)| (*name, text(object, path))).collect::<Vec<_>>(),
                    1,
                );
            }
            Source::OneOf(path, values) => {
                let label = path.rsplit('.').next().unwrap_or(path);
                values.iter().for_each(|value| self.add(&[(label, value)], text(object, path) == *value));
            }
            Source::Condition(kind) => {
                conditions
                    .filter(|own| own["type"] == kind)
                    .for_each(|own| self.add_status(&[], "condition", own));
            }
            Source::Conditions => {
                conditions
                    .for_each(|own| self.add_status(&[("condition", text(own, "type"))], "status", own));
            }
            Source::Owners => self.add_owners(items(object, "metadata.ownerReferences")),
            Source::Custom(write) => write(object, self),
        }
    }

    fn add_status(&mut self, labels: &[(&str, &str)], label: &str, condition: &Value) {
        for status in ["true", "false", "unknown"] {
            self.add(
                &[labels, &[(label, status)]].concat(),
                text(condition, "status").eq_ignore_ascii_case(status),
            );
        }
    }

    fn add_owners(&mut self, owners: &[Value]) {
        let mut add = |kind, name, is_controller| {
            self.add(
                &[("owner_kind", kind), ("owner_name", name), ("owner_is_controller", is_controller)],
                1,
            );
        };
        if owners.is_empty() {
            add("", "", "");
        }
        for owner in owners {
            add(
                text(owner, "kind"),
                text(owner, "name"),
                if owner["controller"] == true { "true" } else { "false" },
            );
        }
    }
}

/// Returns the value of a number, boolean or quantity, or a time in seconds since 1970.
pub(super) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Bool(flag) => Some(f64::from(*flag)),
        Value::String(text) if text.contains(':') => Some(text.parse::<Timestamp>().ok()?.as_second() as f64),
        Value::String(text) => Some(Quantity::parse(text).ok()?.to_f64()),
        other => other.as_f64(),
    }
}

/// Returns the names of an object's labels that have a prefix, without it.
pub(super) fn label_suffixes<'o>(object: &'o Value, prefix: &'o str) -> impl Iterator<Item = &'o str> {
    members(object, "metadata.labels").filter_map(move |(name, _)| name.strip_prefix(prefix))
}

fn push_label(out: &mut String, name: &str, value: &str) {
    out.extend([",", name, "=\""]);
    for character in value.chars() {
        match character {
            '\\' | '"' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            _ => out.push(character),
        }
    }
    out.push('"');
}
