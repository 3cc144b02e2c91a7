//! Rows of pulls, logs, streams and trees of files.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use test_support::{oci, wait};

use super::api::{self, output};
use super::node::Meter;
use super::pods::POD;
use super::results::Sample;
use super::{REGISTRY, Turn};

const MB: usize = 1_000_000;
/// Places that a pod can fill: name, directory, and the pointer to the number of its files in a pod of `/stats/summary`.
pub const EMPTY_DIR: [&str; 3] = ["emptyDir", "/disk", "/ephemeral-storage/inodesUsed"];
pub const WRITABLE_LAYER: [&str; 3] = ["writable layer", "/tmp", "/containers/0/rootfs/inodesUsed"];

/// Child process that is killed when dropped.
pub struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have exited by itself.
        drop((self.0.kill(), self.0.wait()));
    }
}

/// Starts a pod with an emptyDir at `/disk`, and one in memory at `/tmp/memory`, which its web server serves.
fn start_pod(turn: &Turn<'_>) -> Result<[Value; 1]> {
    let mounts =
        json!([{"name": "disk", "mountPath": "/disk"}, {"name": "memory", "mountPath": "/tmp/memory"}]);
    let volumes =
        json!([{"name": "disk", "emptyDir": {}}, {"name": "memory", "emptyDir": {"medium": "Memory"}}]);
    let pod = [turn.pod(POD, json!({"volumeMounts": mounts}), json!({"volumes": volumes}))];
    turn.start(&pod)?;
    turn.servers(1);
    Ok(pod)
}

/// Returns bytes that gzip compresses to about half.
fn content(seed: usize, length: usize) -> Vec<u8> {
    // The block is longer than the window of gzip, and its length divides no buffer.
    let mut block = crate::values::random(seed as u64, length.min(100_003)).to_vec();
    block.chunks_mut(64).for_each(|chunk| chunk.iter_mut().take(24).for_each(|byte| *byte = b' '));
    let mut bytes = block.repeat(length.div_ceil(block.len()));
    bytes.truncate(length);
    bytes
}

/// Writes `count` files, in directories of 100.
fn write_tree(dir: &Path, seed: usize, count: usize, bytes: usize) -> Result<()> {
    let content = content(seed, count * bytes);
    content.chunks(bytes).enumerate().try_for_each(|(n, content)| {
        fs::create_dir_all(dir.join(format!("{}", n / 100)))?;
        Ok(fs::write(dir.join(format!("{}/{n}", n / 100)), content)?)
    })
}

/// Reads to the end, and compares with `expected`.
fn expect(mut stream: impl Read, mut expected: &[u8]) -> Result<()> {
    let mut buffer = vec![0; 1 << 18];
    while let length @ 1.. = stream.read(&mut buffer)? {
        let rest = expected.strip_prefix(&buffer[..length]);
        let found = buffer[..length.min(100)].escape_ascii();
        expected = rest.with_context(|| format!("wrong bytes in the last {}: {found}", expected.len()))?;
    }
    ensure!(expected.is_empty(), "the last {} bytes are missing", expected.len());
    Ok(())
}

fn download(mut kubectl: Command, expected: &[u8]) -> Result<()> {
    let mut kubectl = Process(kubectl.stdout(Stdio::piped()).spawn()?);
    expect(kubectl.0.stdout.take().context("a pipe")?, expected)?;
    ensure!(kubectl.0.wait()?.success(), "kubectl failed");
    Ok(())
}

/// Writes the pod's file `/tmp/memory/file` through `exec`.
fn upload(turn: &Turn<'_>, bytes: &[u8]) -> Result<()> {
    let mut kubectl = turn.api.kubectl(&format!("exec -i {POD} -- sh -c"));
    // The shell must outlive `cat`: containerd ends the input when the output is closed.
    let mut kubectl = Process(kubectl.arg("cat >/tmp/memory/file && true").stdin(Stdio::piped()).spawn()?);
    kubectl.0.stdin.take().context("a pipe")?.write_all(bytes)?;
    ensure!(kubectl.0.wait()?.success(), "kubectl failed");
    Ok(())
}

