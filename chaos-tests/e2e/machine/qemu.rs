//! A virtual machine with one emulated CPU. It reaches no network; this machine reaches its SSH, API and HTTP ports.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::{Value, json};
use tempfile::TempDir;
use test_support::{debian, ports, run, wait};

use super::files;

/// The machine's address in QEMU's network.
pub const ADDRESS: &str = "10.0.2.15";
/// An unused address of that network, for a Service of type LoadBalancer.
pub const BALANCED_ADDRESS: &str = "10.0.2.100";
/// Without `norandmaps`, QEMU translates the libraries again for every process.
const KERNEL_OPTIONS: &str =
    "root=/dev/vda quiet systemd.show_status=true norandmaps mitigations=off hugepages=8";
const DISK: &str = "disk.qcow2";
const DATA_DISK: &str = "data.img";
const SNAPSHOT: &str = "saved";

pub struct Machine {
    /// Address that is forwarded to the API server.
    pub api: SocketAddr,
    /// Address that is forwarded to port 80 of [`BALANCED_ADDRESS`].
    pub http: SocketAddr,
    /// Address that DHCP assigns at the next boot.
    pub address: &'static str,
    /// Date of the hardware clock at the next boot, or `utc` for the right time.
    pub clock: &'static str,
    /// Additional options of the kernel at the next boot.
    pub kernel_options: String,
    ssh: SocketAddr,
    image: PathBuf,
    dir: TempDir,
    qemu: Mutex<Option<Child>>,
}

impl Machine {
    /// Boots a machine with a new disk.
    pub fn create() -> Machine {
        Machine::without_disk(|_| files::image()).first_boot()
    }

    /// Boots a machine with traits of `matrix/traits.sh`, which spaces separate.
    pub fn with_traits(traits: &str) -> Machine {
        let mut machine = Machine::without_disk(Path::to_path_buf);
        files::write_disk(&machine.image, traits);
        let options = std::fs::read_to_string(machine.path("options")).expect("the kernel's options");
        machine.kernel_options.push_str(options.trim());
        machine.first_boot()
    }

    fn first_boot(self) -> Machine {
        let mut create = Command::new(debian::installed("qemu-img", "qemu-utils"));
        create.args(["create", "-f", "qcow2", "-F", "raw", "-b"]).arg(self.image.join("disk.img"));
        run(create.arg(self.path(DISK)));
        self.boot();
        self
    }

    /// Continues a copy of the machine that [`Machine::save`] has written to `file`.
    pub fn resume(file: &Path) -> Machine {
        let machine = Machine::without_disk(|_| files::image());
        std::fs::copy(file, machine.path(DISK)).expect("a copy of the disk");
        machine.start(&["-loadvm", SNAPSHOT]);
        machine
    }

    /// `image` gets the machine's directory, and returns the one with its kernel and SSH key.
    fn without_disk(image: fn(&Path) -> PathBuf) -> Machine {
        let dir = tempfile::tempdir().expect("a directory");
        Machine {
            api: ports::free_address(),
            http: ports::free_address(),
            address: ADDRESS,
            clock: "utc",
            kernel_options: String::new(),
            ssh: ports::free_address(),
            image: image(dir.path()),
            dir,
            qemu: Mutex::default(),
        }
    }

    /// Returns the path of a file that is removed with the machine.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts the machine from its disk, and waits for its SSH server.
    pub fn boot(&self) {
        self.start(&[]);
    }

    fn start(&self, options: &[&str]) {
        let (package, board, cpu, console) = match files::architecture() {
            "arm64" => ("qemu-system-arm", "virt", "neoverse-n1", "ttyAMA0"),
            _ => ("qemu-system-x86", "q35", "Westmere", "ttyS0"),
        };
        let Machine { api, http, ssh, address, clock, kernel_options, .. } = self;
        let mut qemu = Command::new("setpriv");
        qemu.arg("--pdeathsig=KILL")
            .arg(debian::installed(&format!("qemu-system-{}", files::processor()), package));
        qemu.args([
            "-nodefaults",
            "-display",
            "none",
            "-no-reboot",
            "-m",
            "2G",
            "-machine",
            board,
            "-cpu",
            cpu,
        ]);
        qemu.arg("-kernel").arg(self.image.join("vmlinuz")).arg("-initrd").arg(self.image.join("initrd.img"));
        qemu.args(["-append", &format!("{KERNEL_OPTIONS} console={console} {kernel_options}")]);
        qemu.args(["-rtc", &format!("base={clock}")]);
        // The disk has to survive the end of QEMU, but not that of this machine.
        qemu.args(["-drive", &format!("file={DISK},if=virtio,cache=unsafe"), "-device", "virtio-rng-pci"]);
        if self.path(DATA_DISK).exists() {
            qemu.args(["-drive", &format!("file={DATA_DISK},format=raw,if=virtio,cache=unsafe")]);
        }
        let forwards = format!(
            "hostfwd=tcp:{ssh}-{address}:22,hostfwd=tcp:{api}-{address}:6443,hostfwd=tcp:{http}-{BALANCED_ADDRESS}:80"
        );
        qemu.args(["-netdev", &format!("user,id=net,restrict=on,dhcpstart={address},{forwards}")]);
        qemu.args(["-device", "virtio-net-pci,netdev=net,romfile="]);
        qemu.args(["-serial", "file:console", "-qmp", "unix:monitor,server=on,wait=off"]).args(options);
        *self.qemu() = Some(qemu.current_dir(&self.dir).stdin(Stdio::null()).spawn().expect("setpriv runs"));
        wait::until_emulated("the machine accepts SSH connections", || {
            assert!(self.is_running(), "QEMU has exited");
            self.try_sh("true")
        });
    }

