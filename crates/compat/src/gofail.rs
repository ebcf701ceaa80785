//! gofail's HTTP API, which sets, lists and clears failpoints at run time. Only builds with failpoints have it.
//!
//! `GOFAIL_HTTP=127.0.0.1:22381` enables it, as in a Go binary built with gofail, so etcd's robustness tests can drive
//! Quorate. The server is blocking HTTP/1.1 on its own threads, because it must respond while the rest of the process
//! is stuck in a failpoint.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use world::fail;

const MAX_BODY_BYTES: u64 = 1 << 20;
const MAX_HEADER_BYTES: u64 = 64 << 10;
/// An idle connection is closed after this time, so that its thread exits.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the API at the address in `GOFAIL_HTTP`, if that is set.
///
/// # Errors
/// Binding the address failed. gofail exits in that case.
pub fn serve_from_env() -> io::Result<()> {
    match std::env::var("GOFAIL_HTTP") {
        Ok(address) if !address.is_empty() => serve(&address).map(drop),
        _ => Ok(()),
    }
}

/// Serves the API at `address` until the process exits, and returns the bound address.
///
/// # Errors
/// Binding the address failed.
pub(crate) fn serve(address: &str) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind(address)?;
    let bound = listener.local_addr()?;
    thread::Builder::new().name("gofail".to_owned()).spawn(move || {
        for connection in listener.incoming().flatten() {
            // If the thread cannot start, only this connection is dropped.
            let _ = thread::Builder::new()
                .name("gofail-conn".to_owned())
                .spawn(move || serve_connection(connection));
        }
    })?;
    Ok(bound)
}

struct Request {
    method: String,
    path: String,
    body: String,
    close: bool,
}

struct Response {
    status: &'static str,
    body: String,
}

impl Response {
    fn ok(body: String) -> Response {
        Response { status: "200 OK", body }
    }

    fn no_content() -> Response {
        Response {
            status: "204 No Content",
            body: String::new(),
        }
    }

    fn error(status: &'static str, text: impl Into<String>) -> Response {
        Response {
            status,
            body: text.into() + "\n",
        }
    }
}

fn serve_connection(mut connection: TcpStream) {
    let Ok(reading) = connection.try_clone() else { return };
    let _ = reading.set_read_timeout(Some(IDLE_TIMEOUT));
    let mut reader = BufReader::new(reading);
    while let Ok(Some(request)) = read_request(&mut reader) {
        let mut sent = false;
        // A callback, so that the response is written before a new `panic` failpoint can fire.
        let mut respond = |response: &Response| {
            sent = write_response(&mut connection, response).is_ok();
        };
        handle(&request, &mut respond);
        if !sent || request.close {
            return;
        }
    }
}

fn read_request(reader: &mut BufReader<TcpStream>) -> io::Result<Option<Request>> {
    let mut head = reader.take(MAX_HEADER_BYTES);
    let mut line = String::new();
    if head.read_line(&mut line)? == 0 {
        return Ok(None);
    }
    let mut words = line.split_ascii_whitespace();
    let (Some(method), Some(path)) = (words.next(), words.next()) else {
        return Ok(None);
    };
    let mut request = Request {
        method: method.to_owned(),
        path: path.to_owned(),
        body: String::new(),
        close: false,
    };
    let mut length = 0u64;
    loop {
        let mut line = String::new();
        if head.read_line(&mut line)? == 0 {
            return Ok(None);
        }
        let line = line.trim_end();
        if line.is_empty() {
            break;
        }
        if let Some((name, value)) = line.split_once(':') {
            let value = value.trim();
            match name.to_ascii_lowercase().as_str() {
                "content-length" => length = value.parse().unwrap_or(0),
                "connection" => request.close = value.eq_ignore_ascii_case("close"),
                "expect" => return Ok(None),
                _ => {}
            }
        }
    }
    let mut body = Vec::new();
    head.into_inner().take(length.min(MAX_BODY_BYTES)).read_to_end(&mut body)?;
    request.body = String::from_utf8_lossy(&body).into_owned();
    Ok(Some(request))
}

fn write_response(connection: &mut TcpStream, response: &Response) -> io::Result<()> {
    let Response { status, body } = response;
    let head = match *status {
        "204 No Content" => String::new(),
        _ => format!("Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n", body.len()),
    };
    connection.write_all(format!("HTTP/1.1 {status}\r\n{head}\r\n{body}").as_bytes())
}

