//! Seccomp profiles in the JSON format of the container runtimes.

use serde::Deserialize;

use super::calls::Architecture;

/// A profile with all conditions on machine and container resolved. Actions are `SECCOMP_RET_...` with their
/// data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// Action for system calls without a rule.
    pub default: u32,
    /// Architectures whose programs may run; the machine's own is first.
    pub architectures: Vec<Architecture>,
    /// Rules with conditions take precedence over those without.
    pub rules: Vec<Rule>,
    /// `SECCOMP_FILTER_FLAG_...`.
    pub flags: u32,
}

/// Action for some system calls.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// Names of the system calls; those that an architecture does not have are ignored for it.
    pub names: Vec<String>,
    /// `SECCOMP_RET_...` with its data.
    pub action: u32,
    /// Conditions on the arguments; all of them must hold.
    pub conditions: Vec<Condition>,
}

/// Comparison of an argument with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Condition {
    /// Index of the argument, 0..=5.
    pub argument: u8,
    /// Comparison operator.
    pub operator: Operator,
    /// Value to compare with.
    pub value: u64,
}

/// Unsigned comparisons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    Equal,
    NotEqual,
    Less,
    AtMost,
    AtLeast,
    Greater,
    /// Equal after applying the mask to the argument.
    Masked(u64),
}

/// The machine's own architecture, and the 32-bit one whose programs it can run.
pub const NATIVE: (Architecture, Architecture) = if cfg!(target_arch = "aarch64") {
    (Architecture::Aarch64, Architecture::Arm)
} else {
    (Architecture::X86_64, Architecture::X86)
};
/// Name of the machine's architecture in the `arches` conditions of profiles.
const NATIVE_NAME: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Properties of the machine and the container on which a profile may depend.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The container's capabilities as a bit set.
    pub capabilities: u64,
    /// Major and minor version of the running kernel.
    pub kernel: (u32, u32),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    default_action: String,
    default_errno_ret: Option<u32>,
    architectures: Option<Vec<String>>,
    arch_map: Option<Vec<Family>>,
    flags: Option<Vec<String>>,
    listener_path: Option<String>,
    syscalls: Option<Vec<Entry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Family {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    names: Option<Vec<String>>,
    name: Option<String>,
    action: String,
    errno_ret: Option<u32>,
    args: Option<Vec<Argument>>,
    includes: Option<Selector>,
    excludes: Option<Selector>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u8,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

/// Conditions under which an entry is included or excluded.
#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct Selector {
    caps: Option<Vec<String>>,
    arches: Option<Vec<String>>,
    min_kernel: Option<String>,
}

/// Parses a profile; `Err` says which part is not supported.
pub fn parse(text: &[u8], target: Target) -> Result<Profile, String> {
    let document: Document = serde_json::from_slice(text).map_err(|e| e.to_string())?;
    if document.listener_path.is_some_and(|path| !path.is_empty()) {
        return Err("listenerPath is not supported".into());
    }
    let default = action(&document.default_action, document.default_errno_ret)?;
    let mut rules = Vec::new();
    for entry in document.syscalls.into_iter().flatten() {
        let included = entry.includes.as_ref().map_or(Ok(true), |s| s.holds(target, true))?;
        let excluded = entry.excludes.as_ref().map_or(Ok(false), |s| s.holds(target, false))?;
        let verdict = action(&entry.action, entry.errno_ret)?;
        // A rule with the default action is redundant and must not take precedence over another one.
        if included && !excluded && verdict != default {
            rules.extend(entry.rules(verdict)?);
        }
    }
    let architectures =
        architectures(&document.architectures.unwrap_or_default(), &document.arch_map.unwrap_or_default());
    Ok(Profile { default, architectures, rules, flags: flags(document.flags.as_deref())? })
}

/// Returns the architectures of a profile. The machine's own is always included; those of other machines are
/// ignored.
fn architectures(named: &[String], families: &[Family]) -> Vec<Architecture> {
    let (native, small) = NATIVE;
    let name = architecture_name;
    let of_family = families.iter().filter(|f| f.architecture == name(native));
    let mut all = named.iter().chain(of_family.flat_map(|f| f.sub_architectures.iter().flatten()));
    if all.any(|n| n == name(small)) { vec![native, small] } else { vec![native] }
}

