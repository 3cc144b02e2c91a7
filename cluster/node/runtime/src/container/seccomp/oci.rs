//! Seccomp profiles in the format of the OCI runtime specification, for runtime handlers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::default::{self, REFUSED_SOCKETS};
use super::profile::{Condition, Operator, Profile, Rule, architecture_name};

/// Number above that of all socket families.
const SOCKET_FAMILIES: u64 = 64;

/// Returns the profile `RuntimeDefault` for a container with these capabilities.
///
/// Handlers use libseccomp, in which rules have no order, and one without conditions overrides those with conditions.
/// So each system call keeps either its first rule without conditions, or the conditions that allow it.
pub fn runtime_default(capabilities: u64) -> Value {
    let mut profile = default::profile(capabilities);
    let mut decided = BTreeSet::from(["socket".to_owned()]);
    for rule in &mut profile.rules {
        let is_conditional = !rule.conditions.is_empty();
        rule.names.retain(|name| decided.insert(name.clone()) || is_conditional);
    }
    profile.rules.retain(|rule| {
        !rule.names.is_empty() && (rule.conditions.is_empty() || rule.action == libc::SECCOMP_RET_ALLOW)
    });
    let families = (0..SOCKET_FAMILIES).filter(|family| !REFUSED_SOCKETS.contains(family));
    profile.rules.extend(families.map(|value| Rule {
        names: vec!["socket".to_owned()],
        action: libc::SECCOMP_RET_ALLOW,
        conditions: vec![Condition { argument: 0, operator: Operator::Equal, value }],
    }));
    document(&profile)
}

/// Converts a profile. Its flags are omitted, because runc before 1.2 rejects all of them.
pub fn document(profile: &Profile) -> Value {
    let rules = profile.rules.iter().map(|rule| {
        let (name, errno) = action(rule.action);
        let args: Vec<Value> = rule.conditions.iter().map(condition).collect();
        json!({"names": rule.names, "action": name, "errnoRet": errno, "args": args})
    });
    let (name, errno) = action(profile.default);
    let architectures = profile.architectures.iter().map(|a| architecture_name(*a));
    json!({"defaultAction": name, "defaultErrnoRet": errno, "architectures": architectures.collect::<Vec<_>>(),
        "syscalls": rules.collect::<Vec<_>>()})
}

/// Returns the name of an action, and its data if it has any.
fn action(action: u32) -> (&'static str, Option<u32>) {
    let data = action & libc::SECCOMP_RET_DATA;
    match action & libc::SECCOMP_RET_ACTION_FULL {
        libc::SECCOMP_RET_ALLOW => ("SCMP_ACT_ALLOW", None),
        libc::SECCOMP_RET_ERRNO => ("SCMP_ACT_ERRNO", Some(data)),
        libc::SECCOMP_RET_TRACE => ("SCMP_ACT_TRACE", Some(data)),
        libc::SECCOMP_RET_LOG => ("SCMP_ACT_LOG", None),
        libc::SECCOMP_RET_TRAP => ("SCMP_ACT_TRAP", None),
        libc::SECCOMP_RET_KILL_THREAD => ("SCMP_ACT_KILL", None),
        _ => ("SCMP_ACT_KILL_PROCESS", None),
    }
}

fn condition(condition: &Condition) -> Value {
    let (name, value, value_two) = match condition.operator {
        Operator::Equal => ("SCMP_CMP_EQ", condition.value, 0),
        Operator::NotEqual => ("SCMP_CMP_NE", condition.value, 0),
        Operator::Less => ("SCMP_CMP_LT", condition.value, 0),
        Operator::AtMost => ("SCMP_CMP_LE", condition.value, 0),
        Operator::AtLeast => ("SCMP_CMP_GE", condition.value, 0),
        Operator::Greater => ("SCMP_CMP_GT", condition.value, 0),
        Operator::Masked(mask) => ("SCMP_CMP_MASKED_EQ", mask, condition.value),
    };
    json!({"index": condition.argument, "op": name, "value": value, "valueTwo": value_two})
}

#[cfg(test)]
mod tests {
    use super::super::profile::{Target, parse};
    use super::*;

    const TARGET: Target = Target { capabilities: 0, kernel: (6, 0) };

    #[test]
    fn a_converted_profile_is_parsed_unchanged() {
        let mut profile = default::profile(0);
        profile.rules.retain(|rule| rule.action != profile.default);
        assert_eq!(parse(document(&profile).to_string().as_bytes(), TARGET), Ok(profile));
    }

    #[test]
    fn the_default_profile_does_not_depend_on_the_order_of_rules() {
        let admin = caps::Capability::CAP_SYS_ADMIN.bitmask();
        let allow = libc::SECCOMP_RET_ALLOW;
        let refuse = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
        // The last column: action and number of conditions of each rule. `clone3` gets the default action.
        for (capabilities, call, expected) in [
            (0, "read", vec![(allow, 0)]),
            (0, "mount", vec![(refuse, 0)]),
            (admin, "mount", vec![(allow, 0)]),
            (0, "clone", vec![(allow, 1)]),
            (admin, "clone", vec![(allow, 0)]),
            (0, "clone3", vec![]),
            (0, "personality", vec![(allow, 1); 5]),
            (0, "socket", vec![(allow, 1); 62]),
        ] {
            let profile = parse(runtime_default(capabilities).to_string().as_bytes(), TARGET).expect("parse");
            let rules = profile.rules.iter().filter(|rule| rule.names.iter().any(|name| name == call));
            let found: Vec<_> = rules.map(|rule| (rule.action, rule.conditions.len())).collect();
            assert_eq!(found, expected, "{call}");
        }
    }
}
