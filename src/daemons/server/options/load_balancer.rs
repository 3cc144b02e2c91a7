//! The option `--load-balancer-addresses`.

use anyhow::{Result, anyhow, bail};
use controllers::AddressRange;
use ipnet::IpNet;

/// Parses the ranges, which must be outside the pod network.
pub(crate) fn parse(texts: &[String], cluster_cidrs: &[IpNet]) -> Result<Vec<AddressRange>> {
    let parsed =
        texts.iter().map(|text| text.parse().map_err(|why| anyhow!("--load-balancer-addresses: {why}")));
    let ranges = parsed.collect::<Result<Vec<_>>>()?;
    check_outside(&ranges, cluster_cidrs, "--cluster-cidr")?;
    Ok(ranges)
}

/// Returns an error if a range overlaps one of `networks`, the values of the option `option`.
pub(crate) fn check_outside(ranges: &[AddressRange], networks: &[IpNet], option: &str) -> Result<()> {
    let mut pairs = ranges.iter().flat_map(|range| networks.iter().map(move |network| (range, *network)));
    if let Some((range, network)) = pairs.find(|(range, network)| range.overlaps(*network)) {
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
        let parse = |text: &str| parse(&[text.to_owned()], &["10.244.0.0/16".parse().unwrap()]);
        assert_eq!(parse("192.0.2.16/28").unwrap().len(), 1);
        for (text, reason) in [("192.0.2", "expected addresses"), ("10.0.0.0/8", "overlaps --cluster-cidr")] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with("--load-balancer-addresses") && error.contains(reason), "{error}");
        }
    }
}
