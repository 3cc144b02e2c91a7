//! The AppArmor profile that lets this program create user namespaces.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use sha2::{Digest, Sha256};

const PROFILE: &str = include_str!("../../../../deploy/apparmor/trireme");
const NAME: &str = "trireme";
/// The paths to which the profile applies, as its pattern and as a list.
const PATTERN: &str = "/{usr,usr/local,opt}/bin/trireme";
const INSTALLED: [&str; 3] = ["/usr/bin/trireme", "/usr/local/bin/trireme", "/opt/bin/trireme"];
const LABEL: &str = "/proc/self/attr/apparmor/current";

/// Returns a shell command that installs and loads the profile for the program at this absolute path. Each path that is
/// not that of an installation gets a profile with its own name, so that builds do not displace each other.
pub fn install_command(program: &Path) -> String {
    let path = program.as_os_str().as_bytes();
    let (name, pattern) = match INSTALLED.iter().any(|installed| program == Path::new(installed)) {
        true => (NAME.to_owned(), PATTERN.to_owned()),
        false => (format!("{NAME}-{}", hex::encode(&Sha256::digest(path)[..4])), literal(path)),
    };
    let profile = PROFILE.replace(&format!("{NAME} {PATTERN}"), &format!("{name} {pattern}"));
    let lines = profile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let words = Vec::from_iter(lines.map(|line| format!("'{line}'"))).join(" ");
    let file = format!("/etc/apparmor.d/{name}");
    format!("printf '%s\\n' {words} | sudo tee {file} && sudo apparmor_parser -r {file}")
}

/// Returns a pattern that matches only `path`. It has no character that ends a shell's single quotes.
fn literal(path: &[u8]) -> String {
    let escape = |&byte: &u8| match byte.is_ascii_alphanumeric() || b"/._-".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    format!("\"{}\"", String::from_iter(path.iter().map(escape)))
}

/// Makes a process of root unconfined if it has the profile, which it does not need. The profiles of containers accept
/// signals from the label `unconfined`, so a node with another label could not stop them. Must be called before any
/// other thread exists.
pub fn leave_profile_as_root() {
    if rustix::process::geteuid().is_root()
        && base::system_file::read(LABEL).is_ok_and(|label| is_own(&label))
        && !runtime::rootless::is_rootless()
        && let Err(error) = std::fs::write(LABEL, "changeprofile unconfined")
    {
        eprintln!("trireme: cannot leave the AppArmor profile, so containers may refuse signals: {error}");
    }
}

fn is_own(label: &str) -> bool {
    label.starts_with(NAME) && label.trim_end().ends_with(" (unconfined)")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the command with a `sudo` that prints its arguments and its input.
    fn effect(program: &str) -> String {
        let script = format!("sudo() {{ echo \"$@\"; cat; }}; {}", install_command(Path::new(program)));
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn the_command_installs_a_profile_for_exactly_this_program() {
        for (program, name, pattern) in [
            ("/usr/local/bin/trireme", "trireme", PATTERN),
            ("/src/target/debug/trireme", "trireme-f141f2a6", r#""/src/target/debug/trireme""#),
            ("/a b/'\"$x/*é", "trireme-1ab69131", r#""/a\x20b/\x27\x22\x24x/\x2a\xc3\xa9""#),
        ] {
            let expected = format!(
                "tee /etc/apparmor.d/{name}\nabi <abi/4.0>,\nprofile {name} {pattern} flags=(unconfined) {{\nuserns,\n}}\n\
                 apparmor_parser -r /etc/apparmor.d/{name}\n"
            );
            assert_eq!(effect(program), expected);
        }
    }

    #[test]
    fn only_the_profile_for_user_namespaces_is_left() {
        for (label, expected) in [
            ("trireme (unconfined)\n", true),
            ("trireme-0a1b2c3d (unconfined)\n", true),
            ("trireme (enforce)\n", false),
            ("trireme-default (enforce)\n", false),
            ("podman (unconfined)\n", false),
        ] {
            assert_eq!(is_own(label), expected, "{label}");
        }
    }
}
