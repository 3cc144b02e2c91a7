//! The option `--load-balancer-addresses`.

use anyhow::{Result, anyhow, bail};
use controllers::AddressRange;
use ipnet::Ipv4Net;

/// Parses the ranges, which must be outside the pod network.
pub(super) fn parse(texts: &[String], cluster_cidr: Ipv4Net) -> Result<Vec<AddressRange>> {
    let parsed =
        texts.iter().map(|text| text.parse().map_err(|why| anyhow!("--load-balancer-addresses: {why}")));
    let ranges = parsed.collect::<Result<Vec<_>>>()?;
    check_outside(&ranges, cluster_cidr, "--cluster-cidr")?;
    Ok(ranges)
}

/// Returns an error if a range overlaps `network`, the value of the option `option`.
pub(super) fn check_outside(ranges: &[AddressRange], network: Ipv4Net, option: &str) -> Result<()> {
    if let Some(range) = ranges.iter().find(|range| range.overlaps(network)) {
        bail!(
            "--load-balancer-addresses: {range} overlaps {option} {network}. Use addresses of the nodes' network"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_option_and_the_reason() {
        let parse = |text: &str| parse(&[text.to_owned()], "10.244.0.0/16".parse().unwrap());
        assert_eq!(parse("192.0.2.16/28").unwrap().len(), 1);
        for (text, reason) in
            [("192.0.2", "expected IPv4 addresses"), ("10.0.0.0/8", "overlaps --cluster-cidr")]
        {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with("--load-balancer-addresses") && error.contains(reason), "{error}");
        }
    }
}
