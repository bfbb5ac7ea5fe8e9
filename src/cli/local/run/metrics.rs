//! `--metrics-port`: the metrics of this process, over HTTP.
//!
//! `/metrics` is for Prometheus, `/healthz` for health checks. A dedicated thread serves them, so a slow reader delays
//! nothing. It ends with the process.

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use clap::Args;
use highwater_core::error::{Error, Result};
use highwater_core::tasks::local_runtime;
use highwater_runtime::Running;
use highwater_runtime::metrics::Metrics;
use highwater_runtime::process::control::RunControl;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;

/// Address of the metrics endpoint.
#[derive(Debug, Clone, Args)]
pub struct MetricsArguments {
    /// Serve Prometheus metrics at /metrics and a health check at /healthz on this port; 0 picks a free port. With several local processes, process
    /// I (counted from 0) uses port N + I
    #[arg(long, value_name = "N")]
    metrics_port: Option<u16>,
    /// Address on which metrics are served; anyone who can connect can read them
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1", requires = "metrics_port")]
    metrics_address: IpAddr,
}

/// A bound port that is not served yet.
pub struct MetricsListener(TcpListener);

impl MetricsArguments {
    /// Binds the port for process `number` on this machine, if metrics are requested.
    ///
    /// # Errors
    /// `Unavailable` if the port is in use.
    pub fn open(&self, number: usize) -> Result<Option<MetricsListener>> {
        let Some(first) = self.metrics_port else { return Ok(None) };
        let port = match first {
            0 => Some(0),
            first => u16::try_from(number).ok().and_then(|number| first.checked_add(number)),
        };
        let port = port.ok_or_else(|| {
            Error::invalid(format!("process {number} has no port: {first} + {number} is above 65535"))
                .help("choose a smaller --metrics-port")
        })?;
        let address = SocketAddr::new(self.metrics_address, port);
        let taken = |error: std::io::Error| {
            Error::unavailable(format!("metrics cannot be served at {address}: {error}"))
                .help("choose another --metrics-port, or 0 for any that is free")
                .caused_by(error)
        };
        Ok(Some(MetricsListener(TcpListener::bind(address).map_err(taken)?)))
    }
}

impl MetricsListener {
    /// Serves the metrics of `running` until the process ends.
    pub fn serve(self, running: &Running) -> Result<()> {
        let failed = |error: std::io::Error| Error::unavailable(format!("metrics cannot be served: {error}"));
        let address = self.0.local_addr().map_err(failed)?;
        self.0.set_nonblocking(true).map_err(failed)?;
        let runtime = local_runtime()?;
        let router = routes(running);
        let serve = move || {
            runtime.block_on(async {
                let served = async { axum::serve(tokio::net::TcpListener::from_std(self.0)?, router).await };
                if let Err(error) = served.await {
                    tracing::warn!("metrics are not served any more: {error}");
                }
            });
        };
        std::thread::Builder::new().name("metrics".into()).spawn(serve).map_err(failed)?;
        tracing::info!("metrics at http://{address}/metrics");
        Ok(())
    }
}

/// The routes for metrics and health checks of `running`.
pub fn routes(running: &Running) -> Router {
    let (metrics, run_control) = (running.metrics(), running.control());
    Router::new()
        .route("/metrics", get(move || std::future::ready(exposition(&metrics))))
        .route("/healthz", get(move || std::future::ready(health(&run_control))))
}

fn exposition(metrics: &Arc<Metrics>) -> Response {
    match metrics.exposition() {
        Ok(text) => {
            ([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

fn health(run_control: &RunControl) -> Response {
    match run_control.error() {
        // Any account can ask, and an error may quote a row.
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "failed\n").into_response(),
        // A server holds queries back until this check passes.
        None if run_control.handover().is_following() => {
            (StatusCode::SERVICE_UNAVAILABLE, "following\n").into_response()
        }
        None if run_control.stopping() => "stopping\n".into_response(),
        None => "running\n".into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_process_has_a_port_of_its_own() {
        let at = |port| MetricsArguments { metrics_port: port, metrics_address: IpAddr::from([127, 0, 0, 1]) };
        assert!(at(None).open(0).unwrap().is_none(), "nothing is served unasked");
        let error = at(Some(65_535)).open(1).err().expect("there is no port 65536");
        assert_eq!(error.to_string(), "process 1 has no port: 65535 + 1 is above 65535");
        // another process may have taken one of the ports
        let listeners = (20_000..60_000).step_by(2).find_map(|port| {
            let listeners = [0, 1].map(|process| at(Some(port)).open(process).ok().flatten());
            let [Some(first), Some(second)] = listeners else { return None };
            Some((port, [first, second].map(|listener| listener.0.local_addr().unwrap().port())))
        });
        let (port, taken) = listeners.expect("two ports are free");
        assert_eq!(taken, [port, port + 1]);
    }
}