/// Returns the name of an architecture in profiles.
pub fn architecture_name(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::X86_64 => "SCMP_ARCH_X86_64",
        Architecture::X86 => "SCMP_ARCH_X86",
        Architecture::Aarch64 => "SCMP_ARCH_AARCH64",
        Architecture::Arm => "SCMP_ARCH_ARM",
    }
}

fn flags(named: Option<&[String]>) -> Result<u32, String> {
    // By default, avoid the slow mitigation against speculative store bypass, which filters do not need.
    let Some(named) = named else { return Ok(libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW as u32) };
    named.iter().try_fold(0, |all, name| {
        let flag = match name.as_str() {
            "SECCOMP_FILTER_FLAG_TSYNC" => libc::SECCOMP_FILTER_FLAG_TSYNC,
            "SECCOMP_FILTER_FLAG_LOG" => libc::SECCOMP_FILTER_FLAG_LOG,
            "SECCOMP_FILTER_FLAG_SPEC_ALLOW" => libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
            // Only affects a listener, which is not supported.
            "SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV" => 0,
            other => return Err(format!("unknown flag {other:?}")),
        };
        Ok(all | flag as u32)
    })
}

fn action(name: &str, errno: Option<u32>) -> Result<u32, String> {
    let data = errno.unwrap_or(libc::EPERM as u32);
    if data > 0xFFFF {
        return Err(format!("errnoRet {data} is larger than 65535"));
    }
    Ok(match name {
        "SCMP_ACT_ALLOW" => libc::SECCOMP_RET_ALLOW,
        "SCMP_ACT_ERRNO" => libc::SECCOMP_RET_ERRNO | data,
        "SCMP_ACT_KILL" | "SCMP_ACT_KILL_THREAD" => libc::SECCOMP_RET_KILL_THREAD,
        "SCMP_ACT_KILL_PROCESS" => libc::SECCOMP_RET_KILL_PROCESS,
        "SCMP_ACT_LOG" => libc::SECCOMP_RET_LOG,
        "SCMP_ACT_TRACE" => libc::SECCOMP_RET_TRACE | data,
        "SCMP_ACT_TRAP" => libc::SECCOMP_RET_TRAP,
        "SCMP_ACT_NOTIFY" => {
            return Err("SCMP_ACT_NOTIFY needs a listener, which this runtime does not have".into());
        }
        other => return Err(format!("unknown action {other:?}")),
    })
}

impl Entry {
    fn rules(self, action: u32) -> Result<Vec<Rule>, String> {
        let names: Vec<String> = self.names.into_iter().flatten().chain(self.name).collect();
        let conditions: Vec<Condition> =
            self.args.into_iter().flatten().map(Argument::condition).collect::<Result<_, _>>()?;
        let repeated =
            conditions.iter().any(|a| conditions.iter().filter(|b| a.argument == b.argument).count() > 1);
        // Several conditions on one argument are alternatives; existing profiles rely on that.
        if repeated {
            let one = |condition| Rule { names: names.clone(), action, conditions: vec![condition] };
            return Ok(conditions.into_iter().map(one).collect());
        }
        Ok(vec![Rule { names, action, conditions }])
    }
}

impl Argument {
    fn condition(self) -> Result<Condition, String> {
        if self.index > 5 {
            return Err(format!("a system call has no argument {}", self.index));
        }
        let operator = match self.op.as_str() {
            "SCMP_CMP_EQ" => Operator::Equal,
            "SCMP_CMP_NE" => Operator::NotEqual,
            "SCMP_CMP_LT" => Operator::Less,
            "SCMP_CMP_LE" => Operator::AtMost,
            "SCMP_CMP_GE" => Operator::AtLeast,
            "SCMP_CMP_GT" => Operator::Greater,
            "SCMP_CMP_MASKED_EQ" => {
                return Ok(Condition {
                    argument: self.index,
                    operator: Operator::Masked(self.value),
                    value: self.value_two,
                });
            }
            other => return Err(format!("unknown comparison {other:?}")),
        };
        Ok(Condition { argument: self.index, operator, value: self.value })
    }
}

