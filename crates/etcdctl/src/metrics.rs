//! A member's `/metrics` endpoint, which etcd serves on its client port too.

use dial::Connector as _;
use http_body_util::BodyExt as _;

use crate::settings::Settings;

pub(crate) async fn fetch(settings: &Settings, endpoint: &str) -> Result<String, String> {
    let endpoint = settings.endpoint(endpoint);
    let dialler = settings.dialler("http/1.1", endpoint.is_tls).map_err(|exit| exit.message)?;
    let request = http::Request::get("/metrics").header("host", endpoint.authority());
    let request = request.body(String::new()).map_err(|error| error.to_string())?;
    let pool = dial::Pool::new(0, move || dialler.connect(&endpoint));
    let response = pool.send(request).await.map_err(|error| error.to_string())?;
    let body = response.collect().await.map_err(|error| error.to_string())?.to_bytes();
    Ok(String::from_utf8_lossy(&body).into_owned())
}
