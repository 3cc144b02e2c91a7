//! Runtime handlers: external OCI runtimes with the command line of runc, and the features that they lack.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::error::{HandlerError, RuntimeError};
use crate::spec::{AppArmor, ContainerSpec, Handler, HandlerKind, Propagation, SandboxSpec, Seccomp};

/// Handler names of the built-in runtime: the default, and the name that other runtimes give to it.
pub const BUILT_IN_HANDLERS: [&str; 2] = ["", "runc"];

impl Handler {
    /// Parses definitions of the form `NAME=PROGRAM[,ARG...]`. Finds each program, in `PATH` unless its name has a
    /// slash, and detects its kind by running it with `--version`. Blocking.
    pub fn load_all(definitions: &[String]) -> Result<Vec<Handler>, HandlerError> {
        let mut handlers: Vec<Handler> = Vec::new();
        for definition in definitions {
            let (name, program, args) = parse(definition)?;
            if handlers.iter().any(|handler| handler.name == name) {
                return Err(HandlerError::Duplicate(name.to_owned()));
            }
            let unusable =
                |reason| HandlerError::Program { name: name.to_owned(), program: program.to_owned(), reason };
            let program = find(program).map_err(unusable)?;
            let kind = detect(&program, &args).map_err(unusable)?;
            handlers.push(Handler { name: name.to_owned(), program, args, kind });
        }
        Ok(handlers)
    }

    /// Returns whether it has its own network stack. That takes the addresses away from the pod's network namespace,
    /// and has its own loopback interface.
    pub fn has_own_network_stack(&self) -> bool {
        let words: Vec<&str> = self.args.iter().flat_map(|arg| arg.splitn(2, '=')).collect();
        let network = words.windows(2).rfind(|pair| matches!(pair[0], "--network" | "-network"));
        self.kind == HandlerKind::Gvisor && network.is_none_or(|pair| pair[1] != "host")
    }

    /// Rejects a sandbox that requires a feature that this handler lacks.
    pub(crate) fn check_sandbox(&self, spec: &SandboxSpec) -> Result<(), RuntimeError> {
        let gvisor = self.kind == HandlerKind::Gvisor;
        self.reject(&[
            (spec.private_users, "hostUsers: false"),
            (gvisor && spec.host_network, "hostNetwork"),
            (gvisor && spec.host_pid, "hostPID"),
            (gvisor && spec.host_ipc, "hostIPC"),
            (gvisor && !spec.sysctls.is_empty(), "sysctls"),
        ])
    }

    /// Rejects a container that requires a feature that this handler lacks.
    pub(crate) fn check_container(
        &self,
        sandbox: &SandboxSpec,
        spec: &ContainerSpec,
    ) -> Result<(), RuntimeError> {
        let gvisor = self.kind == HandlerKind::Gvisor;
        let propagates = |how| spec.mounts.iter().any(|mount| mount.propagation == how);
        let has_apparmor = matches!(spec.apparmor, AppArmor::RuntimeDefault | AppArmor::Localhost(_));
        self.reject(&[
            (propagates(Propagation::Bidirectional), "mountPropagation: Bidirectional"),
            (gvisor && propagates(Propagation::HostToContainer), "mountPropagation: HostToContainer"),
            (gvisor && !(spec.devices.is_empty() && spec.hooks.is_empty()), "devices"),
            (gvisor && matches!(spec.seccomp, Seccomp::Localhost(_)), "Localhost seccomp profiles"),
            (gvisor && has_apparmor, "AppArmor profiles"),
            (
                gvisor && spec.target_container.is_some() && !sandbox.share_pid,
                "targetContainerName without shareProcessNamespace",
            ),
        ])
    }

    fn reject(&self, features: &[(bool, &'static str)]) -> Result<(), RuntimeError> {
        match features.iter().find(|(is_required, _)| *is_required) {
            Some(&(_, feature)) => Err(RuntimeError::Unsupported { handler: self.name.clone(), feature }),
            None => Ok(()),
        }
    }
}

/// Splits a definition into name, program and arguments.
fn parse(definition: &str) -> Result<(&str, &str, Vec<String>), HandlerError> {
    let invalid = |reason| HandlerError::Invalid { definition: definition.to_owned(), reason };
    let (name, command) = definition.split_once('=').unwrap_or((definition, ""));
    let mut words = command.split(',');
    let program = words.next().filter(|program| !program.is_empty());
    let program = program.ok_or_else(|| invalid("must be NAME=PROGRAM[,ARG...]"))?;
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    if !(1..=63).contains(&name.len()) || !name.bytes().all(allowed) || name.trim_matches('-') != name {
        return Err(invalid("the name must be a DNS label: lower-case letters, digits and '-'"));
    }
    if BUILT_IN_HANDLERS.contains(&name) {
        return Err(invalid("this name stands for the built-in runtime; choose another one"));
    }
    Ok((name, program, words.map(str::to_owned).collect()))
}

/// Returns the absolute path of a program.
fn find(program: &str) -> Result<PathBuf, String> {
    let found = if program.contains('/') {
        PathBuf::from(program)
    } else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file());
        found.ok_or("not found in PATH; install it or give its path")?
    };
    std::path::absolute(found).map_err(|e| e.to_string())
}

