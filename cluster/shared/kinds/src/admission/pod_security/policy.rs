//! Levels, versions, labels of a namespace, and the server's PodSecurityConfiguration.

use std::fmt;

use api::field::FieldError;
use api::formats::names;
use api::json::Value;

const PREFIX: &str = "pod-security.kubernetes.io/";

/// Pod Security level, from unrestricted to most restricted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

impl Level {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match text {
            "privileged" => Ok(Self::Privileged),
            "baseline" => Ok(Self::Baseline),
            "restricted" => Ok(Self::Restricted),
            _ => Err("must be one of privileged, baseline, restricted"),
        }
    }
}

/// Version of the policy: `latest`, or `v1.N`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// `None` means latest.
    minor: Option<u32>,
}

impl Version {
    fn parse(text: &str) -> Result<Self, &'static str> {
        const WRONG: &str = "must be \"latest\" or \"v1.x\"";
        if text == "latest" {
            return Ok(Self::default());
        }
        let digits = text.strip_prefix("v1.").ok_or(WRONG)?;
        let plain = digits.bytes().all(|b| b.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'));
        let minor = digits.parse().ok().filter(|_| plain).ok_or(WRONG)?;
        Ok(Self { minor: Some(minor) })
    }

    /// Returns whether a check that was introduced in v1.`since` applies to this version.
    pub(super) fn includes(self, since: u32) -> bool {
        self.minor.is_none_or(|minor| minor >= since)
    }
}

/// For example `restricted:latest` or `baseline:v1.30`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LevelVersion {
    pub level: Level,
    pub version: Version,
}

impl fmt::Display for LevelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = match self.level {
            Level::Privileged => "privileged",
            Level::Baseline => "baseline",
            Level::Restricted => "restricted",
        };
        match self.version.minor {
            None => write!(f, "{level}:latest"),
            Some(minor) => write!(f, "{level}:v1.{minor}"),
        }
    }
}

/// The levels that are enforced, recorded in the audit log, and warned about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub enforce: LevelVersion,
    pub audit: LevelVersion,
    pub warn: LevelVersion,
}

/// Label suffixes of each mode: level and version.
const MODES: [[&str; 2]; 3] =
    [["enforce", "enforce-version"], ["audit", "audit-version"], ["warn", "warn-version"]];

impl Policy {
    /// Returns the policy from a namespace's labels, and their errors. An invalid `enforce` level means `restricted`;
    /// invalid `audit` and `warn` levels mean `privileged`.
    pub fn of_labels(labels: &Value, defaults: &Policy) -> (Policy, Vec<FieldError>) {
        let mut policy = *defaults;
        let mut errors = Vec::new();
        let Some(labels) = labels.as_object().filter(|l| !l.is_empty()) else { return (policy, errors) };
        let given =
            |name: &str| labels.get(&format!("{PREFIX}{name}")).map(|v| v.as_str().unwrap_or_default());
        let mut wrong = |name: &str, value: &str, why: &str| {
            errors.push(FieldError::invalid(format!("metadata.labels[{PREFIX}{name}]"), value, why));
        };
        let mut enforces = false;
        let modes = [&mut policy.enforce, &mut policy.audit, &mut policy.warn];
        for (index, (mode, [level, version])) in modes.into_iter().zip(MODES).enumerate() {
            if let Some(value) = given(level) {
                let parsed = Level::parse(value);
                enforces |= index == 0 && parsed.is_ok();
                mode.level = parsed.unwrap_or_else(|why| {
                    wrong(level, value, why);
                    if index == 0 { Level::Restricted } else { Level::Privileged }
                });
            }
            if let Some(value) = given(version) {
                mode.version = Version::parse(value).unwrap_or_else(|why| {
                    wrong(version, value, why);
                    Version::default()
                });
            }
        }
        // By default, users are warned about at least what is enforced.
        if given("warn").is_none() && enforces && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if given("warn-version").is_none() {
                policy.warn.version = policy.enforce.version;
            }
        }
        (policy, errors)
    }

    pub fn is_privileged(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|mode| mode.level == Level::Privileged)
    }

    pub(super) fn equals(&self, other: &Policy) -> bool {
        let same = |a: LevelVersion, b: LevelVersion| {
            a == b || (a.level == Level::Privileged && b.level == Level::Privileged)
        };
        same(self.enforce, other.enforce) && same(self.audit, other.audit) && same(self.warn, other.warn)
    }
}

/// Users, runtime classes and namespaces that are not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exemptions {
    pub usernames: Vec<String>,
    pub runtime_classes: Vec<String>,
    pub namespaces: Vec<String>,
}

