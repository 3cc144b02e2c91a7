//! Applications on the host's loopback address, at the URLs that `trireme status` prints.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;
use test_support::wait;

use crate::cluster::support::local::{Cluster, program, text};

/// Waits until the example answers at the URL of an object. `status` finds the URL with only a kubeconfig, too.
pub fn answers(cluster: &Cluster, kind: &str, name: &str) {
    let url = wait::until(&format!("{kind} {name} answers on the host"), || {
        let output = program()
            .args(["status", "-o", "json", "--kubeconfig"])
            .arg(cluster.kubeconfig())
            .output()
            .unwrap();
        let reports: Value = serde_json::from_slice(&output.stdout).map_err(|_| text(&output))?;
        let mut urls = reports[0]["urls"].as_array().into_iter().flatten();
        let found =
            urls.find(|url| url["kind"] == kind && url["name"] == name).ok_or_else(|| text(&output))?;
        let response = get(found["address"].as_str().unwrap()).map_err(|error| error.to_string())?;
        wait::check(response, |response| response.contains("hello-"))
            .map(|_| found["url"].as_str().unwrap().to_owned())
    });
    wait::until(&url, || wait::check(text(&cluster.trireme(&["status"])), |shown| shown.contains(&url)));
}

fn get(address: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response).map(|_| response)
}