/// Detects the kind from the output of `--version`, which wrappers pass on. This also checks the arguments.
fn detect(program: &Path, args: &[String]) -> Result<HandlerKind, String> {
    let output = Command::new(program).args(args).arg("--version").stdin(Stdio::null()).output();
    let output = output.map_err(|e| crate::container::error_text(&e))?;
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    if !output.status.success() {
        let reason = err.lines().chain(out.lines()).next().unwrap_or_default();
        return Err(format!("--version failed with {}: {reason}", output.status));
    }
    Ok(if out.contains("runsc version") { HandlerKind::Gvisor } else { HandlerKind::Runc })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{Device, Mount};

    fn handler(kind: HandlerKind, args: &[&str]) -> Handler {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        Handler { name: "h".into(), program: "/p".into(), args, kind }
    }

    #[test]
    fn invalid_definitions_are_rejected_with_a_reason() {
        for (definitions, reason) in [
            (&["runsc"][..], "must be NAME=PROGRAM"),
            (&["a=,x"], "must be NAME=PROGRAM"),
            (&["=true"], "DNS label"),
            (&["Big=true"], "DNS label"),
            (&["a-=true"], "DNS label"),
            (&["runc=true"], "built-in runtime"),
            (&["a=true", "a=true"], "defined twice"),
            (&["a=no-such-runtime"], "not found in PATH"),
            (&["a=/no/such/runtime"], "no such file or directory"),
            (&["a=false"], "--version failed"),
        ] {
            let definitions: Vec<String> = definitions.iter().map(|text| (*text).to_owned()).collect();
            let error = Handler::load_all(&definitions).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error}");
        }
        assert_eq!(parse("a=p,--x=1,-y").expect("parse"), ("a", "p", vec!["--x=1".into(), "-y".into()]));
    }

    #[test]
    fn only_gvisor_without_host_networking_has_its_own_stack() {
        for (kind, args, expected) in [
            (HandlerKind::Runc, &[][..], false),
            (HandlerKind::Gvisor, &[], true),
            (HandlerKind::Gvisor, &["--network=host"], false),
            (HandlerKind::Gvisor, &["-network", "host", "--debug"], false),
            (HandlerKind::Gvisor, &["--network=host", "--network=sandbox"], true),
        ] {
            assert_eq!(handler(kind, args).has_own_network_stack(), expected, "{args:?}");
        }
    }

    #[test]
    fn missing_features_are_rejected() {
        let pod = SandboxSpec::default;
        let plain = ContainerSpec::default;
        let mounted = |propagation| ContainerSpec {
            mounts: vec![Mount { propagation, ..Mount::default() }],
            ..plain()
        };
        let targeting = || ContainerSpec { target_container: Some("c".into()), ..plain() };
        // The last two columns: accepted by runc, accepted by gVisor.
        for (sandbox, container, runc, gvisor) in [
            (pod(), ContainerSpec { seccomp: Seccomp::RuntimeDefault, ..plain() }, true, true),
            (SandboxSpec { private_users: true, ..pod() }, plain(), false, false),
            (SandboxSpec { host_network: true, ..pod() }, plain(), true, false),
            (SandboxSpec { host_pid: true, ..pod() }, plain(), true, false),
            (SandboxSpec { host_ipc: true, ..pod() }, plain(), true, false),
            (SandboxSpec { sysctls: [("a".into(), "1".into())].into(), ..pod() }, plain(), true, false),
            (pod(), mounted(Propagation::Bidirectional), false, false),
            (pod(), mounted(Propagation::HostToContainer), true, false),
            (pod(), ContainerSpec { devices: vec![Device::default()], ..plain() }, true, false),
            (pod(), ContainerSpec { seccomp: Seccomp::Localhost("/p".into()), ..plain() }, true, false),
            (pod(), ContainerSpec { apparmor: AppArmor::RuntimeDefault, ..plain() }, true, false),
            (pod(), targeting(), true, false),
            (SandboxSpec { share_pid: true, ..pod() }, targeting(), true, true),
        ] {
            for (kind, expected) in [(HandlerKind::Runc, runc), (HandlerKind::Gvisor, gvisor)] {
                let handler = handler(kind, &[]);
                let checked =
                    handler.check_sandbox(&sandbox).and(handler.check_container(&sandbox, &container));
                assert_eq!(checked.is_ok(), expected, "{kind:?} {sandbox:?} {container:?}");
            }
        }
    }
}