    fn qemu(&self) -> MutexGuard<'_, Option<Child>> {
        self.qemu.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_running(&self) -> bool {
        self.qemu().as_mut().is_some_and(|qemu| qemu.try_wait().is_ok_and(|status| status.is_none()))
    }

    /// Ends the machine, and writes its disk and memory to `file`.
    pub fn save(&self, file: &Path) {
        let mut monitor = UnixStream::connect(self.path("monitor")).expect("QEMU's monitor");
        let lines = BufReader::new(monitor.try_clone().expect("a socket")).lines();
        let mut replies = lines
            .map(|line| serde_json::from_str::<Value>(&line.expect("a reply")).expect("JSON"))
            .filter(|message| message.get("return").or(message.get("error")).is_some());
        let mut call = |request: Value| writeln!(monitor, "{request}").ok().and_then(|()| replies.next());
        assert_eq!(call(json!({"execute": "qmp_capabilities"})), Some(json!({"return": {}})));
        for command in ["stop", &format!("savevm {SNAPSHOT}")] {
            let request = json!({"execute": "human-monitor-command", "arguments": {"command-line": command}});
            assert_eq!(call(request), Some(json!({"return": ""})), "{command}");
        }
        call(json!({"execute": "quit"}));
        wait::until("QEMU exits", || !self.is_running());
        run(Command::new("mv").arg(self.path(DISK)).arg(file));
    }

    /// Shuts the machine down as `reboot` does, and waits until it would start again.
    pub fn shut_down(&self) {
        self.sh("if [ -d /run/systemd/system ]; then systemd-run --quiet --no-block systemctl reboot; else reboot; fi");
        wait::until_emulated("the machine shuts down", || !self.is_running());
        assert!(self.console().contains("reboot: Restarting system"), "the shutdown is incomplete");
    }

    /// Ends the machine at once: it loses all that it has not written to its disk.
    pub fn cut_power(&self) {
        if let Some(mut qemu) = self.qemu().take() {
            // It may have exited already.
            let _ = qemu.kill();
            let _ = qemu.wait();
        }
    }

    /// Returns the output on the console since the last start.
    pub fn console(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(self.path("console")).unwrap_or_default()).into_owned()
    }

    fn ssh(&self, script: &str) -> Command {
        let mut ssh = Command::new(debian::installed("ssh", "openssh-client"));
        ssh.args(["-F", "none", "-p", &self.ssh.port().to_string(), "-i"]).arg(self.image.join("key"));
        // A login is slow, so all commands share one connection. It ends with the machine.
        ssh.arg("-S").arg(self.path("ssh")).args(["-oControlMaster=auto", "-oControlPersist=yes"]);
        ssh.args(["-oBatchMode=yes", "-oConnectTimeout=15", "-oLogLevel=ERROR"]);
        ssh.args(["-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null"]);
        let quoted = script.replace('\'', r"'\''");
        ssh.arg(format!("root@{}", self.ssh.ip())).arg(format!("timeout 600 sh -ec '{quoted}' 2>&1"));
        ssh.stdin(Stdio::null());
        ssh
    }

    /// Runs a shell script as root. Returns both output streams; as an error if it fails.
    pub fn try_sh(&self, script: &str) -> Result<String, String> {
        output(&mut self.ssh(script)).map_err(|text| format!("# {script}\n{text}"))
    }

    /// Runs a script that must succeed.
    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        succeeded(self.try_sh(script))
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub fn until(&self, script: &str) -> String {
        wait::until_emulated("a script succeeds", || self.try_sh(script))
    }

    /// Copies a file of this machine to the path `to`.
    pub fn copy(&self, from: &Path, to: &str) {
        run(self.ssh(&format!("cat >{to}")).stdin(File::open(from).expect("a readable file")));
    }
}

/// Cuts the power. After a failure, prints the machine's logs first.
impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let console = self.console();
            let lines: Vec<&str> = console.lines().collect();
            println!("--- console\n{}", lines[lines.len().saturating_sub(20)..].join("\n"));
            let log = self.try_sh("tail -n 60 /var/log/trireme-server.log 2>/dev/null || true; journalctl --boot --lines=60 --output=cat");
            println!("--- journal\n{}", log.unwrap_or_else(|error| error));
        }
        self.cut_power();
    }
}

/// Runs a command. Returns its standard output, or both streams as an error if it fails.
pub fn output(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(text(&[output.stdout, output.stderr].concat())),
    }
}

/// Returns the output of a command, and panics with it after a failure.
#[track_caller]
pub fn succeeded(result: Result<String, String>) -> String {
    match result {
        Ok(output) => output,
        Err(error) => panic!("{error}"),
    }
}
