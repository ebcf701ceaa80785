//! The console's HTTP server: its connections, and the checks of each request.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;

use crate::history::History;
use crate::routes;
use crate::source::Source;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const STYLE: &str = "text/css; charset=utf-8";

macro_rules! assets {
    ($($path:literal: $kind:expr,)*) => { &[$(($path, $kind, include_str!(concat!("../page/", $path))),)*] };
}

const ASSETS: &[(&str, &str, &str)] = assets! {
    "index.html": "text/html; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "style.css": STYLE,
    "main.js": SCRIPT,
    "api.js": SCRIPT,
    "ui.js": SCRIPT,
    "charts.js": SCRIPT,
    "overview.js": SCRIPT,
    "latency.js": SCRIPT,
    "traffic.js": SCRIPT,
    "space.js": SCRIPT,
    "backup.js": SCRIPT,
    "keys.js": SCRIPT,
    "history.js": SCRIPT,
    "members.js": SCRIPT,
    "events.js": SCRIPT,
    "vendor/uPlot.iife.min.js": SCRIPT,
    "vendor/uPlot.min.css": STYLE,
};

/// Serves the console under `/TOKEN/` until the future is dropped.
pub async fn serve(listener: TcpListener, token: String, source: impl Source) {
    let shared = Rc::new((token, source, RefCell::default()));
    let accept = async {
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                // Out of file descriptors, until a connection times out.
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let shared = shared.clone();
            let service = hyper::service::service_fn(move |request: Request<_>| {
                let shared = shared.clone();
                async move { Ok::<_, Infallible>(respond(&request.map(drop), &shared.0, &shared.1, &shared.2).await) }
            });
            tokio::task::spawn_local(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    .serve_connection(TokioIo::new(socket), service),
            );
        }
    };
    tokio::task::LocalSet::new().run_until(accept).await
}

/// Checks the host, the token and the method, and returns the path after the token.
fn admit<'r>(request: &'r Request<()>, token: &str) -> Result<&'r str, (StatusCode, &'static str)> {
    // Any port, since an SSH tunnel may forward another one.
    let authority = request
        .headers()
        .get(header::HOST)
        .and_then(|host| http::uri::Authority::try_from(host.as_bytes()).ok());
    if !authority.is_some_and(|authority| ["127.0.0.1", "localhost", "[::1]"].contains(&authority.host())) {
        return Err((
            StatusCode::FORBIDDEN,
            "The console responds only at 127.0.0.1 or localhost. From another host, use an SSH tunnel.\n",
        ));
    }
    let (given, path) = request.uri().path().trim_start_matches('/').split_once('/').unwrap_or_default();
    // In constant time.
    if given.len() != token.len() || given.bytes().zip(token.bytes()).fold(0, |differs, (a, b)| differs | (a ^ b)) != 0
    {
        return Err((
            StatusCode::FORBIDDEN,
            "Open the complete URL that etcdctl console printed, with its final slash. It changes at every start.\n",
        ));
    }
    if request.method() != Method::GET {
        return Err((StatusCode::METHOD_NOT_ALLOWED, "The console is read-only.\n"));
    }
    Ok(if path.is_empty() { "index.html" } else { path })
}

async fn respond(
    request: &Request<()>,
    token: &str,
    source: &impl Source,
    history: &RefCell<History>,
) -> Response<Full<Bytes>> {
    const TEXT: &str = "text/plain; charset=utf-8";
    let (status, kind, body): (_, _, Bytes) = match admit(request, token) {
        Err((status, reason)) => (status, TEXT, reason.into()),
        Ok(path) => match ASSETS.iter().find(|(name, ..)| *name == path) {
            Some((_, kind, text)) => (StatusCode::OK, *kind, (*text).into()),
            None => match routes::get(source, history, path, request.uri().query().unwrap_or_default()).await {
                Ok(json) => (StatusCode::OK, "application/json", json.to_string().into()),
                Err((status, reason)) => (status, TEXT, reason.into()),
            },
        },
    };
    let response = Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, kind)
        .header(header::CONTENT_SECURITY_POLICY, POLICY)
        .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header(header::CACHE_CONTROL, "no-store");
    response.body(Full::new(body)).expect("the headers are constants")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_the_token_a_loopback_host_and_get() {
        for (method, host, path, expected) in [
            ("GET", "127.0.0.1:80", "/secret/", 200),
            ("GET", "localhost:9000", "/secret/api/keys?prefix=a", 200),
            ("GET", "127.0.0.1:80", "/", 403),
            ("GET", "127.0.0.1:80", "/secre/main.js", 403),
            ("GET", "127.0.0.1:80", "/secreT/", 403),
            ("GET", "localhost.example.com", "/secret/", 403),
            ("GET", "", "/secret/", 403),
            ("POST", "127.0.0.1:80", "/secret/api/keys", 405),
        ] {
            let request = Request::builder().method(method).uri(path).header("host", host).body(()).unwrap();
            assert_eq!(
                admit(&request, "secret").map_or_else(|(status, _)| status.as_u16(), |_| 200),
                expected,
                "{host}{path}"
            );
        }
    }
}