/// A `PodSecurityConfiguration`. The default is that of Kubernetes: namespaces without labels are `privileged`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    pub defaults: Policy,
    pub exemptions: Exemptions,
}

impl Configuration {
    /// Parses a `PodSecurityConfiguration` of `pod-security.admission.config.k8s.io`, whose versions have the same
    /// fields. Absent fields get Kubernetes' defaults.
    ///
    /// # Errors
    /// An error per unknown or invalid field.
    pub fn from_value(value: &Value) -> Result<Self, Vec<FieldError>> {
        let mut errors = Vec::new();
        known_fields(value, "", &["apiVersion", "kind", "defaults", "exemptions"], &mut errors);
        const VERSIONS: &[&str] = &[
            "pod-security.admission.config.k8s.io/v1",
            "pod-security.admission.config.k8s.io/v1beta1",
            "pod-security.admission.config.k8s.io/v1alpha1",
        ];
        const KINDS: &[&str] = &["PodSecurityConfiguration"];
        for (field, expected) in [("apiVersion", VERSIONS), ("kind", KINDS)] {
            if !expected.iter().any(|known| value[field] == *known) {
                let given = value[field].clone();
                errors.push(FieldError::not_supported(field, given, expected.iter().copied()));
            }
        }
        let defaults = defaults(&value["defaults"], &mut errors);
        let given = &value["exemptions"];
        known_fields(given, "exemptions", &["usernames", "runtimeClasses", "namespaces"], &mut errors);
        let no_name = |name: &str| -> Vec<String> {
            let empty = name.is_empty().then(|| "username must not be empty".to_owned());
            empty.into_iter().collect()
        };
        let exemptions = Exemptions {
            usernames: exempted(given, "usernames", no_name, &mut errors),
            runtime_classes: exempted(given, "runtimeClasses", names::subdomain, &mut errors),
            namespaces: exempted(given, "namespaces", names::label, &mut errors),
        };
        if errors.is_empty() { Ok(Self { defaults, exemptions }) } else { Err(errors) }
    }

    pub fn exempts_namespace(&self, namespace: &str) -> bool {
        self.exemptions.namespaces.iter().any(|n| n == namespace)
    }

    pub fn exempts_user(&self, user: &str) -> bool {
        self.exemptions.usernames.iter().any(|n| n == user)
    }

    pub(super) fn exempts_class(&self, spec: &Value) -> bool {
        let class = spec["runtimeClassName"].as_str().filter(|class| !class.is_empty());
        class.is_some_and(|class| self.exemptions.runtime_classes.iter().any(|n| n == class))
    }
}

fn known_fields(value: &Value, path: &str, known: &[&str], errors: &mut Vec<FieldError>) {
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            for field in fields.keys().filter(|field| !known.contains(&field.as_str())) {
                let path = if path.is_empty() { field.clone() } else { format!("{path}.{field}") };
                errors.push(FieldError::forbidden(path, "unknown field"));
            }
        }
        other => errors.push(FieldError::invalid(path, other.clone(), "must be an object")),
    }
}

fn defaults(given: &Value, errors: &mut Vec<FieldError>) -> Policy {
    let fields: Vec<&str> = MODES.iter().flatten().copied().collect();
    known_fields(given, "defaults", &fields, errors);
    let mut policy = Policy::default();
    let modes = [&mut policy.enforce, &mut policy.audit, &mut policy.warn];
    for (mode, [level, version]) in modes.into_iter().zip(MODES) {
        let mut wrong = |field: &str, why| {
            errors.push(FieldError::invalid(format!("defaults.{field}"), given[field].clone(), why));
        };
        let text = |field: &str, default| match &given[field] {
            Value::Null => default,
            other => other.as_str().unwrap_or_default().to_owned(),
        };
        match Level::parse(&text(level, "privileged".to_owned())) {
            Ok(parsed) => mode.level = parsed,
            Err(why) => wrong(level, why),
        }
        match Version::parse(&text(version, "latest".to_owned())) {
            Ok(parsed) => mode.version = parsed,
            Err(why) => wrong(version, why),
        }
    }
    policy
}

fn exempted(
    given: &Value,
    field: &str,
    problems: impl Fn(&str) -> Vec<String>,
    errors: &mut Vec<FieldError>,
) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for (index, value) in given[field].as_array().into_iter().flatten().enumerate() {
        let path = format!("exemptions.{field}[{index}]");
        let name = value.as_str().unwrap_or_default();
        let why = problems(name);
        if !why.is_empty() {
            errors.push(FieldError::invalid(path, value.clone(), why.join(", ")));
        } else if names.iter().any(|n| n == name) {
            errors.push(FieldError::duplicate(path, name));
        } else {
            names.push(name.to_owned());
        }
    }
    names
}
