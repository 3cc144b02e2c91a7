//! The network namespace of the trials, with a listener that closes each connection at once.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use ipnet::IpNet;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::addresses::family::Address;
use crate::addresses::ports::PROBE_PORT;
use crate::kernel::{Kernel, KernelError, netns};
use crate::pod_network::identity::PodAttributes;
use crate::pods::{self, AttachedPods, Lease, NamespaceRef, PROBE_UID, PodLinkConfig};

const ACCEPT_RETRY: Duration = Duration::from_secs(1);

/// Returns the address of the endpoint in a pod CIDR, as a lease that is never stored.
pub fn lease(pod_cidr: IpNet) -> Lease {
    Lease {
        uid: PROBE_UID.to_owned(),
        namespace: String::new(),
        name: String::new(),
        address: pod_cidr.broadcast(),
        second_address: None,
        ports: Vec::new(),
        attributes: PodAttributes::default(),
    }
}

/// When it is dropped, the kernel removes the namespace with its link.
pub struct Endpoint {
    pub address: SocketAddr,
    pub namespace: File,
    listener: JoinHandle<()>,
}

impl Endpoint {
    /// Creates the namespace, and replaces the link of an earlier one. The link is repaired like that of a pod.
    pub async fn open(
        kernel: &Kernel,
        attached: &AttachedPods,
        link: PodLinkConfig,
    ) -> Result<Endpoint, KernelError> {
        let address = SocketAddr::new(link.lease.address, PROBE_PORT);
        let (namespace, listener) = netns::run_in_new(move || async move {
            let listener = std::net::TcpListener::bind((address.ip().family().unspecified(), PROBE_PORT))?;
            listener.set_nonblocking(true)?;
            io::Result::Ok((netns::open(Path::new("/proc/thread-self/ns/net"))?, listener))
        })
        .await??;
        let listener = TcpListener::from_std(listener)?;
        attached.remove(PROBE_UID).await;
        pods::attach(kernel, &namespace, &link).await?;
        let path = format!("/proc/self/fd/{}", namespace.as_raw_fd());
        attached.insert(link, Some(NamespaceRef::new(Path::new(&path), &namespace)?));
        Ok(Endpoint { address, namespace, listener: tokio::spawn(close_connections(listener)) })
    }
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

async fn close_connections(listener: TcpListener) {
    loop {
        if let Err(error) = listener.accept().await {
            tracing::debug!(%error, "probe endpoint: cannot accept a connection");
            tokio::time::sleep(ACCEPT_RETRY).await;
        }
    }
}
