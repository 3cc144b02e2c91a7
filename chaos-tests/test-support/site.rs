//! Puts a node of a local cluster behind a masquerading router, and disturbs that router. Needs root, `ip`, `tc` and `nft`.
//!
//! ```text
//! node: eth0 ------- lan :router: wan ------- the node's port of the switch ------- servers, other nodes
//! 192.168.1.10   192.168.1.1    198.51.100.x                                        10.200.0.x
//! ```
//!
//! The node has the same private address at every site. The router forwards only UDP port 8472 of its external address, and
//! drops all other unsolicited packets. No namespace gets a default route. `trireme local down` removes the router.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Address of the node at each site.
pub const PRIVATE_ADDRESS: &str = "192.168.1.10";
/// Network of all public addresses (RFC 5737). Routers leave its first 32 addresses to other hosts.
pub const PUBLIC_NETWORK: &str = "198.51.100.0/24";
const PRIVATE_NETWORK: &str = "192.168.1.0/24";
const GATEWAY: &str = "192.168.1.1";
/// Enables forwarding, also of packets that arrive on another link than their route says.
const SETTINGS: &str =
    "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 0 >conf/all/rp_filter; echo 0 >conf/default/rp_filter";
/// Number of public addresses of a router.
const ADDRESSES: u32 = 32;
/// Longest frame on a link.
const FRAME_MAX: usize = 1 << 16;

/// Counts the changes of all routers. A TCP connection has the number of the last change before it as its mark.
static GENERATION: AtomicU32 = AtomicU32::new(1);

/// Handling of packets whose connection has no conntrack entry at the router.
#[derive(Clone, Copy, Debug)]
pub enum Unknown {
    Drop,
    Reset,
}

/// Router in front of a node.
pub struct Router {
    /// Beginning of the names of the cluster's network namespaces.
    prefix: String,
    node: String,
    number: u32,
}

impl Router {
    /// Returns the router of `node-1` to `node-7`, which may not exist yet. `switch` is the path of the switch's namespace.
    pub fn of(switch: &Path, node: &str) -> Router {
        let name = switch.file_name().and_then(|name| name.to_str());
        let prefix = name.and_then(|name| name.strip_suffix("switch")).expect("the namespace of a switch");
        let number = node.strip_prefix("node-").and_then(|number| number.parse().ok());
        let number = number.filter(|number| (1..256 / ADDRESSES).contains(number)).expect("one of 7 nodes");
        Router { prefix: prefix.to_owned(), node: node.to_owned(), number }
    }

    pub fn exists(&self) -> bool {
        Path::new("/run/netns").join(self.namespace()).exists()
    }

    /// Returns the address with the forwarded port. It never changes.
    pub fn external_ip(&self) -> String {
        self.public_address(0)
    }

    /// Returns the options with the addresses of the node's agent.
    pub fn agent_arguments(&self) -> [String; 2] {
        [format!("--node-ip={PRIVATE_ADDRESS}"), format!("--node-external-ip={}", self.external_ip())]
    }

    /// Creates the router, and moves the node behind it. `others` are the hosts that stay on the switch.
    pub fn insert(&self, others: &[String]) -> io::Result<()> {
        let (router, node, external) = (self.namespace(), &self.node, self.external_ip());
        output(Command::new("ip").args(["netns", "add", &router]))?;
        // Faults in the switch find the node's port by its name, so they now affect the uplink.
        self.ip(
            "switch",
            &format!(
                "link set {node} down; link set {node} netns {router} name lan; \
                 link add {node} type veth peer name wan netns {router}; link set {node} master switch up; \
                 route replace {PUBLIC_NETWORK} dev switch"
            ),
        )?;
        self.run(&["sh", "-ec", SETTINGS])?;
        let mac = self.mac();
        self.ip(
            &self.host(),
            &format!(
                "link set lo up; link set lan address {mac} up; link set wan address {mac} up; \
                 address add {GATEWAY}/24 dev lan; address add {external}/24 dev wan; route add 10.200.0.0/24 dev wan"
            ),
        )?;
        self.nft(&firewall(&external))?;
        // A simulated reboot keeps only routes of the kernel. `local up` adds the node's old address again, so the route to
        // the hosts is more specific than the network of that address.
        self.ip(
            node,
            &format!(
                "address flush dev eth0 scope global; address add {PRIVATE_ADDRESS}/24 dev eth0; \
                 route add 10.200.0.0/25 via {GATEWAY} proto kernel; route add {PUBLIC_NETWORK} via {GATEWAY} proto kernel"
            ),
        )?;
        // Connections to the private address time out, as on the Internet. Without a route they would fail at once.
        let routes = format!(
            "route replace {PUBLIC_NETWORK} dev eth0 proto kernel; route replace {PRIVATE_NETWORK} via {external} proto kernel"
        );
        others.iter().try_for_each(|host| self.ip(host, &routes))
    }

