//! The JSON gateway: serves the `/v3/...` paths as grpc-gateway 2.29 does with etcd's settings.
//!
//! Only this file maps paths to gRPC methods. Message types come from the descriptors, and no message is interpreted.

use std::sync::Arc;
use std::time::Duration;

use api::{Code, Status};
use bytes::Bytes;
use compat::protojson::{self, Escape, Next, ScanError, Values};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http2::Encoded;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Body, Call, Http, Metadata, Peer, large_response, stream, timeout, websocket};

/// HTTP paths and their gRPC methods, sorted by path for binary search. All take the request message as a POST body.
#[rustfmt::skip]
pub(super) const PATHS: &[(&str, &str)] = &[
    ("/v3/auth/authenticate", "/etcdserverpb.Auth/Authenticate"),
    ("/v3/auth/disable", "/etcdserverpb.Auth/AuthDisable"),
    ("/v3/auth/enable", "/etcdserverpb.Auth/AuthEnable"),
    ("/v3/auth/role/add", "/etcdserverpb.Auth/RoleAdd"),
    ("/v3/auth/role/delete", "/etcdserverpb.Auth/RoleDelete"),
    ("/v3/auth/role/get", "/etcdserverpb.Auth/RoleGet"),
    ("/v3/auth/role/grant", "/etcdserverpb.Auth/RoleGrantPermission"),
    ("/v3/auth/role/list", "/etcdserverpb.Auth/RoleList"),
    ("/v3/auth/role/revoke", "/etcdserverpb.Auth/RoleRevokePermission"),
    ("/v3/auth/status", "/etcdserverpb.Auth/AuthStatus"),
    ("/v3/auth/user/add", "/etcdserverpb.Auth/UserAdd"),
    ("/v3/auth/user/changepw", "/etcdserverpb.Auth/UserChangePassword"),
    ("/v3/auth/user/delete", "/etcdserverpb.Auth/UserDelete"),
    ("/v3/auth/user/get", "/etcdserverpb.Auth/UserGet"),
    ("/v3/auth/user/grant", "/etcdserverpb.Auth/UserGrantRole"),
    ("/v3/auth/user/list", "/etcdserverpb.Auth/UserList"),
    ("/v3/auth/user/revoke", "/etcdserverpb.Auth/UserRevokeRole"),
    ("/v3/cluster/member/add", "/etcdserverpb.Cluster/MemberAdd"),
    ("/v3/cluster/member/list", "/etcdserverpb.Cluster/MemberList"),
    ("/v3/cluster/member/promote", "/etcdserverpb.Cluster/MemberPromote"),
    ("/v3/cluster/member/remove", "/etcdserverpb.Cluster/MemberRemove"),
    ("/v3/cluster/member/update", "/etcdserverpb.Cluster/MemberUpdate"),
    ("/v3/election/campaign", "/v3electionpb.Election/Campaign"),
    ("/v3/election/leader", "/v3electionpb.Election/Leader"),
    ("/v3/election/observe", "/v3electionpb.Election/Observe"),
    ("/v3/election/proclaim", "/v3electionpb.Election/Proclaim"),
    ("/v3/election/resign", "/v3electionpb.Election/Resign"),
    ("/v3/kv/compaction", "/etcdserverpb.KV/Compact"),
    ("/v3/kv/deleterange", "/etcdserverpb.KV/DeleteRange"),
    ("/v3/kv/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("/v3/kv/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("/v3/kv/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("/v3/kv/put", "/etcdserverpb.KV/Put"),
    ("/v3/kv/range", "/etcdserverpb.KV/Range"),
    ("/v3/kv/txn", "/etcdserverpb.KV/Txn"),
    ("/v3/lease/grant", "/etcdserverpb.Lease/LeaseGrant"),
    ("/v3/lease/keepalive", "/etcdserverpb.Lease/LeaseKeepAlive"),
    ("/v3/lease/leases", "/etcdserverpb.Lease/LeaseLeases"),
    ("/v3/lease/revoke", "/etcdserverpb.Lease/LeaseRevoke"),
    ("/v3/lease/timetolive", "/etcdserverpb.Lease/LeaseTimeToLive"),
    ("/v3/lock/lock", "/v3lockpb.Lock/Lock"),
    ("/v3/lock/unlock", "/v3lockpb.Lock/Unlock"),
    ("/v3/maintenance/alarm", "/etcdserverpb.Maintenance/Alarm"),
    ("/v3/maintenance/defragment", "/etcdserverpb.Maintenance/Defragment"),
    ("/v3/maintenance/downgrade", "/etcdserverpb.Maintenance/Downgrade"),
    ("/v3/maintenance/hash", "/etcdserverpb.Maintenance/Hash"),
    ("/v3/maintenance/hashkv", "/etcdserverpb.Maintenance/HashKV"),
    ("/v3/maintenance/snapshot", "/etcdserverpb.Maintenance/Snapshot"),
    ("/v3/maintenance/status", "/etcdserverpb.Maintenance/Status"),
    ("/v3/maintenance/transfer-leadership", "/etcdserverpb.Maintenance/MoveLeader"),
    ("/v3/watch", "/etcdserverpb.Watch/Watch"),
];

/// How many times larger than its message a JSON text may be, to allow for base64, field names and quotes.
const MAX_JSON_EXPANSION: usize = 8;

const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // nginx's "Client Closed Request", for which `http` has no constant.
        Code::Canceled => StatusCode::from_u16(499).expect("three digits"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Appends `{"code":3,"message":"..."}`.
pub(super) fn status_json(status: &Status, escape: Escape, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("{{\"code\":{}", status.code as u8).as_bytes());
    if !status.message.is_empty() {
        out.extend_from_slice(b",\"message\":");
        protojson::encode_text(&status.message, escape, out);
    }
    out.push(b'}');
}

fn error_response(status: &Status) -> Response<Body> {
    let mut json = Vec::new();
    status_json(status, Escape::Plain, &mut json);
    let mut response = Response::new(Body::full(json));
    *response.status_mut() = http_status(status.code);
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    if status.code == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(&status.message)
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, message);
    }
    response
}

