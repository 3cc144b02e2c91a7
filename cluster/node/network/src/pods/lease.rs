//! Address leases: the address and host ports of each pod, in one small file per pod, so that they survive a
//! restart of the agent.
//!
//! Files are replaced atomically, but not synced: after a crash of the machine, its pods no longer exist,
//! and an invalid file is removed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use base::atomic_file::{self, Durability, FileMode};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::addresses::family::{Address, Family};
use crate::{HostPort, NetworkError, PodAttributes, PodRef};

/// Address and host ports assigned to a pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    pub address: IpAddr,
    /// Address of the other family.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub second_address: Option<IpAddr>,
    #[serde(default)]
    pub ports: Vec<HostPort>,
    #[serde(default)]
    pub attributes: PodAttributes,
}

impl Lease {
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [self.address].into_iter().chain(self.second_address)
    }

    /// Returns whether it has exactly one address of each of the node's pod CIDRs.
    pub fn is_within(&self, networks: &[IpNet]) -> bool {
        self.addresses().count() == networks.len()
            && self.addresses().zip(networks).all(|(address, network)| network.contains(&address))
    }

    pub fn address_in(&self, family: Family) -> Option<IpAddr> {
        self.addresses().find(|address| address.family() == family)
    }
}

/// All leases of this node.
pub struct Leases {
    directory: PathBuf,
    by_uid: BTreeMap<String, Arc<Lease>>,
    used: BTreeSet<IpAddr>,
    /// Last assigned address of each family: a released address is reused as late as possible.
    last: BTreeMap<Family, IpAddr>,
}

impl Leases {
    /// Reads the leases in `state_dir`.
    pub fn open(state_dir: &Path) -> Result<Self, NetworkError> {
        let directory = state_dir.join("leases");
        fs::create_dir_all(&directory).map_err(|e| file_error(&directory, e))?;
        let mut leases =
            Self { directory, by_uid: BTreeMap::new(), used: BTreeSet::new(), last: BTreeMap::new() };
        for entry in fs::read_dir(&leases.directory).map_err(|e| file_error(&leases.directory, e))? {
            let path = entry.map_err(|e| file_error(&leases.directory, e))?.path();
            let bytes = fs::read(&path).map_err(|e| file_error(&path, e))?;
            match serde_json::from_slice::<Lease>(&bytes) {
                Ok(lease)
                    if path.extension().is_some_and(|e| e == "json")
                        && lease.addresses().all(|address| leases.used.insert(address)) =>
                {
                    leases.by_uid.insert(lease.uid.clone(), Arc::new(lease));
                }
                _ => {
                    tracing::warn!(path = %path.display(), "removing an invalid address lease");
                    remove(&path)?;
                }
            }
        }
        leases.last = leases.used.iter().map(|address| (address.family(), *address)).collect();
        Ok(leases)
    }

    /// Returns the pod's lease, or a new one with an address of each of `networks`, which is not empty. Its host ports and attributes are replaced.
    pub fn acquire(
        &mut self,
        pod: &PodRef,
        networks: &[IpNet],
        ports: &[HostPort],
    ) -> Result<Lease, NetworkError> {
        self.check_ports(&pod.uid, ports)?;
        let existing = self.get(&pod.uid);
        let free =
            |network: &IpNet| self.next_free_address(*network).ok_or(NetworkError::NoFreeAddress(*network));
        let (address, second_address) = match existing {
            Some(lease) if lease.ports == ports && lease.attributes == pod.attributes => {
                return Ok(lease.clone());
            }
            Some(lease) => (lease.address, lease.second_address),
            None => (free(&networks[0])?, networks.get(1).map(free).transpose()?),
        };
        let lease = Lease {
            uid: pod.uid.clone(),
            namespace: pod.namespace.clone(),
            name: pod.name.clone(),
            address,
            second_address,
            ports: ports.to_vec(),
            attributes: pod.attributes.clone(),
        };
        self.write(&lease)?;
        self.used.extend(lease.addresses());
        self.last.extend(lease.addresses().map(|address| (address.family(), address)));
        self.by_uid.insert(pod.uid.clone(), Arc::new(lease.clone()));
        Ok(lease)
    }

    /// Replaces the attributes of a pod. They are in force even if its file cannot be written.
    pub fn set_attributes(&mut self, uid: &str, attributes: PodAttributes) -> Result<(), NetworkError> {
        let Some(lease) = self.by_uid.get_mut(uid).map(Arc::make_mut) else { return Ok(()) };
        let old = std::mem::replace(&mut lease.attributes, attributes);
        if (&old.labels, &old.ports) == (&lease.attributes.labels, &lease.attributes.ports) {
            return Ok(());
        }
        self.write(&self.by_uid[uid])
    }

