//! Uses each documented item of `quorate` with its exact type, so that a change which would break a caller does not
//! compile.

use std::fmt::Debug;

use quorate::{Config, Error, Server};

const _: fn() -> Config = Config::new;
const _: fn(usize) -> Result<Vec<Config>, Error> = Config::cluster;
const _: for<'a> fn(&'a Config, &str) -> Option<&'a str> = Config::get;
const _: fn(Config) -> Result<Config, Error> = Config::free_ports;
const _: fn(Config) -> Result<Config, Error> = Config::temp_dir;

fn _flag(config: Config, name: &str, value: impl ToString) -> Config {
    Config::flag(config, name, value)
}

const _: fn(Config) -> Result<Server, Error> = Server::start;
const _: fn(&Server) -> &[String] = Server::client_urls;

fn _ready(server: &Server) -> impl Future<Output = Result<(), Error>> + Send {
    Server::ready(server)
}

fn _stopped(server: &Server) -> impl Future<Output = ()> + Send {
    Server::stopped(server)
}

fn _shutdown(server: Server) -> impl Future<Output = Result<(), Error>> + Send + 'static {
    Server::shutdown(server)
}

const _: fn(String) -> Error = Error::Config;
const _: fn(String) -> Error = Error::Startup;
const _: Error = Error::Stopped;
const _: fn(Vec<String>) -> Error = Error::ThreadsRunning;
const _: fn(std::io::Error) -> Error = Error::Io;

fn _config_traits(config: Config) -> impl Clone + Debug + Default + Send + Sync + Unpin {
    config
}

fn _server_traits(server: Server) -> impl Debug + Send + Sync + Unpin {
    server
}

fn _error_traits(error: Error) -> impl std::error::Error + From<std::io::Error> + Send + Sync + Unpin {
    error
}
