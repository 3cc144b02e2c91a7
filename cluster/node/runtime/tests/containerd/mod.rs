//! Differential test: generated images, registries and archives must give the same result as with Debian's containerd.
//!
//! It compares the verdict, the image behind each name and digest, its settings, and its files. `IMAGE_SEEDS` sets the number
//! of seeds and `FIRST_SEED` the first one. The test has a network namespace with only loopback addresses.
//!
//! Map: `dice` the choices of a seed; `tar_writer`, `layers`, `documents` and `archives` generate images; `registry` and `server`
//! serve them; `daemon` runs containerd; `scenario` and `files` compare.

mod archives;
mod daemon;
mod dice;
mod documents;
mod files;
mod layers;
mod registry;
mod scenario;
mod server;
mod tar_writer;

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::support::debian;
use crate::support::mounts::with_own_mounts;
use dice::Dice;
use scenario::{Bench, Outcome};

const DEFAULT_SEEDS: u64 = 45;

/// A difference that is kept: the habits that cause it, a part of the error, and the reason.
type Kept = (&'static [&'static str], &'static str, &'static str);

/// Only containerd accepts these.
const STRICTER: &[Kept] = &[
    (
        &["no name", "wrong digest of a layer"],
        "digest mismatch",
        "an archive's image without a name is unpacked, and so verified, at once",
    ),
    (
        &["plain token service"],
        "it is not encrypted",
        "a registry with TLS has no plain token service on another host, unless --insecure-registry names that",
    ),
    (
        &["wrong architecture", "wrong digest of a layer"],
        "digest mismatch",
        "an archive's image for another platform is unpacked, and so verified, at once",
    ),
];

/// Only the runtime accepts these.
const LAXER: &[Kept] = &[
    (&["503"], "", "a request is repeated after an error of the server, as by containerd 2"),
    (&["token for one use"], "", "an expired token is replaced"),
    (&["broken bodies"], "", "a broken manifest is requested again"),
    (&["broken bodies, no ranges"], "", "a broken download continues without support for ranges"),
    (&["absent platform"], "not found", "an index may list platforms that are absent"),
    (&["no platform"], "not found", "an index may list an image without a platform beside others"),
    (&["no image for this platform"], "no match", "the other images of an archive are imported"),
    (&["no platform", "wrong architecture"], "no match", "an archive may have an image for another platform"),
    (
        &["wrong architecture", "docker save"],
        "content digest",
        "an archive may have an image for another platform",
    ),
    (&["wrong architecture"], "filtered out", "an archive may have an image for another platform"),
    (&["wrong architecture"], "is not unpacked", "an archive may have an image for another platform"),
];

/// Habits that make an image unusable. Without one, the generator is at fault if both sides refuse an image.
const DEFECTS: [&str; 7] = [
    "wrong digest of a layer",
    "no image for this platform",
    "missing file",
    "damaged blob",
    "missing blob",
    "unknown CA",
    "only wrong credentials",
];

fn is_unusable(dice: &Dice) -> bool {
    DEFECTS.iter().any(|habit| dice.has(habit)) || (dice.has("no platform") && dice.has("wrong architecture"))
}

/// Returns the reason for a difference that is kept.
fn reason(outcome: &Outcome, dice: &Dice) -> Option<&'static str> {
    let (table, error) = match outcome {
        Outcome::Stricter(error) | Outcome::BothRefuse(error) => (STRICTER, error),
        Outcome::Laxer(error) => (LAXER, error),
        _ => return None,
    };
    let applies =
        |(habits, text, _): &&Kept| error.contains(text) && habits.iter().all(|habit| dice.has(habit));
    table.iter().find(applies).map(|(_, _, reason)| *reason)
}

fn leave_the_network() {
    // SAFETY: no memory is passed; only this thread and its future child threads change their namespace.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_NEWNET) }, 0, "{}", std::io::Error::last_os_error());
    test_support::run(Command::new(debian::busybox()).args(["ip", "link", "set", "lo", "up"]));
}

async fn run_seeds(bench: &Bench) {
    let number =
        |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().expect(name));
    let first = number("FIRST_SEED", 0);
    let seeds = first..first + number("IMAGE_SEEDS", DEFAULT_SEEDS);
    let mut kept: BTreeMap<&str, usize> = BTreeMap::new();
    let [mut equal, mut refused, mut different] = [0; 3];
    for seed in seeds.clone() {
        let dice = &mut Dice::new(seed);
        let outcome = if seed % 3 == 0 { bench.import(dice).await } else { bench.pull(dice).await };
        match (&outcome, reason(&outcome, dice)) {
            (Outcome::Equal, _) => equal += 1,
            (Outcome::BothRefuse(_), _) if is_unusable(dice) => refused += 1,
            (_, Some(reason)) => *kept.entry(reason).or_default() += 1,
            (_, None) => {
                println!("seed {seed}: {outcome:?}\n    {:?}", dice.habits);
                different += 1;
            }
        }
    }
    kept.iter().for_each(|(reason, count)| println!("kept {count} times: {reason}"));
    let kept: usize = kept.values().sum();
    println!(
        "seeds {seeds:?}: {equal} equal, {refused} refused by both, {kept} kept differences, {different} other differences"
    );
    assert_eq!(different, 0, "repeat a seed with FIRST_SEED=N IMAGE_SEEDS=1");
    assert!(seeds.count() < 30 || equal > 2 * refused, "most of the generated images must be valid");
}

#[test]
#[ignore = "ci: downloads containerd, and takes 20 s"]
fn images_are_pulled_and_imported_as_by_containerd() {
    debian::program("containerd", "containerd");
    with_own_mounts(leave_the_network, || async {
        let dir = tempfile::tempdir().expect("tempdir");
        // Both sides sync what they store.
        rustix::mount::mount("tmpfs", dir.path(), "tmpfs", MountFlags::empty(), None).expect("mount");
        let registry = Arc::<Mutex<registry::Registry>>::default();
        let served = registry.clone();
        let handler: server::Handler = Arc::new(move |request| served.lock().respond(request));
        server::start(dir.path(), &handler);
        let containerd = daemon::Containerd::start(dir.path().join("containerd")).await;
        run_seeds(&Bench { containerd, registry, dir: dir.path().to_owned() }).await;
        rustix::mount::unmount(dir.path(), UnmountFlags::DETACH).expect("unmount");
    });
}