    /// Removes the pod's lease and releases its address.
    pub fn release(&mut self, uid: &str) -> Result<Option<Lease>, NetworkError> {
        let Some(lease) = self.by_uid.get(uid) else { return Ok(None) };
        remove(&self.path(uid)?)?;
        for address in lease.addresses() {
            self.used.remove(&address);
        }
        Ok(self.by_uid.remove(uid).map(Arc::unwrap_or_clone))
    }

    pub fn get(&self, uid: &str) -> Option<&Lease> {
        self.by_uid.get(uid).map(Arc::as_ref)
    }

    pub fn all(&self) -> impl Iterator<Item = &Lease> {
        self.by_uid.values().map(Arc::as_ref)
    }

    /// Returns all leases as they are now, without copying them.
    pub fn snapshot(&self) -> Vec<Arc<Lease>> {
        self.by_uid.values().cloned().collect()
    }

    /// Returns the first free address after the last assigned one. The first address of the network is the
    /// node's own, the last is the broadcast address. Only the lower 32 bits vary, since they name the pod's link.
    fn next_free_address(&self, network: IpNet) -> Option<IpAddr> {
        let family = network.family();
        let first = network.bits() + 1;
        let last = network.broadcast().bits().checked_sub(1)?;
        let last = last.min(network.bits() | u128::from(u32::MAX));
        let start = match self.last.get(&family).map(|address| address.bits()) {
            Some(last_assigned) if (first..last).contains(&last_assigned) => last_assigned + 1,
            _ => first,
        };
        (start..=last).chain(first..start).map(|bits| family.address(bits)).find(|a| !self.used.contains(a))
    }

    fn check_ports(&self, uid: &str, ports: &[HostPort]) -> Result<(), NetworkError> {
        let mut used: HashMap<_, Vec<_>> = HashMap::new();
        for lease in self.by_uid.values().filter(|l| l.uid != uid) {
            for port in &lease.ports {
                used.entry((port.protocol, port.host_port)).or_default().push((port.host_ip, &lease.uid));
            }
        }
        for port in ports {
            let others = used.get(&(port.protocol, port.host_port)).into_iter().flatten();
            let is_any = |ip: Option<std::net::IpAddr>| ip.is_none_or(|ip| ip.is_unspecified());
            let conflicts = |ip| ip == port.host_ip || is_any(ip) || is_any(port.host_ip);
            if let Some((_, by)) = others.into_iter().find(|(ip, _)| conflicts(*ip)) {
                let uid = uid.to_owned();
                let by = (*by).clone();
                return Err(NetworkError::HostPortTaken { uid, port: port.host_port, by });
            }
        }
        Ok(())
    }

    fn write(&self, lease: &Lease) -> Result<(), NetworkError> {
        let path = self.path(&lease.uid)?;
        let bytes =
            serde_json::to_vec(lease).map_err(|source| NetworkError::Lease { path: path.clone(), source })?;
        atomic_file::write(&path, bytes, FileMode::Ordinary, Durability::BestEffort)
            .map_err(|e| file_error(&path, e))
    }

    fn path(&self, uid: &str) -> Result<PathBuf, NetworkError> {
        check_uid(uid).map(|()| self.directory.join(format!("{uid}.json")))
    }
}

/// Checks that a uid can be a file name.
pub fn check_uid(uid: &str) -> Result<(), NetworkError> {
    match !uid.is_empty() && uid.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_') {
        true => Ok(()),
        false => Err(NetworkError::InvalidUid(uid.to_owned())),
    }
}

fn remove(path: &Path) -> Result<(), NetworkError> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(file_error(path, e)),
        _ => Ok(()),
    }
}

