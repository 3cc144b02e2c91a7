//! Finds the container types of the loaded policy, through selinuxfs.

use std::fs;
use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};

use super::context::Context;
use crate::sys::id_map::IdMap;

const SELINUXFS: &str = "/sys/fs/selinux";
/// Conventional type of confined containers.
pub const CONFINED: &str = "container_t";
/// Conventional type of privileged containers.
pub const PRIVILEGED: &str = "spc_t";

/// SELinux on this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Support {
    /// The kernel has no policy.
    #[default]
    Disabled,
    /// The policy cannot confine containers, for this reason.
    Unconfined(String),
    /// New pods get these types.
    Confined(Box<ContainerTypes>),
}

/// Contexts of containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerTypes {
    pub(super) process: Context,
    /// `None` if privileged containers keep the context of the shim.
    pub(super) privileged: Option<Context>,
    pub(super) file: Context,
    pub(super) layer: Context,
}

impl ContainerTypes {
    /// Returns the type of confined processes.
    pub fn process_type(&self) -> &str {
        &self.process.type_
    }

    /// Returns the label of the pod's own files.
    pub(crate) fn file_label(&self) -> String {
        self.file.to_string()
    }

    /// Returns the types of `deploy/selinux/trireme.cil`.
    pub(super) fn of_module() -> ContainerTypes {
        ContainerTypes {
            process: Context::system("system_r", "trireme_container_t"),
            privileged: Some(Context::system("system_r", "trireme_spc_t")),
            file: Context::system("object_r", "trireme_container_file_t"),
            layer: Context::system("object_r", "trireme_container_ro_file_t"),
        }
    }

    fn from_lxc_contexts(text: &str) -> Option<ContainerTypes> {
        let context = |key: &str| setting(text, key).and_then(Context::parse);
        Some(ContainerTypes {
            process: context("process")?,
            privileged: Some(Context::system("system_r", PRIVILEGED)),
            file: context("file")?,
            layer: context("ro_file").or_else(|| context("file"))?,
        })
    }
}

/// Returns the value of a line `key = "value"`.
fn setting<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().trim_matches('"'))
}

/// Returns the support for containers that this process starts.
pub fn own_support() -> io::Result<Support> {
    context_of("self")?.map_or(Ok(Support::Disabled), |own| support(&own))
}

/// Returns the support for the containers of an agent that runs as a service.
pub fn service_support() -> io::Result<Support> {
    let Some(init) = context_of("1")? else { return Ok(Support::Disabled) };
    let program = Context::system("object_r", "bin_t");
    support(&query("create", &format!("{init} {program} {}", number("process/index")?))?)
}

/// Returns the context of a process; `None` if no policy is loaded.
pub fn context_of(pid: &str) -> io::Result<Option<String>> {
    if !std::path::Path::new(SELINUXFS).join("class/process").exists() {
        return Ok(None);
    }
    let text = fs::read_to_string(format!("/proc/{pid}/attr/current"))?;
    Ok(Some(text.trim_end_matches(['\0', '\n']).to_owned()))
}

fn support(shim: &str) -> io::Result<Support> {
    if IdMap::current().is_rootless() {
        return Ok(Support::Unconfined("the node runs without root".to_owned()));
    }
    let read = |path: &str| match fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        other => other,
    };
    let chosen = read("/etc/selinux/config").and_then(|config| {
        let name = setting(&config, "SELINUXTYPE").unwrap_or("targeted");
        let contexts = read(&format!("/etc/selinux/{name}/contexts/lxc_contexts"))?;
        choose(&contexts, |process, types| obstacle(shim, process, &types.file, &types.layer))
    });
    match chosen {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            Ok(Support::Unconfined(format!("the policy cannot be queried: {error}")))
        }
        other => other,
    }
}

