//! Builds responses and parses queries as Go's `net/http` does.

use std::borrow::Cow;

use hex::FromHex;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};

use super::Body;

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
pub(super) const NO_SNIFF: (HeaderName, HeaderValue) =
    (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));

/// A 200 response with the given content type.
pub fn ok(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A 200 response in plain text. Unlike [`error`], it appends no newline.
pub(super) fn text(text: String) -> Response<Body> {
    ok("text/plain; charset=utf-8", Body::full(text))
}

/// Go's `http.Error`: the text and a newline.
pub fn error(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = Response::new(Body::full(format!("{text}\n")));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, TEXT);
    response.headers_mut().insert(NO_SNIFF.0, NO_SNIFF.1);
    response
}

pub fn not_found() -> Response<Body> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

/// Returns a 405 response unless the method is GET.
pub(super) fn reject_unless_get(request: &Request<()>) -> Option<Response<Body>> {
    if request.method() == Method::GET {
        return None;
    }
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET"));
    Some(response)
}

/// Returns `text` unchanged if an escape is malformed or the result is not UTF-8.
pub(super) fn percent_decode(text: &str) -> Cow<'_, str> {
    if !text.contains('%') {
        return Cow::Borrowed(text);
    }
    let mut out = Vec::with_capacity(text.len());
    let bytes = text.as_bytes();
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] != b'%' {
            out.push(bytes[at]);
            at += 1;
            continue;
        }
        let Some(Ok([byte])) = bytes.get(at + 1..at + 3).map(<[u8; 1]>::from_hex) else {
            return Cow::Borrowed(text);
        };
        out.push(byte);
        at += 3;
    }
    String::from_utf8(out).map_or(Cow::Borrowed(text), Cow::Owned)
}

/// All values of the query parameter `name`. A parameter without `=` has an empty value.
pub(super) fn query(request: &Request<()>, name: &str) -> Vec<String> {
    let mut values = Vec::new();
    for pair in request.uri().query().unwrap_or_default().split('&') {
        // Go drops pairs with a semicolon.
        if pair.is_empty() || pair.contains(';') {
            continue;
        }
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        if percent_decode(&key.replace('+', " ")) == name {
            values.push(percent_decode(&value.replace('+', " ")).into_owned());
        }
    }
    values
}