fn file_error(path: &Path, source: io::Error) -> NetworkError {
    NetworkError::File { path: path.to_owned(), source }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Protocol;

    fn pod(uid: &str) -> PodRef {
        PodRef {
            uid: uid.into(),
            namespace: "default".into(),
            name: uid.into(),
            attributes: PodAttributes::default(),
        }
    }

    fn net(text: &str) -> Vec<IpNet> {
        text.split(',').map(|cidr| cidr.parse().unwrap()).collect()
    }

    fn port(host_ip: Option<&str>, host_port: u16, protocol: Protocol) -> HostPort {
        HostPort { protocol, host_ip: host_ip.map(|ip| ip.parse().unwrap()), host_port, container_port: 80 }
    }

    #[test]
    fn leases_survive_a_restart_until_they_are_released() {
        let dir = tempfile::tempdir().unwrap();
        let mut leases = Leases::open(dir.path()).unwrap();
        let a = leases.acquire(&pod("a"), &net("10.244.1.0/24"), &[]).unwrap();
        let b = leases.acquire(&pod("b"), &net("10.244.1.0/24"), &[]).unwrap();
        assert_eq!(a.address, IpAddr::from([10, 244, 1, 1]));
        assert_eq!(b.address, IpAddr::from([10, 244, 1, 2]));
        assert_eq!(leases.acquire(&pod("a"), &net("10.244.1.0/24"), &[]).unwrap(), a);

        let mut leases = Leases::open(dir.path()).unwrap();
        assert_eq!(leases.get("a"), Some(&a));
        assert_eq!(leases.release("a").unwrap(), Some(a));
        assert_eq!(leases.release("a").unwrap(), None);
        assert_eq!(Leases::open(dir.path()).unwrap().all().cloned().collect::<Vec<_>>(), [b]);
    }

    #[test]
    fn a_lease_has_an_address_of_each_family() {
        let dir = tempfile::tempdir().unwrap();
        let addresses = |uid: &str, networks: &str| {
            let lease = Leases::open(dir.path()).unwrap().acquire(&pod(uid), &net(networks), &[]).unwrap();
            lease.addresses().map(|address| address.to_string()).collect::<Vec<_>>().join(",")
        };
        assert_eq!(addresses("a", "10.244.1.0/24"), "10.244.1.1");
        for (uid, expected) in [("a", "10.244.1.1"), ("b", "10.244.1.2,fd00::1"), ("c", "10.244.1.3,fd00::2")]
        {
            assert_eq!(addresses(uid, "10.244.1.0/24,fd00::/64"), expected);
        }
    }

    #[test]
    fn leases_of_earlier_releases_get_attributes() {
        let dir = tempfile::tempdir().unwrap();
        drop(Leases::open(dir.path()).unwrap());
        let old = r#"{"uid":"a","namespace":"default","name":"a","address":"10.244.1.7","ports":[]}"#;
        fs::write(dir.path().join("leases/a.json"), old).unwrap();
        let attributes = PodAttributes { labels: [("a".into(), "b".into())].into(), ..Default::default() };
        Leases::open(dir.path()).unwrap().set_attributes("a", attributes.clone()).unwrap();
        let lease = Leases::open(dir.path()).unwrap().get("a").cloned().unwrap();
        assert_eq!((lease.address, lease.attributes), (IpAddr::from([10, 244, 1, 7]), attributes));
    }

    #[test]
    fn released_addresses_are_reused_last() {
        let dir = tempfile::tempdir().unwrap();
        let mut leases = Leases::open(dir.path()).unwrap();
        let network = net("10.244.1.0/29"); // .1 to .6
        let address = |leases: &mut Leases, uid: &str| {
            leases.acquire(&pod(uid), &network, &[]).unwrap().address.bytes()[3]
        };
        assert_eq!(address(&mut leases, "a"), 1);
        leases.release("a").unwrap();
        assert_eq!(
            (2..=6).map(|i| address(&mut leases, &format!("p{i}"))).collect::<Vec<_>>(),
            [2, 3, 4, 5, 6]
        );
        assert_eq!(address(&mut leases, "b"), 1);
        let error = leases.acquire(&pod("c"), &network, &[]).unwrap_err();
        assert!(matches!(error, NetworkError::NoFreeAddress(_)), "{error}");
    }

    #[test]
    fn invalid_lease_files_are_removed_and_invalid_uids_rejected() {
        let dir = tempfile::tempdir().unwrap();
        drop(Leases::open(dir.path()).unwrap());
        fs::write(dir.path().join("leases/x.json"), b"{").unwrap();
        fs::write(dir.path().join("leases/y.new"), b"").unwrap();
        let mut leases = Leases::open(dir.path()).unwrap();
        assert_eq!(leases.all().count(), 0);
        assert_eq!(fs::read_dir(dir.path().join("leases")).unwrap().count(), 0);
        let error = leases.acquire(&pod("../x"), &net("10.244.1.0/24"), &[]).unwrap_err();
        assert!(matches!(error, NetworkError::InvalidUid(_)), "{error}");
    }

    #[test]
    fn two_pods_cannot_have_the_same_host_port() {
        let dir = tempfile::tempdir().unwrap();
        let mut leases = Leases::open(dir.path()).unwrap();
        let network = net("10.244.1.0/24");
        leases.acquire(&pod("a"), &network, &[port(Some("127.0.0.1"), 8080, Protocol::Tcp)]).unwrap();
        leases.acquire(&pod("b"), &network, &[port(Some("10.0.0.1"), 8080, Protocol::Tcp)]).unwrap();
        leases.acquire(&pod("c"), &network, &[port(Some("127.0.0.1"), 8080, Protocol::Udp)]).unwrap();
        let error = leases.acquire(&pod("d"), &network, &[port(None, 8080, Protocol::Tcp)]).unwrap_err();
        assert!(matches!(error, NetworkError::HostPortTaken { port: 8080, .. }), "{error}");
        assert!(leases.get("d").is_none());
    }
}
