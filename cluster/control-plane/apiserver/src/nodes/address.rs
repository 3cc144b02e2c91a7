//! Refuses addresses that users may not reach through this server.

use std::net::IpAddr;

use api::Status;

/// Returns 403 if users may not connect to this address. Must be called with resolved addresses, never with a host
/// name.
pub(super) fn check_allowed(address: IpAddr) -> Result<(), Status> {
    match https::is_remote(address) {
        true => Ok(()),
        false => Err(Status::forbidden("", "", "", format!("address {address} not allowed"))),
    }
}

/// Resolves `host`, a name or an address. Returns 403 if users may not connect to one of its addresses.
pub(super) async fn resolve(host: &str, port: u16) -> Result<IpAddr, Status> {
    let unknown = |why: String| Status::failure(502, "", format!("{host} has no address: {why}"));
    let found = tokio::net::lookup_host((host, port)).await.map_err(|error| unknown(error.to_string()))?;
    let found: Vec<IpAddr> = found.map(|address| address.ip()).collect();
    found.iter().try_for_each(|address| check_allowed(*address))?;
    found.first().copied().ok_or_else(|| unknown("no records".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn resolved_addresses_are_checked() {
        // Only the resolver turns this into 127.0.0.1. Unlike `localhost`, it needs no /etc/hosts.
        assert_eq!(resolve("127.1", 80).await.unwrap_err().code, 403);
        assert_eq!(resolve("::ffff:127.0.0.1", 80).await.unwrap_err().code, 403);
        assert_eq!(resolve("192.0.2.1", 80).await.unwrap().to_string(), "192.0.2.1");
    }
}