/// Prefers the policy's own types to those of the module.
fn choose(
    lxc_contexts: &str,
    obstacle: impl Fn(&Context, &ContainerTypes) -> io::Result<Option<String>>,
) -> io::Result<Support> {
    let mut reasons = Vec::new();
    for mut types in
        ContainerTypes::from_lxc_contexts(lxc_contexts).into_iter().chain([ContainerTypes::of_module()])
    {
        // The first and the last category show that the policy has all of them.
        if let Some(reason) = obstacle(&types.process.at("s0:c0,c1023"), &types)? {
            reasons.push(reason);
            continue;
        }
        if let Some(privileged) = &types.privileged
            && obstacle(privileged, &types)?.is_some()
        {
            types.privileged = None;
        }
        return Ok(Support::Confined(Box::new(types)));
    }
    Ok(Support::Unconfined(reasons.join("; ")))
}

/// Returns the reason for which a shim cannot start a container with these contexts, if there is one.
pub fn obstacle(
    shim: &str,
    process: &Context,
    file: &Context,
    layer: &Context,
) -> io::Result<Option<String>> {
    for context in [process, file, layer] {
        if !is_defined(context)? {
            return Ok(Some(format!("the policy does not define {context}")));
        }
    }
    let texts = [process, file, layer].map(Context::to_string);
    let [process, file, layer] = texts.each_ref().map(String::as_str);
    for (source, target, class, permission) in [
        (shim, process, "process", "transition"),
        (shim, process, "process2", "nnp_transition"),
        (shim, file, "filesystem", "relabelto"),
        (process, file, "file", "entrypoint"),
        (process, layer, "file", "read"),
        // Without these two, the kernel replaces the standard streams with /dev/null.
        (process, shim, "fd", "use"),
        (process, shim, "fifo_file", "write"),
    ] {
        if !allows(source, target, class, permission)? {
            return Ok(Some(format!("the policy denies {class}:{permission} from {source} to {target}")));
        }
    }
    Ok(None)
}

/// Returns whether the context is valid in the loaded policy.
pub fn is_defined(context: &Context) -> io::Result<bool> {
    if !context.is_well_formed() {
        return Ok(false);
    }
    match query("context", &format!("{context}\0")) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(false),
        other => other.map(|_| true),
    }
}

fn allows(source: &str, target: &str, class: &str, permission: &str) -> io::Result<bool> {
    // Permissions are numbered from 1.
    let bit = match number(&format!("{class}/perms/{permission}")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => 1u32 << (other? - 1),
    };
    let class = number(&format!("{class}/index"))?;
    let answer = query("access", &format!("{source} {target} {class} {bit:x}"))?;
    let allowed =
        u32::from_str_radix(answer.split(' ').next().unwrap_or_default(), 16).map_err(io::Error::other)?;
    Ok(allowed & bit != 0)
}

fn number(name: &str) -> io::Result<u32> {
    fs::read_to_string(format!("{SELINUXFS}/class/{name}"))?.trim().parse::<u32>().map_err(io::Error::other)
}

/// Writes a request to a file of selinuxfs, and reads the answer from the same descriptor.
fn query(name: &str, request: &str) -> io::Result<String> {
    let mut file = fs::OpenOptions::new().read(true).write(true).open(format!("{SELINUXFS}/{name}"))?;
    file.write_all(request.as_bytes())?;
    let mut answer = String::new();
    file.read_to_string(&mut answer)?;
    Ok(answer.trim_end_matches('\0').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_types_of_the_loaded_policy_are_chosen() {
        const CONTEXTS: &str =
            "kvm_process = \"u:r:kvm_t:s0\"\nprocess = \"u:r:own_t:s0\"\nfile=\"u:o:file_t:s0\"";
        for (contexts, loaded, expected) in [
            (CONTEXTS, "own_t spc_t trireme_container_t", Some(("own_t", true))),
            (CONTEXTS, "own_t", Some(("own_t", false))),
            (CONTEXTS, "trireme_container_t trireme_spc_t", Some(("trireme_container_t", true))),
            (CONTEXTS, "", None),
            ("", "own_t", None),
        ] {
            let support = choose(contexts, |process, _| {
                Ok(loaded.split(' ').all(|name| name != process.type_).then(String::new))
            });
            let found = match support.as_ref().unwrap() {
                Support::Confined(types) => Some((types.process_type(), types.privileged.is_some())),
                _ => None,
            };
            assert_eq!(found, expected, "{loaded}");
        }
        assert!(choose(CONTEXTS, |_, _| Err(io::ErrorKind::OutOfMemory.into())).is_err());
    }
}
