use quorate::{Config, Server};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let server = Server::start(Config::new().free_ports()?.temp_dir()?.flag("log-level", "error"))?;
    server.ready().await?;
    let mut client = etcd_client::Client::connect(server.client_urls(), None).await?;
    client.put("key", "value", None).await?;
    Ok(server.shutdown().await?)
}
