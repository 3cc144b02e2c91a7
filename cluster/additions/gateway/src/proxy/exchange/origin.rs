//! The client behind trusted proxies: the PROXY protocol, and forwarded headers.

use crate::proxy::record::Client;
use crate::{config::Settings, hosts::Flavor};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use ppp::{v1, v2};
use std::{
    io,
    net::{IpAddr, SocketAddr},
};
use tokio::{io::AsyncReadExt, net::TcpStream};

pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
pub const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
pub const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
pub const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
/// Headers that ingress-nginx sets in addition.
const SCHEMES: [HeaderName; 2] =
    [HeaderName::from_static("x-scheme"), HeaderName::from_static("x-forwarded-scheme")];
const ORIGINAL_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-original-forwarded-for");
const ORIGINAL_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-original-forwarded-host");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// CGI servers would pass it to programs as `HTTP_PROXY`.
const PROXY: HeaderName = HeaderName::from_static("proxy");

/// The shortest header of the PROXY protocol, and the longest of its version 1.
const SHORTEST_HEADER: usize = 15;
const LONGEST_LINE: usize = 107;

/// The client of a request, and the scheme and port that it has used.
#[derive(Clone, Copy)]
pub struct Origin {
    pub address: IpAddr,
    pub is_https: bool,
    pub port: u16,
    /// True if the request's forwarded headers come from a trusted proxy.
    is_forwarded: bool,
}

impl Origin {
    pub fn new(client: &Client, settings: &Settings, headers: &HeaderMap) -> Self {
        let (address, port) = client.proxied.unwrap_or((client.peer, client.port));
        // A load balancer that has ended TLS reports the port of HTTPS.
        let is_https = client.tls.is_some() || client.proxied.is_some_and(|(_, port)| port == 443);
        let mut origin = Self { address, is_https, port, is_forwarded: false };
        if !settings.trusts(client.peer) {
            return origin;
        }
        let values = settings.client_header.iter().flat_map(|name| headers.get_all(&**name).iter().rev());
        // Each proxy appends its peer. Anything before the first untrusted one may be forged.
        for hop in values.flat_map(|value| value.as_bytes().rsplit(|byte| *byte == b',')) {
            let hop = str::from_utf8(hop).unwrap_or_default().trim();
            let parsed = hop.parse().or_else(|_| hop.parse().map(|socket: SocketAddr| socket.ip()));
            let Some(address) = parsed.ok().filter(|_| settings.trusts(origin.address)) else { break };
            origin.address = address.to_canonical();
        }
        if settings.keeps_forwarded_headers {
            let first = |name| Some(headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
            let scheme = first(FORWARDED_PROTO).map(str::to_ascii_lowercase);
            origin.is_https = scheme.map_or(is_https, |scheme| scheme == "https" || scheme == "wss");
            origin.port = first(FORWARDED_PORT).and_then(|port| port.parse().ok()).unwrap_or(port);
            origin.is_forwarded = true;
        }
        origin
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }

    /// Replaces the headers that describe the client: it cannot be trusted with them.
    pub fn describe(
        &self,
        headers: &mut HeaderMap,
        authority: &HeaderValue,
        client: &Client,
        class: (Flavor, &Settings),
    ) {
        let text =
            |text: String| HeaderValue::try_from(text).expect("addresses and digits are valid in headers");
        let address = if self.address == client.peer {
            client.headers.0.clone()
        } else {
            text(self.address.to_string())
        };
        let port = if self.port == client.port { client.headers.1.clone() } else { self.port.into() };
        let (scheme, (flavor, settings)) = (HeaderValue::from_static(self.scheme()), class);
        let mut forwarded_for = address.clone();
        headers.remove(header::FORWARDED);
        if flavor == Flavor::Ingress {
            let hops: Vec<_> = headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes).collect();
            let earlier =
                HeaderValue::from_bytes(&hops.join(&b", "[..])).ok().filter(|hops| !hops.is_empty());
            headers.remove(ORIGINAL_FORWARDED_FOR);
            if let Some(earlier) = earlier {
                if self.is_forwarded && settings.extends_forwarded_for {
                    let last = client.proxied.map_or(client.peer, |(address, _)| address).to_string();
                    let all = [earlier.as_bytes(), b", ", last.as_bytes()].concat();
                    forwarded_for = HeaderValue::from_bytes(&all).unwrap_or(forwarded_for);
                }
                headers.insert(ORIGINAL_FORWARDED_FOR, earlier);
            }
            headers.remove(PROXY);
            SCHEMES.into_iter().for_each(|name| drop(headers.insert(name, scheme.clone())));
            match headers.get(FORWARDED_HOST).cloned() {
                Some(earlier) => headers.insert(ORIGINAL_FORWARDED_HOST, earlier),
                None => headers.remove(ORIGINAL_FORWARDED_HOST),
            };
            if headers.get(REQUEST_ID).is_none_or(HeaderValue::is_empty) {
                headers.insert(REQUEST_ID, new_request_id());
            }
        }
        if !self.is_forwarded || !headers.contains_key(FORWARDED_HOST) {
            headers.insert(FORWARDED_HOST, authority.clone());
        }
        headers.insert(FORWARDED_FOR, forwarded_for);
        headers.insert(REAL_IP, address);
        headers.insert(FORWARDED_PORT, port);
        headers.insert(FORWARDED_PROTO, scheme);
    }
}

fn new_request_id() -> HeaderValue {
    let mut digits = [0; 32];
    hex::encode_to_slice(rand::random::<[u8; 16]>(), &mut digits).expect("two digits for each byte");
    HeaderValue::from_bytes(&digits).expect("digits are valid in headers")
}

/// Reads a header of the PROXY protocol, and nothing behind it. Returns the client and the port that it has connected to;
/// `None` for the load balancer's own connections.
pub async fn read_proxy_header(stream: &mut TcpStream) -> io::Result<Option<(IpAddr, u16)>> {
    let mut bytes = vec![0; SHORTEST_HEADER];
    stream.read_exact(&mut bytes).await?;
    let found = if bytes.starts_with(v2::PROTOCOL_PREFIX) {
        bytes.push(stream.read_u8().await?);
        let start = bytes.len();
        bytes.resize(start + usize::from(u16::from_be_bytes([bytes[start - 2], bytes[start - 1]])), 0);
        stream.read_exact(&mut bytes[start..]).await?;
        let header = v2::Header::try_from(&bytes[..]).map_err(io::Error::other)?;
        match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(ends)) => {
                Some((ends.source_address.into(), ends.destination_port))
            }
            (v2::Command::Proxy, v2::Addresses::IPv6(ends)) => {
                Some((ends.source_address.into(), ends.destination_port))
            }
            _ => None,
        }
    } else if bytes.starts_with(b"PROXY ") {
        while !bytes.ends_with(b"\n") && bytes.len() < LONGEST_LINE {
            bytes.push(stream.read_u8().await?);
        }
        match v1::Header::try_from(&bytes[..]).map_err(io::Error::other)?.addresses {
            v1::Addresses::Tcp4(ends) => Some((ends.source_address.into(), ends.destination_port)),
            v1::Addresses::Tcp6(ends) => Some((ends.source_address.into(), ends.destination_port)),
            v1::Addresses::Unknown => None,
        }
    } else {
        return Err(io::Error::other("the connection does not begin with the PROXY protocol"));
    };
    Ok(found.map(|(address, port): (IpAddr, u16)| (address.to_canonical(), port)))
}
