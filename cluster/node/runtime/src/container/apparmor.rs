//! AppArmor: loads the default profile, selects the profile of a container and applies it.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Once;

use super::{Failure, Step};
use crate::spec::AppArmor;
use crate::sys;
use crate::sys::id_map::IdMap;

/// Profile of containers without an explicit one. An administrator may load another one with this name.
const DEFAULT: &str = "trireme-default";
const DEFAULT_TEXT: &str = include_str!("../../../../../deploy/apparmor/trireme-default");
const PARSER: &str = "apparmor_parser";
/// Feature set to which the default profile refers. AppArmor 2 has none.
const ABI: &str = "/etc/apparmor.d/abi/3.0";
const ENABLED: &str = "/sys/module/apparmor/parameters/enabled";
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// Files with which a process requests its profile at the next `execve`; the second one is for older kernels.
const AT_EXEC: [&str; 2] = ["/proc/self/attr/apparmor/exec", "/proc/self/attr/exec"];

/// Held while the default profile is loaded.
static LOADING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Returns whether the kernel enforces AppArmor profiles for containers. Only root can load and list profiles.
pub fn is_enabled() -> bool {
    std::fs::read_to_string(ENABLED).is_ok_and(|text| text.starts_with('Y'))
        && !IdMap::current().is_rootless()
}

/// Loads the default profile if a container needs it and the kernel lacks it, as after a boot. A failure is logged:
/// only containers that request the profile do not start without it.
pub async fn provide_default(wanted: &AppArmor, privileged: bool) {
    static WARNING: Once = Once::new();
    let is_needed = *wanted == AppArmor::RuntimeDefault || (*wanted == AppArmor::Inherited && !privileged);
    if !is_needed || !is_enabled() {
        return;
    }
    let _loading = LOADING.lock().await;
    let loaded =
        tokio::task::spawn_blocking(|| parse_missing_default(Path::new(PROFILES), &mut Command::new(PARSER)))
            .await;
    if let Err(error) = loaded.map_err(|error| error.to_string()).flatten() {
        WARNING.call_once(|| tracing::warn!(error, "AppArmor profile not loaded: containers run unconfined"));
    }
}

/// Checks that the default profile is loaded, or can be. Changes nothing. Blocking.
pub fn check_default() -> Result<(), String> {
    parse_missing_default(Path::new(PROFILES), Command::new(PARSER).arg("--skip-kernel-load"))
}

/// Passes the default profile to the parser, unless it is in the kernel's list `profiles`.
fn parse_missing_default(profiles: &Path, command: &mut Command) -> Result<(), String> {
    let loaded = std::fs::read_to_string(profiles)
        .map_err(|error| format!("cannot read {}: {error}", profiles.display()))?;
    if choose(&AppArmor::RuntimeDefault, false, Some(&loaded)).is_ok() {
        return Ok(());
    }
    parse(DEFAULT_TEXT, command.arg("--replace")).map(drop).map_err(|error| error.to_string())
}

/// Passes a profile to the parser, and returns its output.
fn parse(text: &str, command: &mut Command) -> io::Result<Vec<u8>> {
    let has_abi = Path::new(ABI).exists();
    let lines = text.split_inclusive('\n').filter(|line| has_abi || !line.starts_with("abi "));
    command.arg("--skip-cache").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let not_run = |error: io::Error| io::Error::other(format!("cannot run {PARSER}: {error}"));
    let mut parser = command.spawn().map_err(not_run)?;
    let written = parser.stdin.take().map(|mut input| input.write_all(lines.collect::<String>().as_bytes()));
    let done = parser.wait_with_output().map_err(not_run)?;
    if !done.status.success() {
        return Err(io::Error::other(format!(
            "{PARSER} failed: {}",
            String::from_utf8_lossy(&done.stderr).trim()
        )));
    }
    written.transpose().map_err(not_run)?;
    Ok(done.stdout)
}