    /// Forgets all TCP connections.
    pub fn forget_connections(&self, unknown: Unknown) -> io::Result<()> {
        self.nft(&forgetting(GENERATION.fetch_add(1, Ordering::Relaxed), unknown))
    }

    /// Gives new TCP connections another public address, which it returns. Packets of earlier ones are lost.
    pub fn change_address(&self) -> io::Result<String> {
        let generation = GENERATION.fetch_add(1, Ordering::Relaxed);
        let address = self.public_address(1 + generation % (ADDRESSES - 2));
        self.ip(&self.host(), &format!("address replace {address}/24 dev wan"))?;
        self.nft(&format!(
            "{}\nflush chain ip router tcp_source\nadd rule ip router tcp_source snat to {address}",
            forgetting(generation, Unknown::Drop)
        ))?;
        Ok(address)
    }

    /// Drops the packets that match an expression of nftables. Each call replaces the last one; `None` drops nothing.
    pub fn drop_packets(&self, matching: Option<&str>) -> io::Result<()> {
        let rule = matching.map(|matching| format!("add rule ip router blocked {matching} drop"));
        self.nft(&format!("flush chain ip router blocked\n{}", rule.unwrap_or_default()))
    }

    /// Limits both directions to a rate of `tc`, such as `2mbit`, with a queue of 100 ms. `None` removes the limit.
    pub fn limit_rate(&self, rate: Option<&str>) -> io::Result<()> {
        ["lan", "wan"].into_iter().try_for_each(|link| {
            let line = match rate {
                Some(rate) => format!("tc qdisc add dev {link} root tbf rate {rate} burst 8k latency 100ms"),
                None => format!("tc qdisc delete dev {link} root"),
            };
            self.run(&Vec::from_iter(line.split(' '))).map(drop)
        })
    }

    /// Returns the number of VXLAN packets that were sent to public addresses: by the node, or to this router.
    pub fn public_vxlan_packets(&self) -> io::Result<u64> {
        let shown = self.run(&["nft", "list counter ip router public_vxlan"])?;
        let count = shown.split_whitespace().skip_while(|word| *word != "packets").nth(1);
        count.and_then(|count| count.parse().ok()).ok_or_else(|| io::Error::other(shown))
    }

    /// Delays the packets of both directions while `goes_on` holds. It needs no netem: they take a detour through a tap device.
    pub fn delay(&self, delay: Duration, goes_on: impl Fn() -> bool) -> io::Result<()> {
        let mut tap = self.open_tap()?;
        // With the address of the other links, the router takes the frames that come back for its own.
        self.ip(&self.host(), &format!("link set detour address {} up", self.mac()))?;
        self.nft(
            "table netdev detour { chain ingress { type filter hook ingress devices = { lan, wan } priority 0; \
             ether type ip fwd to detour; }; }",
        )?;
        let mut queue = VecDeque::new();
        let mut result = Ok(());
        while result.is_ok() && goes_on() {
            result = delay_frames(&mut tap, &mut queue, delay);
        }
        // Frames keep being passed on while the detour is removed.
        std::thread::scope(|scope| {
            let removal = scope.spawn(|| self.nft("delete table netdev detour"));
            while result.is_ok() && !(removal.is_finished() && queue.is_empty()) {
                result = delay_frames(&mut tap, &mut queue, delay);
            }
            removal.join().expect("nft runs").and(result)
        })
    }

