//! Programs that the end-to-end test needs.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use test_support::debian;

pub use debian::busybox;

/// Variable that selects the protocol of `kubectl exec`. Some versions, such as 1.32, read a WebSocket before they have created
/// their streams. On a busy machine they then discard early output, and succeed. So only commands that wait for input use one.
pub const USE_WEBSOCKETS: &str = "KUBECTL_REMOTE_COMMAND_WEBSOCKETS";

/// kubectl: `$KUBECTL`, the one on the PATH, or Debian's.
pub fn kubectl() -> &'static Path {
    static FOUND: OnceLock<PathBuf> = OnceLock::new();
    FOUND.get_or_init(|| match std::env::var_os("KUBECTL") {
        Some(given) => given.into(),
        None => debian::program("kubectl", "kubernetes-client"),
    })
}

/// Debian's Python with the package of the official Kubernetes client.
pub fn python_with_client() -> PathBuf {
    debian::installed_file("/usr/lib/python3/dist-packages/kubernetes/__init__.py", "python3-kubernetes");
    PathBuf::from("/usr/bin/python3")
}

/// Debian's image registry.
pub fn docker_registry() -> PathBuf {
    debian::program("docker-registry", "docker-registry")
}

/// `ip` or `bridge`.
pub fn iproute(program: &str) -> PathBuf {
    debian::program(program, "iproute2")
}

pub fn nft() -> PathBuf {
    debian::program("nft", "nftables")
}

pub fn prometheus() -> PathBuf {
    debian::file("/usr/bin/prometheus", "prometheus")
}

pub fn promtool() -> PathBuf {
    debian::program("promtool", "prometheus")
}

/// Chromium, with a font and the Python that drives it.
pub fn chromium() -> PathBuf {
    debian::installed_file("/usr/share/fonts/truetype/dejavu/DejaVuSans.ttf", "fonts-dejavu-core");
    debian::installed_file("/usr/bin/python3", "python3");
    debian::installed("chromium", "chromium")
}

pub fn openssl() -> PathBuf {
    debian::program("openssl", "openssl")
}