impl Selector {
    /// Returns whether all (`all`) or any of the conditions hold; without any condition, returns `all`.
    fn holds(&self, target: Target, all: bool) -> Result<bool, String> {
        let mut found = Vec::new();
        for name in self.caps.iter().flatten() {
            found.push(target.capabilities & super::super::capability::parse(name)? != 0);
        }
        if let Some(arches) = self.arches.as_ref().filter(|a| !a.is_empty()) {
            found.push(arches.iter().any(|a| a == NATIVE_NAME));
        }
        if let Some(version) = &self.min_kernel {
            found.push(target.kernel >= kernel_version(version).ok_or("minKernel is not a version")?);
        }
        Ok(if all { found.iter().all(|f| *f) } else { found.iter().any(|f| *f) })
    }
}

/// Parses the major and minor version of a kernel release.
pub fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Target = Target { capabilities: 1 << 21, kernel: (5, 15) };

    fn read(json: serde_json::Value) -> Result<Profile, String> {
        parse(json.to_string().as_bytes(), TARGET)
    }

    #[test]
    fn a_complete_profile_is_parsed() {
        let got = read(serde_json::json!({
            "defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 38,
            "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
            "flags": ["SECCOMP_FILTER_FLAG_LOG"],
            "syscalls": [
                {"names": ["read", "write"], "action": "SCMP_ACT_ALLOW", "args": null},
                {"names": ["kill"], "action": "SCMP_ACT_ERRNO", "errnoRet": 38},
                {"names": ["personality"], "action": "SCMP_ACT_ALLOW", "args": [
                    {"index": 0, "value": 0, "op": "SCMP_CMP_EQ"}, {"index": 0, "value": 8, "op": "SCMP_CMP_EQ"}]},
                {"names": ["clone"], "action": "SCMP_ACT_KILL_PROCESS", "args": [
                    {"index": 0, "value": 2114060288, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"},
                    {"index": 1, "value": 3, "op": "SCMP_CMP_GT"}]},
                {"names": ["mount"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_SYS_ADMIN"]}},
                {"names": ["bpf"], "action": "SCMP_ACT_ALLOW", "includes": {"caps": ["CAP_BPF"]}},
                {"names": ["setns"], "action": "SCMP_ACT_ALLOW", "excludes": {"caps": ["CAP_SYS_ADMIN"]}},
                {"names": ["ptrace"], "action": "SCMP_ACT_ALLOW", "includes": {"minKernel": "4.8"}},
            ],
        }))
        .expect("parse");
        assert_eq!(got.default, libc::SECCOMP_RET_ERRNO | 38);
        assert_eq!(got.architectures, [NATIVE.0, NATIVE.1]);
        assert_eq!(got.flags, libc::SECCOMP_FILTER_FLAG_LOG as u32);
        let names: Vec<String> = got.rules.iter().map(|r| r.names.join("+")).collect();
        assert_eq!(names, ["read+write", "personality", "personality", "clone", "mount", "ptrace"]);
        assert_eq!(got.rules[3].conditions[0].operator, Operator::Masked(2_114_060_288));
        assert_eq!(got.rules[3].conditions.len(), 2);
    }

    #[test]
    fn unsupported_profiles_are_rejected_with_a_reason() {
        let call = |extra: serde_json::Value| {
            let mut entry = serde_json::json!({"names": ["read"], "action": "SCMP_ACT_ALLOW"});
            entry.as_object_mut().expect("object").extend(extra.as_object().expect("object").clone());
            serde_json::json!({"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [entry]})
        };
        for (json, words) in [
            (serde_json::json!({}), "defaultAction"),
            (serde_json::json!({"defaultAction": "ALLOW"}), "unknown action \"ALLOW\""),
            (serde_json::json!({"defaultAction": "SCMP_ACT_ALLOW", "flags": ["X"]}), "unknown flag \"X\""),
            (serde_json::json!({"defaultAction": "SCMP_ACT_ALLOW", "listenerPath": "/x"}), "listenerPath"),
            (call(serde_json::json!({"action": "SCMP_ACT_NOTIFY"})), "needs a listener"),
            (
                call(serde_json::json!({"args": [{"index": 6, "value": 0, "op": "SCMP_CMP_EQ"}]})),
                "no argument 6",
            ),
            (call(serde_json::json!({"args": [{"index": 0, "value": 0, "op": "EQ"}]})), "unknown comparison"),
            (call(serde_json::json!({"includes": {"caps": ["CAP_FLY"]}})), "unknown capability"),
        ] {
            let error = read(json.clone()).expect_err("must fail");
            assert!(error.contains(words), "{words:?} in {error:?}");
        }
    }
}