    fn open_tap(&self) -> io::Result<File> {
        let namespace = File::open(Path::new("/run/netns").join(self.namespace()))?;
        let open = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            let tap = File::options().read(true).write(true).open("/dev/net/tun")?;
            // A `struct ifreq`: the name, then the flags.
            let mut request = [0_u8; size_of::<libc::ifreq>()];
            request[..6].copy_from_slice(b"detour");
            let flags = (libc::IFF_TAP | libc::IFF_NO_PI) as i16;
            request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
            // SAFETY: the request reads and writes one `struct ifreq`.
            match unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } {
                0 => Ok(tap),
                _ => Err(io::Error::last_os_error()),
            }
        };
        std::thread::scope(|scope| scope.spawn(open).join().expect("no panic"))
    }

    fn public_address(&self, index: u32) -> String {
        format!("198.51.100.{}", self.number * ADDRESSES + index)
    }

    fn mac(&self) -> String {
        format!("02:00:00:00:01:{:02x}", self.number)
    }

    fn host(&self) -> String {
        format!("router-{}", self.number)
    }

    fn namespace(&self) -> String {
        format!("{}{}", self.prefix, self.host())
    }

    /// Runs commands of `ip`, separated by semicolons, in the namespace of a host.
    fn ip(&self, host: &str, commands: &str) -> io::Result<()> {
        commands.split(';').try_for_each(|command| {
            let namespace = format!("{}{host}", self.prefix);
            output(Command::new("ip").args(["-netns", &namespace]).args(command.split_whitespace())).map(drop)
        })
    }

    fn nft(&self, script: &str) -> io::Result<()> {
        self.run(&["nft", script]).map(drop)
    }

    fn run(&self, command: &[&str]) -> io::Result<String> {
        output(Command::new("nsenter").arg(format!("--net=/run/netns/{}", self.namespace())).args(command))
    }
}

/// Returns the rules of a new router. They go by addresses, because delayed packets arrive on another link.
fn firewall(external: &str) -> String {
    format!(
        "table ip router {{
            counter public_vxlan {{}}
            chain count {{
                type filter hook prerouting priority raw
                ip daddr {PUBLIC_NETWORK} udp dport 8472 counter name public_vxlan
            }}
            chain forwarded_port {{
                type nat hook prerouting priority dstnat
                ip daddr {external} udp dport 8472 dnat to {PRIVATE_ADDRESS}
            }}
            chain input {{ type filter hook input priority filter; policy drop; }}
            chain blocked {{}}
            chain forgotten {{}}
            chain forward {{
                type filter hook forward priority filter; policy drop
                jump blocked
                meta l4proto tcp jump forgotten
                ct state established,related accept
                ct status dnat accept
                ip saddr {PRIVATE_NETWORK} ct state new accept
            }}
            chain tcp_source {{}}
            chain source {{
                type nat hook postrouting priority srcnat
                oifname wan meta l4proto tcp jump tcp_source
                oifname wan snat to {external}
            }}
        }}"
    )
}

/// Returns the commands after which only new connections pass. An empty table of connections would not do: Linux picks a
/// connection up again with the same port.
fn forgetting(generation: u32, unknown: Unknown) -> String {
    let verdict = match unknown {
        Unknown::Drop => "drop",
        Unknown::Reset => "reject with tcp reset",
    };
    format!(
        "flush chain ip router forgotten
        add rule ip router forgotten tcp flags & (syn | ack) == syn ct mark set {generation}
        add rule ip router forgotten meta l4proto tcp ct mark != {generation} {verdict}"
    )
}

/// Writes the frames that are due, and waits for the next one to arrive or to become due.
fn delay_frames(tap: &mut File, queue: &mut VecDeque<(Instant, Vec<u8>)>, delay: Duration) -> io::Result<()> {
    while let Some((_, frame)) = queue.pop_front_if(|(due, _)| *due <= Instant::now()) {
        tap.write_all(&frame)?;
    }
    let timeout = queue.front().map_or(delay, |(due, _)| due.saturating_duration_since(Instant::now()));
    let timeout = timeout.try_into().map_err(io::Error::other)?;
    if rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(tap, PollFlags::IN)], Some(&timeout)))? > 0 {
        let mut buffer = [0; FRAME_MAX];
        let length = tap.read(&mut buffer)?;
        queue.push_back((Instant::now() + delay, buffer[..length].to_vec()));
    }
    Ok(())
}

fn output(command: &mut Command) -> io::Result<String> {
    let output = command.env("PATH", crate::debian::search_path()).output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(io::Error::other(format!("{command:?}: {}", text(&output.stderr).trim()))),
    }
}
