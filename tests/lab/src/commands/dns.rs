//! `faults dns`: serves the SRV records of one domain, for tests of DNS discovery.

use anyhow::bail;
use testkit::dns;

pub(crate) const HELP: &str = "\
  faults dns ADDRESS DOMAIN HOST...
                      serve SRV records for peers (port 2380) and clients (port 2379) until killed
";

pub(crate) fn run(mut arguments: impl Iterator<Item = String>) -> anyhow::Result<std::convert::Infallible> {
    let (Some(address), Some(domain)) = (arguments.next(), arguments.next()) else {
        bail!("usage:\n{HELP}");
    };
    let hosts: Vec<String> = arguments.collect();
    let services = [("server-ssl", 2380), ("client-ssl", 2379)].map(|(service, port)| {
        let records: Vec<dns::Srv> = hosts.iter().map(|host| (0, 0, port, host.clone())).collect();
        (format!("_etcd-{service}._tcp.{domain}"), records)
    });
    dns::serve(&address, move |name, _| {
        match services.iter().find(|(service, _)| service == name) {
            Some((_, records)) => (dns::NOERROR, records.clone()),
            None => (dns::NXDOMAIN, Vec::new()),
        }
    });
    loop {
        std::thread::park();
    }
}