pub fn streams(turn: &mut Turn<'_>) -> Result<()> {
    let pod = start_pod(turn)?;
    let count = turn.size(5, 1);
    turn.time("exec `true`", &format!("{count} times"), |turn| {
        (0..count).try_for_each(|_| turn.api.exec_true(POD))
    })?;
    let bytes = content(0, turn.size(50, 1) * MB);
    let size = &format!("{} MB", bytes.len() / MB);
    turn.time("into exec", size, |turn| upload(turn, &bytes))?;
    turn.time("out of exec", size, |turn| {
        download(turn.api.kubectl(&format!("exec {POD} -- cat /tmp/memory/file")), &bytes)
    })?;

    let mut kubectl = turn.api.kubectl(&format!("port-forward --address=127.0.0.1 {POD} :80"));
    let mut forward = Process(kubectl.stdout(Stdio::piped()).spawn()?);
    let mut lines = BufReader::new(forward.0.stdout.take().context("a pipe")?).lines();
    let line = lines.next().context("kubectl port-forward has ended")??;
    turn.time("out of port-forward", size, |_| {
        let mut stream = BufReader::new(TcpStream::connect(line.split(' ').nth(2).context("an address")?)?);
        stream.get_mut().write_all(b"GET /memory/file HTTP/1.0\r\n\r\n")?;
        (&mut stream).lines().map_while(Result::ok).find(String::is_empty).context("no response")?;
        expect(stream.take(bytes.len() as u64), &bytes)
    })?;
    drop(forward);

    let (count, dir) = (turn.size(500, 2), tempfile::tempdir_in(turn.dir)?);
    write_tree(&dir.path().join("sent"), 0, count, 10_000)?;
    for (work, paths) in [
        ("cp into a pod", format!("sent {POD}:/disk/tree")),
        ("cp out of a pod", format!("{POD}:/disk/tree received")),
    ] {
        turn.time(work, &format!("{count} files"), |turn| {
            output(turn.api.kubectl(&format!("cp {paths}")).current_dir(&dir))
        })?;
    }
    output(Command::new("diff").args(["-rq", "sent", "received"]).current_dir(&dir))?;
    turn.remove(&pod)
}

pub fn logs(turn: &mut Turn<'_>) -> Result<()> {
    let (pod, count) = (start_pod(turn)?, turn.size(100_000, 200));
    let line = |n| format!("level=info request {n:07} served status=200 method=GET path=/items\n");
    let [all, tail] = [0, count - 100].map(|first| (first..count).map(line).collect::<String>());
    let read = |turn: &Turn<'_>, query: &str, expected: &str| {
        expect(
            turn.api.get(&format!("{}/{POD}/log?{query}", api::path("pods")))?.as_bytes(),
            expected.as_bytes(),
        )
    };
    let size = &format!("{count} lines");
    upload(turn, all.as_bytes())?;
    turn.time("write a log", size, |turn| {
        turn.api.sh(POD, "cat /tmp/memory/file >/proc/1/fd/1")?;
        wait::until("the log is complete", || read(turn, "tailLines=100", &tail));
        Ok(())
    })?;
    // A request names whole seconds.
    let since = Timestamp::from_second(Timestamp::now().as_second() + 1)?;
    let all = format!("started\n{all}");
    turn.time("logs", size, |turn| download(turn.api.kubectl(&format!("logs {POD}")), all.as_bytes()))?;
    turn.time("logs --tail=100", size, |turn| read(turn, "tailLines=100", &tail))?;
    std::thread::sleep(Duration::try_from(since.duration_since(Timestamp::now())).unwrap_or_default());
    let since = &format!("sinceTime={since}");
    turn.time("logs --since-time, no line", size, |turn| read(turn, since, ""))?;
    turn.api.sh(POD, "echo last >/proc/1/fd/1")?;
    wait::until("the log is complete", || read(turn, "tailLines=1", "last\n"));
    turn.time("logs --since-time, the last line", size, |turn| read(turn, since, "last\n"))?;
    turn.remove(&pod)
}

/// Fills a new pod for each endpoint, so that no request profits from another.
pub fn full_tree(turn: &mut Turn<'_>, [place, dir, pointer]: [&str; 3]) -> Result<()> {
    let count = turn.size(20_000, 100);
    let size = &format!("{count} files");
    for endpoint in ["/metrics/cadvisor", "/stats/summary"] {
        let pod = start_pod(turn)?;
        let has_pod = |body: &String| body.contains(&format!("\"{POD}\""));
        let fill = format!(
            "for n in $(seq {}); do mkdir -p {dir}/filled/$n; cd {dir}/filled/$n; touch $names; done",
            count / 100
        );
        turn.api.sh(POD, &format!("names=$(seq 100); {fill}"))?;
        let body =
            turn.time(&format!("first {endpoint}, full {place}"), size, |turn| turn.scrape(endpoint))?;
        ensure!(has_pod(&body), "{endpoint} lacks the pod");
        // The count may be late, but must come. The kubelet takes up to two minutes.
        if endpoint == "/stats/summary" && turn.node.side != "kubelet" && (turn.run, turn.scale) == (0, 1) {
            wait::until("the summary counts the files", || {
                let summary: Value = serde_json::from_str(&turn.scrape(endpoint)?)?;
                let files = summary["pods"][0].pointer(pointer).and_then(Value::as_u64);
                ensure!(files >= Some(count as u64), "{}", summary["pods"]);
                Ok(())
            });
        }
        let meter = Meter::start(turn.node)?;
        turn.remove(&pod)?;
        let elapsed = meter.elapsed();
        // The CPU time includes a removal in the background. `find` fails for files that vanish.
        let mut find = Command::new("find");
        find.arg(&turn.node.machine.dir).args(["-name", "filled", "-print", "-quit"]);
        wait::until("the files are removed", || output(&mut find).is_ok_and(|found| found.is_empty()));
        turn.samples.push(Sample::time(&format!("delete a pod, full {place}"), size, elapsed, meter.cpu()?));
    }
    Ok(())
}

