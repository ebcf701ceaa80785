//! A gRPC proxy in front of all hosts. It runs for one window, and has no fault of its own.

use std::time::Duration;

use anyhow::{anyhow, ensure};
use client::Client;
use sim::checkers::Operation;
use testkit::member::{Member, MemberSpec};

use super::load::PROXIED;
use crate::hosts::endpoints::Endpoints;
use crate::hosts::pki::{APPLICATION, PASSWORD, PROXY, Port, ca_file, key_pair_file};
use crate::hosts::site::Site;

/// The test has its own network namespace.
const ADDRESS: &str = "127.0.0.1:23790";

pub(crate) struct Proxy {
    process: Member,
    client: Client,
}

impl Proxy {
    pub(crate) fn start(site: &Site) -> anyhow::Result<Proxy> {
        let (pki, urls) = (
            site.dir.join("pki"),
            site.all_hosts().into_iter().map(|host| site.profile().client_url(host)),
        );
        let key_pair = key_pair_file(&pki, Port::Client, PROXY);
        let spec = MemberSpec {
            binary: Some(site.trial.paths.bin.join("etcd")),
            arguments: Some(vec![
                "grpc-proxy".to_owned(),
                "start".to_owned(),
                format!("--listen-addr={ADDRESS}"),
                format!("--endpoints={}", urls.collect::<Vec<_>>().join(",")),
                format!("--cacert={}", ca_file(&pki, Port::Client).display()),
                format!("--cert={}", key_pair.display()),
                format!("--key={}", key_pair.display()),
            ]),
            log: site.dir.join("proxy.log"),
            ..MemberSpec::on_ports(&site.dir, 0, 0)
        };
        let process = spec.spawn();
        let client = Client::new(client::Options {
            endpoints: vec![ADDRESS.parse()?],
            request_timeout: Some(Duration::from_secs(10)),
            ..client::Options::default()
        });
        site.retry("a login through the proxy", || {
            site.block_on(client.login(APPLICATION, PASSWORD))
                .map_err(|status| anyhow!("{}", status.message))
        })?;
        Ok(Proxy { process, client })
    }

    pub(crate) fn endpoints(&self, site: &Site) -> Endpoints {
        Endpoints {
            proxy: Some(self.client.clone()),
            ..site.application_endpoints()
        }
    }

    /// The checks of the history would also pass without a call through the proxy.
    pub(crate) fn check(&mut self, operations: &[Operation]) -> anyhow::Result<()> {
        let count = operations
            .iter()
            .filter(|it| PROXIED.contains(&it.client) && it.done.is_some())
            .count();
        ensure!(
            count > 0 && self.process.is_running(),
            "the proxy does not work:\n{}",
            self.process.log_text()
        );
        println!("{count} calls through the proxy have succeeded");
        Ok(())
    }
}
