//! Names the setting that forbids user namespaces. The kernel reports most of them with the same error.

use host::apparmor;

/// File in `/proc`, the line in it that shows the cause, and the cause with its remedy. The first match applies.
const CAUSES: [(&str, &str, &str); 4] = [
    (
        "sys/user/max_user_namespaces",
        "0",
        "User namespaces are disabled: `sysctl user.max_user_namespaces=15000` enables them",
    ),
    (
        "sys/kernel/unprivileged_userns_clone",
        "0",
        "User namespaces are reserved for root: `sysctl kernel.unprivileged_userns_clone=1` allows them",
    ),
    (
        "self/status",
        "Seccomp:\t2",
        "A seccomp filter is active, and Docker's default one forbids user namespaces: start the container with --privileged",
    ),
    ("sys/kernel/apparmor_restrict_unprivileged_userns", "1", APPARMOR),
];
const APPARMOR: &str = "AppArmor restricts user namespaces";
const OTHER_CAUSES: &str =
    "The kernel refuses it in a chroot, above user.max_user_namespaces, or if a security module forbids it";

/// Returns the message for a failed step of creating the namespaces.
pub fn explain(step: &str) -> String {
    let cause = cause(|file| base::system_file::read(format!("/proc/{file}")).unwrap_or_default());
    format!(
        "cannot {step} for a cluster without root. {cause}A cluster of root (sudo) needs no user namespace"
    )
}

/// Returns whole sentences, which end with white space.
fn cause(read: impl Fn(&str) -> String) -> String {
    let found = CAUSES.into_iter().find(|&(file, sign, _)| read(file).lines().any(|line| line == sign));
    match (found.map_or(OTHER_CAUSES, |(_, _, cause)| cause), std::env::current_exe()) {
        (APPARMOR, Ok(program)) => format!(
            "{APPARMOR}. This command allows them for {}:\n\n    {}\n\n",
            program.display(),
            apparmor::install_command(&program)
        ),
        (cause, _) => format!("{cause}. "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_that_forbids_user_namespaces_is_named() {
        for (name, text, expected) in [
            ("max_user_namespaces", "0\n", "disabled"),
            ("max_user_namespaces", "1000\n", "chroot"),
            ("userns_clone", "0\n", "reserved for root"),
            ("status", "Name:\tx\nSeccomp:\t2\n", "Docker"),
            ("unprivileged_userns", "1\n", "sudo apparmor_parser -r /etc/apparmor.d/trireme-"),
        ] {
            let found = cause(|file| if file.ends_with(name) { text.to_owned() } else { String::new() });
            assert!(found.contains(expected), "{name}: {found}");
        }
    }
}