/// Returns the profile to change to, or `None` to keep the runtime's. `Err` if the requested profile cannot
/// be enforced.
pub fn resolve(wanted: &AppArmor, privileged: bool) -> Result<Option<String>, String> {
    let loaded = is_enabled().then(|| std::fs::read_to_string(PROFILES).unwrap_or_default());
    choose(wanted, privileged, loaded.as_deref())
}

/// `loaded` is the kernel's list of profiles, one `NAME (MODE)` per line; `None` without AppArmor.
fn choose(wanted: &AppArmor, privileged: bool, loaded: Option<&str>) -> Result<Option<String>, String> {
    let has = |name: &str| {
        let names = loaded.into_iter().flat_map(str::lines).filter_map(|line| line.rsplit_once(" ("));
        names.into_iter().any(|(known, _)| known == name)
    };
    let name = match wanted {
        AppArmor::Unconfined => return Ok(loaded.map(|_| "unconfined".to_owned())),
        AppArmor::Inherited => return Ok((!privileged && has(DEFAULT)).then(|| DEFAULT.to_owned())),
        AppArmor::RuntimeDefault => DEFAULT,
        AppArmor::Localhost(name) => name,
    };
    match (loaded, has(name)) {
        (None, _) => Err("AppArmor is not enabled on this machine".to_owned()),
        (_, false) if *wanted == AppArmor::RuntimeDefault => {
            Err(format!("profile {name:?} is not loaded: `trireme check` on the node gives the reason"))
        }
        (_, false) => Err(format!("profile {name:?} is not loaded: load it with apparmor_parser")),
        (_, true) => Ok(Some(name.to_owned())),
    }
}

/// Requests the profile, which takes effect when the program is executed. Must be called while `/proc` is the
/// machine's: one created by a container could accept the request and ignore it.
pub fn change_at_exec(profile: Option<&str>) -> Result<(), Failure> {
    let Some(profile) = profile else { return Ok(()) };
    let file = if Path::new(AT_EXEC[0]).exists() { AT_EXEC[0] } else { AT_EXEC[1] };
    sys::write_control(Path::new(file), &format!("exec {profile}"))
        .step(format_args!("change to AppArmor profile {profile:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_profile_is_loaded_only_if_it_is_missing() {
        let profiles = tempfile::NamedTempFile::new().expect("file");
        let load = |script: &str| {
            parse_missing_default(
                profiles.path(),
                Command::new("sh").args(["-c", script]).arg(profiles.path()),
            )
        };
        let failing = "echo syntax error >&2; exit 1";
        assert_eq!(load(failing), Err("apparmor_parser failed: syntax error".to_owned()));
        assert_eq!(load(r"sed -n 's/^profile \([^ ]*\) .*/\1 (enforce)/p' > $0"), Ok(()));
        assert_eq!(load(failing), Ok(()), "the parser does not run again");
    }

    #[test]
    fn only_loaded_profiles_are_selected() {
        const LOADED: &str = "web (enforce)\n/usr/bin/man (complain)\ntrireme-default (enforce)\n";
        let local = |name: &str| AppArmor::Localhost(name.into());
        let name = |name: &str| Ok(Some(name.to_owned()));
        assert_eq!(choose(&AppArmor::Inherited, false, None), Ok(None));
        assert_eq!(choose(&AppArmor::Unconfined, false, None), Ok(None));
        assert!(choose(&AppArmor::RuntimeDefault, false, None).is_err());
        assert!(choose(&local("web"), false, None).is_err());
        assert_eq!(choose(&AppArmor::Inherited, false, Some(LOADED)), name("trireme-default"));
        assert_eq!(choose(&AppArmor::Inherited, true, Some(LOADED)), Ok(None));
        assert_eq!(choose(&AppArmor::Inherited, false, Some("")), Ok(None));
        assert_eq!(choose(&AppArmor::Unconfined, false, Some(LOADED)), name("unconfined"));
        assert_eq!(choose(&local("web"), false, Some(LOADED)), name("web"));
        assert!(choose(&local("we"), false, Some(LOADED)).is_err());
        assert!(choose(&AppArmor::RuntimeDefault, false, Some("web (enforce)")).is_err());
    }
}