/// Handles a request, and calls `respond` exactly once.
fn handle(request: &Request, respond: &mut dyn FnMut(&Response)) {
    let name = request.path.strip_prefix('/').unwrap_or(&request.path);
    match request.method.as_str() {
        "PUT" => arm(name, &request.body, respond),
        "GET" => respond(&show(name)),
        "DELETE" => respond(&match fail::remove(name) {
            Ok(()) => Response::no_content(),
            Err(error) => Response::error("400 Bad Request", format!("failed to delete failpoint {error}")),
        }),
        _ => respond(&Response::error("405 Method Not Allowed", "Method not allowed")),
    }
}

/// `PUT /NAME` with terms, or `PUT /failpoints` with `NAME=terms;NAME=terms`.
fn arm(name: &str, body: &str, respond: &mut dyn FnMut(&Response)) {
    let mut list = vec![(name, body)];
    if name.eq_ignore_ascii_case("failpoints") {
        list.clear();
        for assignment in body.split(';').filter(|assignment| !assignment.is_empty()) {
            match assignment.split_once('=').filter(|(_, terms)| !terms.contains('=')) {
                Some(pair) => list.push(pair),
                None => {
                    let error = fail::Error::BadList(assignment.to_owned());
                    return respond(&Response::error("400 Bad Request", format!("fail to parse failpoint: {error}")));
                }
            }
        }
    }
    if let Err(error) = fail::set_and_then(&list, || respond(&Response::no_content())) {
        respond(&Response::error("400 Bad Request", format!("fail to set failpoint: {error}")));
    }
}

/// `GET /` lists all failpoints, `GET /NAME` returns one's terms, and `GET /NAME/count` how often it fired.
fn show(name: &str) -> Response {
    if name.is_empty() {
        let lines: Vec<String> = fail::list()
            .into_iter()
            .map(|point| format!("{}={}", point.name, point.terms.unwrap_or_default()))
            .collect();
        return Response::ok(lines.join("\n") + "\n");
    }
    let (name, count) = match name.strip_suffix("/count") {
        Some(name) => (name, true),
        None => (name, false),
    };
    match fail::status(name) {
        Ok(point) if count => Response::ok(point.fired.to_string()),
        Ok(point) => Response::ok(point.terms.unwrap_or_default() + "\n"),
        Err(error) => {
            let status = if count && error != fail::Error::NoSuchPoint {
                "500 Internal Server Error"
            } else {
                "404 Not Found"
            };
            Response::error(status, format!("failed to GET: {error}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut connection = TcpStream::connect(address).unwrap();
        write!(
            connection,
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    #[test]
    fn responds_as_gofail() {
        let address = serve("127.0.0.1:0").unwrap();
        let point = "beforeSendWatchResponse";
        let path = format!("/{point}");
        let request = |method: &str, path: &str, body: &str| request(address, method, path, body);
        assert!(request("GET", "/", "").1.contains("\nwalBeforeSync=\n"));
        assert_eq!(
            request("GET", &path, ""),
            (404, "failed to GET: failpoint: failpoint is disabled\n".to_owned())
        );
        assert_eq!(request("PUT", &path, "sleep(1)").0, 204);
        assert_eq!(request("GET", &path, ""), (200, "sleep(1)\n".to_owned()));
        assert_eq!(request("GET", &format!("{path}/count"), ""), (200, "0".to_owned()));
        assert!(request("GET", "/", "").1.contains(&format!("{point}=sleep(1)\n")));
        assert_eq!(request("DELETE", &path, "").0, 204);
        assert_eq!(
            request("DELETE", &path, ""),
            (400, "failed to delete failpoint failpoint: failpoint is disabled\n".to_owned())
        );
        assert_eq!(
            request("PUT", "/nosuch", "off"),
            (400, "fail to set failpoint: failpoint: failpoint does not exist\n".to_owned())
        );
        assert_eq!(request("PUT", "/failpoints", &format!("{point}=off;bad")).0, 400);
        assert_eq!(request("PUT", "/failpoints", &format!("{point}=off")).0, 204);
        assert_eq!(request("GET", "/nosuch/count", "").0, 404);
        assert_eq!(request("POST", "/", "").0, 405);
    }
}