pub fn pulls(turn: &mut Turn<'_>) -> Result<()> {
    let (megabytes, files) = (turn.size(30, 1), turn.size(5_000, 10));
    pull(turn, "pull a layer", &format!("{megabytes} MB"), [megabytes, MB], 0)?;
    pull(turn, "pull a layer of small files", &format!("{files} files"), [files, 1_000], 0)
}

pub fn busy_pull(turn: &mut Turn<'_>) -> Result<()> {
    let (megabytes, unsynced) = (turn.args.size(30, 1), turn.size(150, 1));
    pull(
        turn,
        &format!("pull {megabytes} MB beside unsynced writes"),
        &format!("{unsynced} MB"),
        [megabytes, MB],
        unsynced,
    )
}

/// Measures from the creation of a pod to the first line of its log. That excludes the kubelet's polling of containers.
fn pull(
    turn: &mut Turn<'_>,
    work: &str,
    size: &str,
    [files, bytes]: [usize; 2],
    unsynced_mb: usize,
) -> Result<()> {
    // All nodes pull the same image. Its name is also in its layer, so that no node has that yet.
    let tag = format!("{files}-{bytes}-{unsynced_mb}-{}", turn.run);
    if !turn.dir.join(&tag).exists() {
        let dir = tempfile::tempdir_in(turn.dir)?;
        write_tree(&dir.path().join(&tag), 0, files, bytes)?;
        oci::compressed_with_files(dir.path()).push(REGISTRY, "pulled", &tag);
        File::create(turn.dir.join(&tag))?;
    }
    let mut unsynced = tempfile::tempfile_in(turn.dir)?;
    rustix::fs::syncfs(&unsynced)?;
    let block = content(0, MB);
    (0..unsynced_mb).try_for_each(|_| unsynced.write_all(&block))?;
    let image = format!("{REGISTRY}/pulled:{tag}");
    // Without volumes, the kubelet does not wait for its volume manager.
    let pod = [turn.pod(POD, json!({"image": image}), json!({"automountServiceAccountToken": false}))];
    let (meter, begun) = (Meter::start(turn.node)?, Timestamp::now());
    turn.start(&pod)?;
    let cpu = meter.cpu()?;
    drop(unsynced);
    let found = turn
        .api
        .sh(POD, &format!("busybox find /{tag} -type f -size {bytes}c | wc -l; cat /{tag}/0/0 | wc -c"))?;
    ensure!(found == format!("{files}\n{bytes}"), "files, and bytes of the first: {found}");
    let log = turn.api.get(&format!("{}/{POD}/log?timestamps=true", api::path("pods")))?;
    let started: Timestamp =
        log.strip_suffix(" started\n").with_context(|| format!("the log is {log:?}"))?.parse()?;
    turn.samples.push(Sample::time(work, size, started.duration_since(begun).as_secs_f64(), cpu));
    let reported: SignedDuration = wait::until("an event reports the pull", || {
        let events = turn.api.get(&format!("{}?fieldSelector=reason=Pulled", api::path("events")))?;
        let events: Value = serde_json::from_str(&events)?;
        let mut events = events["items"].as_array().into_iter().flatten();
        let prefix = format!("Successfully pulled image {image:?} in ");
        let duration = events.find_map(|event| {
            let rest = event["message"].as_str()?.strip_prefix(&prefix)?;
            rest.split(' ').next().filter(|_| event["source"]["host"] == turn.node.machine.name)
        });
        anyhow::Ok(duration.context("no event")?.parse()?)
    });
    turn.samples.push(Sample::time(&format!("{work}, by its event"), size, reported.as_secs_f64(), f64::NAN));
    turn.remove(&pod)
}
