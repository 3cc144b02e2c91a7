//! Check of the SELinux policy.

use runtime::selinux::{REMEDY, Support, service_support};

use super::finding::Finding;

const NAME: &str = "SELinux";

pub fn check() -> Finding {
    let is_permissive = std::fs::read("/sys/fs/selinux/enforce").is_ok_and(|mode| mode.starts_with(b"0"));
    match service_support() {
        Ok(Support::Disabled) => Finding::ok(NAME, "not enabled in this kernel"),
        Ok(Support::Confined(_)) if is_permissive => Finding::warning(
            NAME,
            "containers are labelled, but not confined: the mode is permissive",
            "Run `setenforce 1`, and set SELINUX=enforcing in /etc/selinux/config",
        ),
        Ok(Support::Confined(types)) => {
            Finding::ok(NAME, format!("confines unprivileged containers as {}", types.process_type()))
        }
        Ok(Support::Unconfined(reason)) => {
            Finding::warning(NAME, format!("containers are not confined: {reason}"), REMEDY)
        }
        Err(error) => Finding::warning(NAME, format!("cannot query the policy: {error}"), ""),
    }
}