/// Sets the headers of a response that carries a message, including the gRPC header that grpc-gateway forwards.
pub(super) fn set_success_headers(response: &mut Response<Body>) {
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
        .headers_mut()
        .insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
}

pub(super) async fn handle(http: &Arc<Http>, peer: &Peer, path: &str, request: Request<Body>) -> Response<Body> {
    if websocket::is_upgrade_request(&request) {
        return websocket::accept(http, peer, path, request);
    }
    call(http, peer, path, request).await
}

pub(super) fn find_method(path: &str) -> Option<&'static str> {
    let found = PATHS.binary_search_by_key(&path, |(path, _)| path).ok()?;
    Some(PATHS[found].1)
}

pub(super) fn is_client_streaming(path: &str) -> bool {
    find_method(path)
        .and_then(protojson::method)
        .is_some_and(|types| types.client_streams)
}

pub(super) async fn call(http: &Arc<Http>, peer: &Peer, path: &str, request: Request<Body>) -> Response<Body> {
    let headers = request.headers();
    let Some(method) = find_method(path) else {
        return error_response(&Status::new(Code::NotFound, "Not Found"));
    };
    let is_form = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|t| t == "application/x-www-form-urlencoded");
    let method_override = headers.get("x-http-method-override").filter(|m| is_form && !m.is_empty());
    let post = method_override.map_or(request.method() == Method::POST, |m| m.as_bytes().eq_ignore_ascii_case(b"POST"));
    if !post || request.method() != Method::POST {
        return error_response(&Status::new(Code::Unimplemented, "Method Not Allowed"));
    }
    let types = protojson::method(method).expect("every path's method is described");
    let call = match annotate(method, headers, request.uri(), peer) {
        Ok(call) => call,
        Err(status) => return error_response(&status),
    };
    let limit = http.options.max_message_bytes;
    let cancellation = Cancellation::new(&call, types, peer);
    let body = request.into_body();
    if types.client_streams {
        return stream::run(http, call, types, stream::Input::Many(body), cancellation).await;
    }
    let message = match read_message(body, types.request, limit).await {
        Ok(message) => message,
        Err(status) => return error_response(&status),
    };
    if types.server_streams {
        return stream::run(http, call, types, stream::Input::One(message), cancellation).await;
    }
    let body = match unary(http, call, message, cancellation).await {
        Ok(encoded) => large_response::body(http, types, encoded).await,
        Err(status) => Err(status),
    };
    match body {
        Ok(body) => {
            let mut response = Response::new(body);
            set_success_headers(&mut response);
            response
        }
        Err(status) => error_response(&status),
    }
}

