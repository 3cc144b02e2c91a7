//! gRPC health check (`grpc.health.v1.Health/Check`).

use std::net::IpAddr;
use std::time::Duration;

use grpc::{Client, Code};

use super::{Outcome, http::connect};

/// Value of `HealthCheckResponse.status` for a healthy service.
const SERVING: i32 = 1;
/// Longer than any probe: the caller enforces the timeout of the probe.
const NO_TIMEOUT: Duration = Duration::from_secs(1 << 31);

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Succeeds if the server responds with SERVING.
pub async fn check(ip: IpAddr, port: i32, service: &str) -> Outcome {
    let port = u16::try_from(port).map_err(|_| format!("invalid port {port}"))?;
    let client = Client::over(connect(&ip.to_string(), port).await?);
    let request = HealthCheckRequest { service: service.to_owned() };
    let response = client.call("/grpc.health.v1.Health/Check", request, NO_TIMEOUT).await;
    match response {
        Ok(HealthCheckResponse { status: SERVING }) => Ok(()),
        Ok(HealthCheckResponse { status }) => {
            let name = match status {
                2 => "NOT_SERVING",
                3 => "SERVICE_UNKNOWN",
                _ => "UNKNOWN",
            };
            Err(format!("service unhealthy (responded with {name:?})"))
        }
        Err(error) if error.code == Code::Unimplemented => Err(format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}",
            error.message
        )),
        Err(error) => Err(format!("error: health rpc probe failed: {error}")),
    }
}
