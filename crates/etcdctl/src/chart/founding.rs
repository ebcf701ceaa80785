//! `chart record-founding`: creates the ConfigMap that keeps members without data from founding a second cluster.
//!
//! The members read their `--initial-cluster-state` from that record, so an early one would prevent the first founding
//! too. A ready member proves that the founding is complete, because it has read through a quorum.
//!
//! The step keeps running, because a user deletes the record to begin again, and the next founding needs one too. While
//! the record is mounted, the step sends no request.

use std::net::Ipv6Addr;
use std::path::Path;
use std::time::Duration;

use compat::errno;
use dial::{Connector, Endpoint, PlainConnector, TlsConnector, TlsFiles};
use futures_util::future::join_all;
use http::{Request, header, request};

use super::print_line;
use crate::Context;
use crate::exit::{ERROR, Exit};

const KEY: &str = "initial-cluster-state";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The kubelet can take a minute to mount a new record. Until then, the step writes it again at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
const API_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 << 10;

pub(crate) async fn record(context: Context) -> Result<(), Exit> {
    let [name, record, account] = ["name", "record", "account"].map(|flag| context.flags.text(flag));
    let urls: Vec<String> = context.arguments.iter().map(|url| url.to_string_lossy().into_owned()).collect();
    if [name, record, account].contains(&"") || urls.is_empty() {
        return Err(Exit::arguments("give --name, --record, --account and the members' URLs"));
    }
    let mut reported = String::new();
    loop {
        let (state, pause) = if Path::new(record).join(KEY).exists() {
            (format!("The ConfigMap {name} exists, so no new cluster is founded."), POLL_INTERVAL)
        } else if let Err(reasons) = find_ready_member(&urls).await {
            (format!("Waiting for a ready member: {reasons}."), POLL_INTERVAL)
        } else {
            // Kubernetes restarts a step that fails, and shows the failure in the pod's status.
            let failure = |reason| Exit::new(ERROR, format!("cannot create the ConfigMap {name}: {reason}"));
            write_record(name, Path::new(account)).await.map_err(failure)?;
            (format!("Recorded the founding in the ConfigMap {name}."), REPEAT_INTERVAL)
        };
        if state != reported {
            print_line(&state);
            reported = state;
        }
        tokio::time::sleep(pause).await;
    }
}

/// The error has the reason of each member.
async fn find_ready_member(urls: &[String]) -> Result<(), String> {
    let probe =
        async |url: &String| send(PlainConnector, url, Request::get("/readyz"), String::new(), MEMBER_TIMEOUT).await;
    let results = join_all(urls.iter().map(probe)).await;
    if results.iter().any(Result::is_ok) {
        return Ok(());
    }
    Err(results.into_iter().filter_map(Result::err).collect::<Vec<_>>().join("; "))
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
    let tls = files.config_with(crate::crypto::provider()).map_err(|error| error.to_string())?;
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
