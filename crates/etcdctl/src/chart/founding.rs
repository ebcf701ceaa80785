//! `chart record-founding`: creates the ConfigMap that keeps members without data from founding a second cluster.
//!
//! The members read their `--initial-cluster-state` from that record, so an early one would prevent the first founding
//! too. A ready member proves that the founding is complete, because it has read through a quorum.
//!
//! The step runs beside each member for as long as that does. It never fails, because the member's pod would then not be
//! ready. While the record is mounted, it sends no request.

use std::net::Ipv6Addr;
use std::path::Path;
use std::time::Duration;

use compat::errno;
use dial::{Connector, Endpoint, PlainConnector, TlsConnector, TlsFiles};
use http::{Request, header, request};

use super::print_line;
use crate::exit::Exit;
use crate::{Context, signals};

const KEY: &str = "ETCD_INITIAL_CLUSTER_STATE";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The kubelet can take a minute to mount a new record. Until then, the step writes it again at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
const API_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(crate) async fn record(context: Context) -> Result<(), Exit> {
    let [name, record, account] = ["name", "record", "account"].map(|flag| context.flags.text(flag));
    let ([url], false) = (&context.arguments[..], [name, record, account].contains(&"")) else {
        return Err(Exit::arguments("give --name, --record, --account and the member's URL"));
    };
    let url = url.to_string_lossy();
    // Process 1 of a container ignores the signals that it does not handle.
    tokio::select! {
        () = keep_record(name, Path::new(record), Path::new(account), &url) => {}
        _ = signals::any_of(signals::INTERRUPT_SIGNALS) => {}
    }
    Ok(())
}

async fn keep_record(name: &str, record: &Path, account: &Path, url: &str) {
    let mut reported = String::new();
    loop {
        let probe = send(PlainConnector, url, Request::get("/readyz"), String::new(), MEMBER_TIMEOUT);
        let (state, pause) = if record.join(KEY).exists() {
            (format!("The ConfigMap {name} exists, so no new cluster is founded."), POLL_INTERVAL)
        } else if let Err(reason) = probe.await {
            (format!("Waiting until the member is ready: {reason}."), POLL_INTERVAL)
        } else if let Err(reason) = write_record(name, account).await {
            (format!("Cannot create the ConfigMap {name}: {reason}."), REPEAT_INTERVAL)
        } else {
            (format!("Recorded the founding in the ConfigMap {name}."), REPEAT_INTERVAL)
        };
        if state != reported {
            print_line(&state);
            reported = state;
        }
        tokio::time::sleep(pause).await;
    }
}

/// Uses server-side apply, which can be repeated. Unlike a POST, it also lets a Role allow only this one name.
async fn write_record(name: &str, account: &Path) -> Result<(), String> {
    let read = |file| {
        let path = account.join(file);
        std::fs::read_to_string(&path).map_err(|error| errno::at_path("read", &path, &error))
    };
    let (namespace, token) = (read("namespace")?, read("token")?);
    let files = TlsFiles {
        authorities: account.join("ca.crt").display().to_string(),
        ..TlsFiles::default()
    };
    let tls = files.config().map_err(|error| error.to_string())?;
    let request = Request::patch(format!("/api/v1/namespaces/{namespace}/configmaps/{name}?fieldManager=quorate"))
        .header(header::AUTHORIZATION, format!("Bearer {token}"))
        .header(header::CONTENT_TYPE, "application/apply-patch+yaml");
    // Without the release's labels, by which Argo CD would take it for an object to prune.
    let record = serde_json::json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": name},
        "data": {KEY: "existing"},
    });
    let connector = TlsConnector::with_alpn("http/1.1", tls, None);
    send(connector, &api_server_url()?, request, record.to_string(), API_TIMEOUT).await
}

fn api_server_url() -> Result<String, String> {
    let variable = |name| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    Ok(match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("https://[{host}]:{port}"),
        Err(_) => format!("https://{host}:{port}"),
    })
}

/// Fails unless the server responds with a status of success.
async fn send(
    connector: impl Connector,
    url: &str,
    request: request::Builder,
    body: String,
    timeout: Duration,
) -> Result<(), String> {
    let endpoint = url.parse::<Endpoint>().map_err(|error| format!("{url}: {error}"))?;
    let request = request.header(header::HOST, endpoint.authority()).body(body);
    let request = request.map_err(|error| error.to_string())?;
    let pool = dial::Pool::new(0, move || connector.connect(&endpoint));
    let exchange = async {
        let response = pool.send(request).await.map_err(|error| error.to_string())?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let text = dial::read_body(response.into_body(), MAX_RESPONSE_BYTES).await.unwrap_or_default();
        let text = String::from_utf8_lossy(&text).trim().replace('\n', " ");
        Err(format!("{url} responds with {status}: {text}"))
    };
    let result = tokio::time::timeout(timeout, exchange).await;
    result.unwrap_or_else(|_| Err(format!("{url}: timed out")))
}
