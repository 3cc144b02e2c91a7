//! Checks and starts the user's command, whose environment selects only the copy.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::mpsc;

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal};

/// Options and variables with which a command selects a cluster, and the program that has each; empty for any program.
const SELECTORS: [(&str, &str); 12] = [
    ("", "--context"),
    ("", "--kubeconfig"),
    ("", "--kube-context"),
    ("", "--kube-apiserver"),
    ("", "--kubeconfig-context"),
    ("", "KUBECONFIG"),
    ("kubectl", "--cluster"),
    ("kubectl", "--server"),
    ("kubectl", "-s"),
    ("trireme", "--data-dir"),
    ("trireme", "--name"),
    ("trireme", "--server"),
];
/// Programs after whose name all words are arguments.
const CLIENTS: [&str; 4] = ["helm", "kubectl", "oc", "trireme"];
/// Programs that run a command without our variables, or with a kubeconfig of their own.
const ESCAPES: [&str; 6] = ["doas", "microk8s", "minikube", "ssh", "su", "sudo"];
/// Beginnings of the variables that lead Helm, client-go, Terraform, Ansible and Argo CD to a cluster, and a shell to files that can.
const REMOVED_VARIABLES: [&str; 7] =
    ["HELM_KUBE", "HELM_DRIVER_SQL", "KUBERNETES_", "KUBE_", "K8S_AUTH_", "ARGOCD_", "BASH_ENV"];

/// Fails if a command names a cluster, also in a script that is one of its arguments.
pub fn check(command: &[OsString]) -> Result<()> {
    let line = Vec::from_iter(command.iter().map(|argument| argument.to_string_lossy())).join(" ");
    for part in line.split([';', '|', '&', '\n', '(', '`']) {
        let mut program = "";
        for word in part.split([' ', '\t', '"', '\'']).filter(|word| !word.is_empty()) {
            let name = word.rsplit('/').next().unwrap_or(word);
            if program.is_empty() && ESCAPES.contains(&name) {
                bail!("a command with {name} would not use the kubeconfig of the copy: remove it");
            }
            if program.is_empty() && CLIENTS.contains(&name) {
                program = if name == "oc" { "kubectl" } else { name };
            }
            let option =
                if word.starts_with("-shttp") { "-s" } else { word.split('=').next().unwrap_or(word) };
            if SELECTORS.iter().any(|(known, selector)| *selector == option && ["", program].contains(known))
            {
                bail!(
                    "{option} in the command could select a real cluster: remove it. To copy another cluster, give --context or \
                     --kubeconfig to `trireme rehearse`, before the `--`"
                );
            }
        }
    }
    Ok(())
}

/// Returns the command for the copy. Without arguments, it is a shell that reads no start-up files, because they may set `KUBECONFIG`.
pub fn prepare(arguments: &[OsString], kubeconfig: &Path) -> Command {
    let shell: &[&str] =
        if Path::new("/bin/bash").exists() { &["/bin/bash", "--norc"] } else { &["/bin/sh"] };
    let shell = Vec::from_iter(shell.iter().map(OsString::from));
    let words = if arguments.is_empty() { &shell } else { arguments };
    let mut command = Command::new(&words[0]);
    for (name, _) in std::env::vars_os() {
        if name == "ENV" || REMOVED_VARIABLES.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            command.env_remove(name);
        }
    }
    command
        .args(&words[1..])
        .env("KUBECONFIG", kubeconfig)
        .env("KUBECACHEDIR", kubeconfig.with_file_name("cache"));
    if arguments.is_empty() {
        command
            .env("PS1", "(rehearsal) $ ")
            .env("HISTFILE", kubeconfig.with_file_name("history"))
            .env_remove("PROMPT_COMMAND");
    }
    // SAFETY: makes only a system call.
    unsafe { command.pre_exec(|| Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)) };
    command
}

/// A thread that starts the command. It is older than the ban on connections, which a child would inherit.
pub struct Launcher {
    commands: mpsc::Sender<Command>,
    children: mpsc::Receiver<io::Result<Child>>,
}

impl Launcher {
    pub fn start() -> Self {
        let (commands, received) = mpsc::channel::<Command>();
        let (started, children) = mpsc::channel();
        std::thread::spawn(move || received.iter().try_for_each(|mut command| started.send(command.spawn())));
        Self { commands, children }
    }

    /// The child is killed when this launcher is dropped.
    pub fn spawn(&self, command: Command) -> Result<Child> {
        let program = command.get_program().to_string_lossy().into_owned();
        self.commands.send(command).expect("the thread runs");
        self.children.recv().expect("the thread runs").with_context(|| format!("run {program}"))
    }
}

/// Kills a process with all its descendants. They get no chance to react, such as with a rollback.
pub fn kill_tree(process: Pid) {
    // Any of them may have ended.
    _ = rustix::process::kill_process(process, Signal::STOP);
    let threads =
        std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero())).into_iter().flatten().flatten();
    for children in threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok())
    {
        children
            .split_whitespace()
            .filter_map(|child| Pid::from_raw(child.parse().ok()?))
            .for_each(kill_tree);
    }
    _ = rustix::process::kill_process(process, Signal::KILL);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_name_a_cluster_are_refused() {
        for (command, is_allowed) in [
            (&["helm", "upgrade", "shop", "./chart", "--set", "context=a"][..], true),
            (&["sh", "-c", "curl -s localhost | kubectl apply --server-side -f -"], true),
            (&["sh", "-c", "kubectl get pods; curl -s localhost"], true),
            (&["kubectl", "expose", "deploy", "ssh", "--name=web"], true),
            (&["kubectl", "--context", "prod", "get", "pods"], false),
            (&["helm", "list", "--kube-context=prod"], false),
            (&["/usr/bin/kubectl", "get", "pods", "-s", "https://a"], false),
            (&["sh", "-c", "true && kubectl '--kubeconfig=a' get pods"], false),
            (&["env", "KUBECONFIG=a", "kubectl", "get", "pods"], false),
            (&["timeout", "9", "trireme", "undo", "--name", "dev", "ns/a"], false),
            (&["sh", "-c", "timeout 9 sudo kubectl get pods"], false),
            (&["oc", "-shttps://a", "get", "pods"], false),
            (&["sudo", "kubectl", "get", "pods"], false),
        ] {
            let words = Vec::from_iter(command.iter().map(OsString::from));
            assert_eq!(check(&words).is_ok(), is_allowed, "{command:?}");
        }
    }
}
