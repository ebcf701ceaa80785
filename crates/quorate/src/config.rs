//! The configuration of an embedded member: the flags of `etcd`, free ports and a temporary directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::Error;

/// The settings of a member. `ETCD_*` environment variables are ignored.
///
/// Clones share the ports and the temporary directory, so a clone restarts the same member. Both are released when the
/// last clone and the last [`Server`](crate::Server) started from one are gone.
#[derive(Clone, Debug, Default)]
pub struct Config {
    flags: Vec<(String, String)>,
    ports: Vec<Arc<Socket>>,
    directory: Option<Arc<TempDir>>,
}

impl Config {
    /// The defaults of `etcd`: ports 2379 and 2380, and data in `default.etcd`.
    pub fn new() -> Config {
        Config::default()
    }

    /// The members `m0`, `m1` and so on of a new cluster, each with free ports and a temporary directory. Start all of
    /// them before you wait for one, because a member is ready only with a quorum.
    ///
    /// # Errors
    /// As [`Config::free_ports`] and [`Config::temp_dir`].
    pub fn cluster(members: usize) -> Result<Vec<Config>, Error> {
        let member = |number| Config::new().flag("name", format!("m{number}")).free_ports()?.temp_dir();
        let configs = (0..members).map(member).collect::<Result<Vec<_>, _>>()?;
        let entry = |config: &Config| Some(format!("{}={}", config.get("name")?, config.get("listen-peer-urls")?));
        let cluster = configs.iter().filter_map(entry).collect::<Vec<_>>().join(",");
        Ok(configs.into_iter().map(|config| config.flag("initial-cluster", &cluster)).collect())
    }

    /// Sets any flag of `etcd`, such as `flag("data-dir", "/var/lib/app")`, in place of an earlier value.
    /// [`Server::start`](crate::Server::start) checks it.
    #[must_use]
    pub fn flag(mut self, name: &str, value: impl ToString) -> Config {
        let name = name.trim_start_matches('-');
        self.flags.retain(|(earlier, _)| earlier != name);
        self.flags.push((name.to_owned(), value.to_string()));
        self
    }

    /// The value of a flag that was set here, such as the `listen-peer-urls` that [`Config::free_ports`] chose.
    pub fn get(&self, name: &str) -> Option<&str> {
        let name = name.trim_start_matches('-');
        self.flags.iter().find(|(set, _)| set == name).map(|(_, value)| value.as_str())
    }

    /// Listens on, and advertises, two free ports of 127.0.0.1.
    ///
    /// # Errors
    /// No port is free.
    pub fn free_ports(mut self) -> Result<Config, Error> {
        for [listen, advertise] in [
            ["listen-client-urls", "advertise-client-urls"],
            ["listen-peer-urls", "initial-advertise-peer-urls"],
        ] {
            // A bound socket keeps the kernel from giving its port away. It does not listen, so the member can.
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())?;
            let url = format!("http://{}", socket.local_addr()?.as_socket().expect("an IPv4 socket"));
            self.ports.push(Arc::new(socket));
            self = self.flag(listen, &url).flag(advertise, &url);
        }
        Ok(self)
    }

    /// Keeps the data in a new temporary directory.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn temp_dir(mut self) -> Result<Config, Error> {
        let directory = TempDir::with_prefix("quorate-")?;
        let data = directory.path().join("data");
        self.directory = Some(Arc::new(directory));
        Ok(self.flag("data-dir", data.display()))
    }

    pub(crate) fn prepare(&self) -> Result<::config::Prepared, Error> {
        if self.get("config-file").is_some() && self.flags.len() > 1 {
            let reason = "config-file overrides all other flags, including free_ports() and temp_dir(): use it alone";
            return Err(Error::Config(reason.to_owned()));
        }
        if self
            .get("advertise-client-urls")
            .is_some_and(|urls| urls.split(',').any(|url| url.ends_with(":0")))
        {
            return Err(Error::Config("clients cannot connect to port 0: use free_ports()".to_owned()));
        }
        let mut flags = self.flags.clone();
        // etcd derives the initial cluster from the advertised peer URLs only for a member with a name.
        let is_described = |(name, _): &(String, String)| {
            ["name", "initial-cluster"].contains(&name.as_str()) || name.starts_with("discovery")
        };
        if let Some(urls) = self.get("initial-advertise-peer-urls").filter(|_| !flags.iter().any(is_described)) {
            let entries: Vec<String> = urls.split(',').map(|url| format!("default={url}")).collect();
            flags.push(("initial-cluster".to_owned(), entries.join(",")));
        }
        let config = ::config::from_flags(&flags).map_err(Error::Config)?;
        ::config::prepare(config).map_err(|error| Error::Config(error.message()))
    }
}
