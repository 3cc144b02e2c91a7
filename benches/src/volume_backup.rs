//! Backups and restores of a volume, beside restic on the same files.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use file_tree::{Control, SETTLE_SECONDS};
use volume_data::repository::{Files, Original, Repository};

use crate::measure::{median, peak_resident};

const PASSWORD: &str = "0123456789abcdef0123456789abcdef";
/// Measured steps, with restic's arguments.
const STEPS: [(&str, &str); 3] = [
    ("first backup", "backup ."),
    ("unchanged backup", "backup ."),
    ("restore", "restore latest --target ../run/restored"),
];

#[derive(clap::Args)]
pub struct Args {
    /// Number of files of 2 KiB.
    #[arg(long, default_value_t = 100_000)]
    files: u64,
    /// Number of files in each directory.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..))]
    per_directory: u64,
    /// Number of files of 128 MiB.
    #[arg(long, default_value_t = 8)]
    large_files: u64,
    /// Number of measurements, each with new repositories.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    runs: u64,
    /// Directory for the data, on the disk to be measured.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
}

/// Seconds and peak megabytes.
type Cost = [f64; 2];

pub fn run(args: &Args) -> Result<()> {
    let dir = tempfile::tempdir_in(&args.dir)?;
    let (volume, work) = (dir.path().join("volume"), dir.path().join("run"));
    write_volume(args, &volume)?;
    // Younger files are read by every backup.
    std::thread::sleep(Duration::from_secs(SETTLE_SECONDS.unsigned_abs() + 1));
    let mut results = STEPS.map(|_| Vec::<[Cost; 2]>::new());
    for _ in 0..args.runs {
        let files = Arc::new(Directory(work.join("trireme")));
        Repository::create(files.clone(), PASSWORD)?;
        restic(&volume, "init")?;
        for ((step, line), results) in STEPS.into_iter().zip(&mut results) {
            let stage = (step == "restore").then(|| work.join("stage"));
            results.push([trireme(files.clone(), &volume, stage)?, restic(&volume, line)?]);
        }
        fs::remove_dir_all(&work)?;
    }
    println!(
        "| step | Trireme | restic | ratio | Trireme's memory | restic's memory |\n|---|---|---|---|---|---|"
    );
    for ((step, _), results) in STEPS.into_iter().zip(results) {
        let [ours, theirs] = [0usize, 1].map(|side| median(results.iter().map(|pair| pair[side][0])));
        let [our_peak, their_peak] =
            [0usize, 1].map(|side| results.iter().map(|pair| pair[side][1]).fold(0.0, f64::max));
        println!(
            "| {step} | {ours:.2} s | {theirs:.2} s | {:.2} | {our_peak:.0} MB | {their_peak:.0} MB |",
            ours / theirs
        );
    }
    Ok(())
}

/// Writes distinct files that compress to a half.
fn write_volume(args: &Args, volume: &Path) -> Result<()> {
    fs::create_dir(volume)?;
    let (mut random, mut block) = (File::open("/dev/urandom")?, [b' '; 2048]);
    for number in 0..args.files + args.large_files {
        let directory = volume.join((number / args.per_directory).to_string());
        fs::create_dir_all(&directory)?;
        let mut file = File::create(directory.join(number.to_string()))?;
        let blocks = if number < args.files { 1 } else { (128 << 20) / block.len() };
        for _ in 0..blocks {
            random.read_exact(&mut block[..1024])?;
            file.write_all(&block)?;
        }
    }
    Ok(())
}

/// Restores into `stage`, or else makes a backup.
fn trireme(files: Arc<Directory>, volume: &Path, stage: Option<PathBuf>) -> Result<Cost> {
    rustix::fs::syncfs(File::open(volume)?)?;
    // This resets the peak of the resident memory.
    fs::write("/proc/self/clear_refs", "5")?;
    let begun = Instant::now();
    let repository = Repository::open(files, PASSWORD)?;
    if let Some(stage) = stage {
        repository.restore(&repository.snapshots()?[0], &stage, Control::UNLIMITED)?;
    } else {
        repository.back_up(volume, Some(Original::settle(volume)?), Control::UNLIMITED)?;
    }
    Ok([begun.elapsed().as_secs_f64(), peak_resident(std::process::id())? as f64 / 1e6])
}

fn restic(volume: &Path, line: &str) -> Result<Cost> {
    let mut command = Command::new(test_support::debian::program("restic", "restic"));
    command.args(["--repo=../run/restic", "--cache-dir=../run/cache"]).args(line.split(' '));
    rustix::fs::syncfs(File::open(volume)?)?;
    let (begun, mut peak) = (Instant::now(), 0u64);
    let mut child =
        command.env("RESTIC_PASSWORD", PASSWORD).current_dir(volume).stdout(Stdio::null()).spawn()?;
    while child.try_wait()?.is_none() {
        std::thread::sleep(Duration::from_millis(10));
        // A process that has ended reports no memory.
        peak = peak_resident(child.id()).unwrap_or(peak);
    }
    ensure!(child.wait()?.success(), "restic {line} failed");
    Ok([begun.elapsed().as_secs_f64(), peak as f64 / 1e6])
}

/// A repository that syncs each file, as restic does.
struct Directory(PathBuf);

impl Files for Directory {
    fn list(&self, kind: &str) -> io::Result<Vec<(String, u64)>> {
        fs::create_dir_all(self.0.join(kind))?;
        let mut files = Vec::new();
        for entry in fs::read_dir(self.0.join(kind))? {
            let entry = entry?;
            files.push((entry.file_name().to_string_lossy().into_owned(), entry.metadata()?.len()));
        }
        Ok(files)
    }

    fn read(&self, kind: &str, id: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let path = self.0.join(kind).join(id);
        let Some(range) = range else { return fs::read(path) };
        let mut content = vec![0; (range.end - range.start) as usize];
        File::open(path)?.read_exact_at(&mut content, range.start)?;
        Ok(content)
    }

    fn add(&self, kind: &str, id: &str, content: Vec<u8>) -> io::Result<()> {
        let directory = self.0.join(kind);
        fs::create_dir_all(&directory)?;
        let mut file = File::create_new(directory.join(id))?;
        file.write_all(&content)?;
        file.sync_all()?;
        File::open(directory)?.sync_all()
    }

    fn remove(&self, kind: &str, id: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(kind).join(id))
    }
}
