//! Starts three embedded members, writes through one and reads through another, stops them, and does it again.

use std::error::Error;

use etcd_client::Client;
use quorate::{Config, Server};

#[tokio::main(flavor = "current_thread")]
async fn run(configs: &[Config], value: &str) -> Result<(), Box<dyn Error>> {
    let mut servers = Vec::new();
    for config in configs {
        servers.push(Server::start(config.clone().flag("log-level", "error"))?);
    }
    for server in &servers {
        server.ready().await?;
    }

    let mut writer = Client::connect(servers[0].client_urls(), None).await?;
    let mut reader = Client::connect(servers[2].client_urls(), None).await?;
    writer.put("greeting", value, None).await?;
    let response = reader.get("greeting", None).await?;
    let pair = response.kvs().first().ok_or("the key is missing")?;
    assert_eq!(pair.value_str()?, value);
    println!("read {value:?}, version {}", pair.version());

    drop((writer, reader));
    for server in servers {
        server.shutdown().await?;
    }
    Ok(())
}

/// The threads and the file descriptors of this process.
fn resources() -> std::io::Result<(usize, usize)> {
    Ok((
        std::fs::read_dir("/proc/self/task")?.count(),
        std::fs::read_dir("/proc/self/fd")?.count(),
    ))
}

fn main() -> Result<(), Box<dyn Error>> {
    let configs = Config::cluster(3)?;
    // tokio opens a socket pair for the whole process with its first runtime.
    drop(tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    let before = resources()?;
    for value in ["hello", "hello again"] {
        run(&configs, value)?;
    }
    let after = resources()?;
    println!("(threads, file descriptors): {before:?} before, {after:?} after");
    assert_eq!(before.1, after.1);
    Ok(())
}