/// Unary methods that can wait indefinitely for other clients.
const BLOCKING_METHODS: &[&str] = &["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"];

/// Cancels a call at its deadline, or when the client closes its write side.
///
/// A client may half-close and still read the response, so that cancels only streams and [`BLOCKING_METHODS`].
pub(super) struct Cancellation {
    deadline: Option<Instant>,
    hung_up: Option<watch::Receiver<bool>>,
}

impl Cancellation {
    fn new(call: &Call, types: protojson::Method, peer: &Peer) -> Cancellation {
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
        let is_long_lived = types.client_streams || types.server_streams || BLOCKING_METHODS.contains(&call.path);
        Cancellation {
            deadline: call.timeout.map(|timeout| Instant::now() + timeout.min(YEAR)),
            hung_up: peer.hung_up.clone().filter(|_| is_long_lived),
        }
    }

    /// Waits until the call must be cancelled, and returns its status.
    pub(crate) async fn wait(&mut self) -> Status {
        let expired = async {
            match self.deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        let hung_up = async {
            let has_hung_up = match &mut self.hung_up {
                Some(hung_up) => hung_up.wait_for(|hung_up| *hung_up).await.is_ok(),
                None => false,
            };
            if !has_hung_up {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            () = expired => Status::new(Code::DeadlineExceeded, "context deadline exceeded"),
            () = hung_up => Status::new(Code::Canceled, "context canceled"),
        }
    }
}

async fn unary(http: &Http, call: Call, message: Bytes, mut cancellation: Cancellation) -> Result<Encoded, Status> {
    tokio::select! {
        result = http.rpc.unary(call, message) => result,
        status = cancellation.wait() => Err(status),
    }
}

pub(super) fn too_large(size: usize, limit: usize) -> Status {
    Status::new(
        Code::ResourceExhausted,
        format!("grpc: received message larger than max ({size} vs. {limit})"),
    )
}

/// The JSON size limit that corresponds to a message size limit.
pub(super) fn max_json_bytes(limit: usize) -> usize {
    limit.saturating_mul(MAX_JSON_EXPANSION)
}

pub(super) fn json_scanner(limit: usize) -> Values {
    Values::new(max_json_bytes(limit))
}

/// Converts one JSON value to a protobuf message of at most `limit` bytes.
pub(super) fn decode_message(
    value: protojson::Value<'_>,
    kind: protojson::MessageType,
    limit: usize,
) -> Result<Bytes, Status> {
    let bytes = protojson::decode(kind, value).map_err(|e| Status::new(Code::InvalidArgument, e.to_string()))?;
    if bytes.len() > limit {
        return Err(too_large(bytes.len(), limit));
    }
    Ok(Bytes::from(bytes))
}

pub(super) fn scan_status(error: &ScanError, limit: usize) -> Status {
    match error {
        ScanError::TooLarge { limit: json } => too_large(*json, limit),
        error => Status::new(Code::InvalidArgument, error.to_string()),
    }
}

/// Decodes the body's first JSON value and discards the rest. A body without a value is the empty message.
async fn read_message(mut body: Body, kind: protojson::MessageType, limit: usize) -> Result<Bytes, Status> {
    let mut values = json_scanner(limit);
    let mut found = None;
    while let Some(chunk) = body.chunk().await {
        let chunk = chunk.map_err(|_| Status::new(Code::InvalidArgument, "unexpected EOF"))?;
        if found.is_some() {
            continue;
        }
        values.push(&chunk);
        if let Next::Value(value) = values.next().map_err(|e| scan_status(&e, limit))? {
            found = Some(decode_message(value, kind, limit)?);
        }
    }
    if let Some(found) = found {
        return Ok(found);
    }
    values.end();
    match values.next().map_err(|e| scan_status(&e, limit))? {
        Next::Value(value) => decode_message(value, kind, limit),
        Next::NeedMore | Next::End => Ok(Bytes::new()),
    }
}

/// grpc-gateway's "permanent" HTTP headers, which become gRPC metadata with the prefix `grpcgateway-`.
const PERMANENT_HEADERS: &[&str] = &[
    "accept",
    "accept-charset",
    "accept-language",
    "accept-ranges",
    "authorization",
    "cache-control",
    "content-type",
    "cookie",
    "date",
    "expect",
    "from",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-schedule-tag-match",
    "if-unmodified-since",
    "max-forwards",
    "origin",
    "pragma",
    "referer",
    "user-agent",
    "via",
    "warning",
];

/// Derives a call's metadata and timeout from the HTTP headers.
fn annotate(path: &'static str, headers: &HeaderMap, uri: &http::Uri, peer: &Peer) -> Result<Call, Status> {
    let timeout = match headers.get("grpc-timeout").map(HeaderValue::as_bytes) {
        None | Some(b"") => None,
        Some(text) => {
            let text = String::from_utf8_lossy(text);
            // As in Go, zero means no timeout. It is filtered out below.
            let timeout = timeout::parse(&text);
            Some(timeout.ok_or_else(|| Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {text}")))?)
        }
    };
    let mut metadata = Metadata::of(peer);
    for (name, value) in headers {
        let name = name.as_str();
        let bytes = value.as_bytes();
        if name == "authorization" {
            metadata.push("authorization", bytes.to_vec());
        }
        let key = match name.strip_prefix("grpc-metadata-") {
            Some(rest) => rest.to_owned(),
            None if PERMANENT_HEADERS.contains(&name) => format!("grpcgateway-{name}"),
            None => continue,
        };
        if !key.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_')) {
            continue;
        }
        if name.ends_with("-bin") {
            let text = String::from_utf8_lossy(bytes);
            let decoded = protojson::base64_decode(text.trim_end_matches('=')).ok_or_else(|| {
                Status::new(
                    Code::InvalidArgument,
                    format!("invalid binary header {}: illegal base64 data", canonical(name)),
                )
            })?;
            metadata.push(key, decoded);
        } else if bytes.iter().all(|b| (0x20..0x7f).contains(b)) {
            metadata.push(key, bytes.to_vec());
        }
    }
    let text = |name: &str| headers.get(name).and_then(|v| v.to_str().ok()).filter(|v| !v.is_empty());
    if let Some(host) = text("x-forwarded-host").or(uri.authority().map(|a| a.as_str())).or(text("host")) {
        metadata.push("x-forwarded-host", host.as_bytes().to_vec());
    }
    let mut forwarded_for: Vec<String> = headers
        .get_all("x-forwarded-for")
        .iter()
        .filter_map(|v| v.to_str().ok().map(str::to_owned))
        .collect();
    forwarded_for.extend(peer.address.map(|a| a.ip().to_string()));
    if !forwarded_for.is_empty() {
        metadata.push("x-forwarded-for", forwarded_for.join(", "));
    }
    Ok(Call {
        path,
        metadata,
        timeout: timeout.filter(|w| !w.is_zero()),
    })
}

/// Go's canonical form of a header name: `grpc-metadata-x` becomes `Grpc-Metadata-X`.
fn canonical(name: &str) -> String {
    let part = |part: &str| {
        let (head, rest) = part.split_at(part.len().min(1));
        format!("{}{rest}", head.to_ascii_uppercase())
    };
    name.split('-').map(part).collect::<Vec<_>>().join("-")
}
