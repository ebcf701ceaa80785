//! Finds the members from any endpoint, and keeps a connection to each. No request waits for a member that is down.

use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use api::pb::etcdserverpb::{MemberListRequest, StatusRequest};
use api::pb::quorate::{MemberInfo, ReportRequest, ReportResponse};
use api::{ClusterId, Code, Error, MemberId, STARTING_MARK, Status};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use client::Client;
use dial::Connector as _;
use doctor::{FailureKind, RequestError};
use futures_util::future::{Either, join_all, select, select_ok};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::{BodyExt as _, Limited};

use crate::Context;
use crate::dialler::Dialler;
use crate::exit::Exit;
use crate::settings::{Login, Settings};

/// The request timeout unless `--command-timeout` is set. With two timeouts and the examination, a verdict takes at
/// most 5 s.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// How long other endpoints may take after the first member list, to outvote an endpoint of another cluster.
const GRACE: Duration = Duration::from_millis(150);
const MAX_BODY_BYTES: usize = 32 << 20;
/// How long a gRPC call runs before HTTP is tried too.
const HTTP_DELAY: Duration = Duration::from_millis(500);

pub(crate) struct Members {
    settings: Settings,
    timeout: Duration,
    is_patient: bool,
    connections: RefCell<HashMap<String, Rc<Connection>>>,
    /// The client that has logged in, or the login error.
    login: RefCell<Option<Result<Client, Status>>>,
    /// The last member list. Its client URLs still reach the cluster if the given endpoints fail.
    known: RefCell<Vec<MemberInfo>>,
    pub hashes: super::verify::HashCache,
    pub peer_ports: super::peer_ports::PeerPortCache,
}

#[derive(Default)]
pub(crate) struct MemberList {
    pub cluster_id: String,
    pub members: Vec<MemberInfo>,
}

/// An endpoint at which a member may respond.
pub(crate) struct Candidate {
    pub name: String,
    /// The ID of the member that advertises this endpoint.
    pub advertised_by: Option<String>,
    pub connection: Result<Rc<Connection>, String>,
}

pub(crate) struct Connection {
    /// The endpoint's URL, without credentials.
    pub name: String,
    pub client: Client,
    pub is_kubernetes: Cell<Option<bool>>,
    pub has_prefix_quotas: Cell<Option<bool>>,
    pub is_proxy: Cell<bool>,
    pub responders: super::responders::ResponderCache,
    endpoint: dial::Endpoint,
    dialler: Dialler,
    http: dial::Pool<String>,
    /// Only for `/diagnostics`, which works without the quorum that a login needs.
    authorization: Option<String>,
    timeout: Duration,
}

/// Classifies a failed call, and describes it for an operator, without gRPC's wrapping.
pub(crate) fn explain(error: &Status) -> RequestError {
    if let Some((_, reason)) = error.message.split_once("transport: ") {
        let reason = reason.trim_end_matches('"');
        let reason = reason.rsplit(": connect: ").next().unwrap_or(reason);
        return RequestError::from_message(&reason.replace("Error while dialing: ", ""));
    }
    match error.code {
        _ if error.message.contains("close_notify") => RequestError::closed(),
        Code::DeadlineExceeded => RequestError::timeout(),
        Code::Unimplemented => RequestError::other("not supported by etcd, earlier releases or a metrics URL"),
        _ => RequestError::from_message(&error.message),
    }
}

/// The result of a gRPC call, or of an HTTP request if the call fails or is slower. A member that is starting responds only
/// to HTTP.
pub(crate) async fn or_by_http<T>(
    call: impl Future<Output = Option<T>>,
    request: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    let (mut call, mut request) = (pin!(call), pin!(request));
    match tokio::time::timeout(HTTP_DELAY, &mut call).await {
        Ok(Some(response)) => Ok(response),
        Ok(None) => request.await,
        Err(_) => match select(call, &mut request).await {
            Either::Left((Some(response), _)) | Either::Right((Ok(response), _)) => Ok(response),
            Either::Left((None, request)) => request.await,
            Either::Right((Err(error), call)) => call.await.ok_or(error),
        },
    }
}

impl Connection {
    /// The response to a GET, whatever its status.
    pub(crate) async fn get(&self, path: &str) -> Result<http::Response<Bytes>, RequestError> {
        // etcd ignores the query.
        let target = if path.contains('?') {
            path.to_owned()
        } else {
            format!("{path}?{STARTING_MARK}")
        };
        let fetch = async {
            let mut request = http::Request::get(target).header("host", self.endpoint.authority());
            if let (Some(value), "/diagnostics") = (&self.authorization, path) {
                request = request.header("authorization", value);
            }
            let request = request.body(String::new()).map_err(RequestError::other)?;
            let response = self.http.send(request).await;
            let (head, body) = response
                .map_err(|error| explain(&Status::new(Code::Unavailable, error.to_string())))?
                .into_parts();
            let body = Limited::new(body, MAX_BODY_BYTES).collect().await.map_err(RequestError::other)?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };
        tokio::time::timeout(self.timeout, fetch)
            .await
            .unwrap_or_else(|_| Err(RequestError::timeout()))
    }

    pub(crate) async fn get_body(&self, path: &str) -> Result<Bytes, RequestError> {
        let response = self.get(path).await?;
        if response.status().is_success() {
            Ok(response.into_body())
        } else if response.headers().contains_key(api::STATE_HEADER) {
            let reason = String::from_utf8_lossy(response.body());
            Err(RequestError::new(FailureKind::Waiting, reason.trim_end()))
        } else {
            Err(RequestError::other(format!("HTTP {}", response.status())))
        }
    }

    pub(crate) async fn json<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T, RequestError> {
        serde_json::from_slice(&self.get_body(path).await?).map_err(RequestError::other)
    }

    /// The kernel accepts connections for a process that does not run, but not for a host that is off.
    pub(crate) async fn accepts_connections(&self) -> Option<bool> {
        match tokio::time::timeout(self.timeout / 2, dial::open(&self.endpoint.target)).await {
            Ok(Ok(_)) => Some(true),
            Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => None,
            _ => Some(false),
        }
    }

    pub(crate) async fn certificate_validity(&self) -> Option<std::ops::Range<i64>> {
        tokio::time::timeout(self.timeout, self.dialler.server_validity(&self.endpoint))
            .await
            .ok()?
    }
}

impl Members {
    /// # Errors
    /// The endpoints or the TLS files cannot be used.
    pub(crate) fn new(context: &Context, settings: Settings) -> Result<Members, Exit> {
        settings.client(&settings.endpoints, "etcd-client")?;
        for endpoint in &settings.endpoints {
            if let dial::Target::Unusable(reason) = settings.endpoint(endpoint).target {
                return Err(Exit::arguments(format!("invalid endpoint: {reason}")));
            }
        }
        let is_set = context.flags.given("command-timeout") && !settings.command_timeout.is_zero();
        Ok(Members {
            timeout: if is_set { settings.command_timeout } else { TIMEOUT },
            is_patient: false,
            settings,
            connections: RefCell::default(),
            login: RefCell::default(),
            known: RefCell::default(),
            hashes: RefCell::default(),
            peer_ports: RefCell::default(),
        })
    }

    /// Takes four times the timeout from now on. Returns false if it has already.
    pub(crate) fn become_patient(&mut self) -> bool {
        if std::mem::replace(&mut self.is_patient, true) {
            return false;
        }
        self.timeout *= 4;
        (self.connections, self.login) = Default::default();
        true
    }

    pub(crate) fn has_login_timed_out(&self) -> bool {
        matches!(&*self.login.borrow(), Some(Err(error)) if error.code == Code::DeadlineExceeded)
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// `None` if no endpoint uses TLS and no TLS flag is set.
    pub(crate) fn tls_config(&self) -> Option<&dial::ClientConfig> {
        self.settings.security.config.get()
    }

    /// As [`explain`], but reports the login error if that is why the call had no user.
    pub(crate) fn explain(&self, error: &Status) -> RequestError {
        match &*self.login.borrow() {
            Some(Err(cause)) if error.is(Error::UserEmpty) => {
                RequestError::other(format!("cannot log in: {}", explain(cause)))
            }
            _ => explain(error),
        }
    }

    /// # Errors
    /// A member has rejected the password. Other failures to log in may be what is being diagnosed.
    pub(crate) fn check_login(&self) -> Result<(), Exit> {
        match &*self.login.borrow() {
            Some(Err(error)) if error.is(Error::AuthFailed) => Err(error.clone().into()),
            _ => Ok(()),
        }
    }

    fn dialler(&self, protocol: &str, endpoint: &dial::Endpoint) -> Result<Dialler, String> {
        let dialler = self.settings.dialler(protocol, endpoint.is_tls);
        dialler.map(Dialler::quiet).map_err(|exit| exit.message)
    }

    fn new_client(&self, endpoint: &dial::Endpoint) -> Result<Client, String> {
        let options = client::Options {
            endpoints: vec![endpoint.clone()],
            request_timeout: Some(self.timeout),
            max_retries: 0,
            ..client::Options::default()
        };
        let client = Client::with_connector(options, self.dialler("h2", endpoint)?);
        if let Some(Ok(logged_in)) = &*self.login.borrow() {
            client.share_login(logged_in);
        }
        Ok(client)
    }

    /// Another client of an endpoint, with a connection of its own.
    pub(crate) fn reconnect(&self, connection: &Connection) -> Result<Client, String> {
        self.new_client(&connection.endpoint)
    }

    fn connect(&self, url: &str) -> Result<Rc<Connection>, String> {
        let endpoint = self.settings.endpoint(url);
        let name = match &endpoint.target {
            dial::Target::Unusable(reason) => return Err(reason.clone()),
            _ => endpoint.to_string(),
        };
        if let Some(connection) = self.connections.borrow().get(&name) {
            return Ok(connection.clone());
        }
        let client = self.new_client(&endpoint)?;
        let (http_dialler, target) = (self.dialler(&format!("http/1.1,{STARTING_MARK}"), &endpoint)?, endpoint.clone());
        let connection = Rc::new(Connection {
            name: name.clone(),
            client,
            is_kubernetes: Cell::default(),
            has_prefix_quotas: Cell::default(),
            is_proxy: Cell::default(),
            responders: RefCell::default(),
            dialler: http_dialler.clone(),
            http: dial::Pool::new(4, move || http_dialler.connect(&target)),
            endpoint,
            authorization: match &self.settings.login {
                Login::Anonymous => None,
                Login::Password(name, password) => {
                    Some(format!("Basic {}", STANDARD.encode(format!("{name}:{password}"))))
                }
                Login::Token(token) => Some(token.clone()),
            },
            timeout: self.timeout,
        });
        self.connections.borrow_mut().insert(name, connection.clone());
        Ok(connection)
    }

    async fn log_in(&self, client: &Client) {
        if self.settings.login == Login::Anonymous || matches!(*self.login.borrow(), Some(Ok(_))) {
            return;
        }
        let result = tokio::time::timeout(self.timeout, self.settings.log_in(client)).await;
        let result = result.unwrap_or_else(|_| Err(Status::new(Code::DeadlineExceeded, "")));
        let mut login = self.login.borrow_mut();
        if result.is_ok() {
            self.connections
                .borrow()
                .values()
                .for_each(|other| other.client.share_login(client));
        }
        // The error of an unreachable endpoint must not replace another's success or rejection of the password.
        if login
            .as_ref()
            .is_none_or(|known| known.as_ref().is_err_and(|error| result.is_ok() || !error.is(Error::AuthFailed)))
        {
            *login = Some(result.map(|()| client.clone()));
        }
    }

    async fn list_at(&self, connection: Rc<Connection>) -> Result<MemberList, RequestError> {
        let listed = async {
            self.log_in(&connection.client).await;
            connection.client.member_list(&MemberListRequest { linearizable: false }).await
        };
        let Ok(Ok(list)) = tokio::time::timeout(self.timeout + Duration::from_millis(100), listed).await else {
            let ReportResponse { cluster_id, members, .. } = connection.json("/diagnostics").await?;
            return Ok(MemberList { cluster_id, members });
        };
        // A gRPC proxy lists proxies, without a header. Quorate's forwards a report, which lists the members.
        let Some(header) = list.header else {
            connection.is_proxy.set(true);
            let report = connection.client.report(&ReportRequest {}).await;
            let ReportResponse { cluster_id, members, .. } = report.map_err(|error| explain(&error))?;
            return Ok(MemberList { cluster_id, members });
        };
        let info = |member: api::pb::etcdserverpb::Member| MemberInfo {
            id: MemberId(member.id).to_string(),
            name: member.name,
            peer_urls: member.peer_ur_ls,
            client_urls: member.client_ur_ls,
            is_learner: member.is_learner,
        };
        Ok(MemberList {
            cluster_id: ClusterId(header.cluster_id).to_string(),
            members: list.members.into_iter().map(info).collect(),
        })
    }

    /// The given endpoints, then the other advertised ones.
    pub(crate) fn endpoints(&self) -> Vec<Candidate> {
        let known = self.known.borrow();
        let advertised = known
            .iter()
            .flat_map(|member| member.client_urls.iter().map(|url| (url, Some(member.id.clone()))));
        let mut endpoints: Vec<Candidate> = Vec::new();
        for (url, advertised_by) in self.settings.endpoints.iter().map(|url| (url, None)).chain(advertised) {
            let connection = self.connect(url);
            let name = connection
                .as_ref()
                .map_or_else(|_| "invalid endpoint".to_owned(), |connection| connection.name.clone());
            let is_same = |other: &&mut Candidate| {
                other.name == name && (other.advertised_by.is_none() || other.advertised_by == advertised_by)
            };
            match endpoints.iter_mut().find(is_same).filter(|_| connection.is_ok()) {
                Some(same) => same.advertised_by = advertised_by,
                None => endpoints.push(Candidate {
                    name,
                    advertised_by,
                    connection,
                }),
            }
        }
        endpoints
    }

    fn connections(&self) -> Vec<Rc<Connection>> {
        self.endpoints()
            .into_iter()
            .filter_map(|endpoint| endpoint.connection.ok())
            .collect()
    }

    /// Logs in, and takes the member list of the cluster that most endpoints belong to. Empty if none responds.
    pub(crate) async fn discover(&self) -> MemberList {
        let fetch_list = async |(n, connection)| Some((n, self.list_at(connection).await.ok()?));
        let pending: FuturesUnordered<_> = self.connections().into_iter().enumerate().map(fetch_list).collect();
        let mut responses = pending.filter_map(std::future::ready);
        let mut lists = Vec::from_iter(responses.next().await);
        lists.extend(responses.take_until(tokio::time::sleep(GRACE)).collect::<Vec<_>>().await);
        let votes = |id: &str| lists.iter().filter(|(_, list)| list.cluster_id == id).count();
        let rank = |(n, list): &(usize, MemberList)| (votes(&list.cluster_id), list.members.len(), Reverse(*n));
        let Some(best) = (0..lists.len()).max_by_key(|n| rank(&lists[*n])) else {
            return MemberList::default();
        };
        let (_, list) = lists.swap_remove(best);
        self.known.replace(list.members.clone());
        // A learner serves no login, but it has named the voters.
        if matches!(&*self.login.borrow(), Some(Err(error)) if error.is(Error::NotSupportedForLearner)) {
            join_all(self.connections().iter().map(|connection| self.log_in(&connection.client))).await;
        }
        list
    }

    /// The member list of the first of these endpoints to return one for this cluster. Empty if none does.
    pub(crate) async fn list_from(&self, endpoints: &[&str], cluster_id: &str) -> Vec<MemberInfo> {
        for connection in self.connections().into_iter().filter(|it| endpoints.contains(&&*it.name)) {
            if let Ok(list) = self.list_at(connection).await
                && list.cluster_id == cluster_id
            {
                self.known.replace(list.members.clone());
                return list.members;
            }
        }
        Vec::new()
    }

    /// The ID of the member at an endpoint, and a client for it. Fails if it belongs to another cluster.
    async fn identify(&self, endpoint: &Candidate, cluster_id: &str) -> Result<(String, Client), String> {
        let failed = |reason: &str| format!("{}: {reason}", endpoint.name);
        let client = &endpoint.connection.as_ref().map_err(|reason| failed(reason))?.client;
        let status = client
            .status(&StatusRequest {})
            .await
            .map_err(|error| failed(&self.explain(&error).to_string()))?;
        let header = status.header.unwrap_or_default();
        if !cluster_id.is_empty() && ClusterId(header.cluster_id).to_string() != cluster_id {
            return Err(failed("it belongs to another cluster"));
        }
        Ok((MemberId(header.member_id).to_string(), client.clone()))
    }

    /// A client of the first member that a quorum confirms as current, or else of any. Returns whether it is current.
    pub(crate) async fn best_client(&self) -> Result<(Client, bool), String> {
        let (cluster_id, endpoints) = (self.discover().await.cluster_id, self.endpoints());
        let stale = RefCell::new(None);
        let current = async |endpoint| {
            let (_, client) = self.identify(endpoint, &cluster_id).await?;
            stale.borrow_mut().get_or_insert_with(|| client.clone());
            match client.range(&super::verify::test_read()).await {
                // The permission is checked after the wait for the quorum.
                Err(error) if error.code != Code::PermissionDenied => Err(error.message.to_string()),
                _ => Ok(client),
            }
        };
        let (client, is_current) = match select_ok(endpoints.iter().map(|it| Box::pin(current(it)))).await {
            Ok((client, _)) => (client, true),
            Err(reason) => (stale.take().ok_or(reason)?, false),
        };
        Ok((client.with_timeout(Some(self.settings.command_timeout)), is_current))
    }

    /// Each member's name, with one client of it or the reason why there is none. Other endpoints that fail have no name.
    pub(crate) async fn clients(&self) -> Vec<(String, Result<Client, String>)> {
        let (list, endpoints) = (self.discover().await, self.endpoints());
        let results = join_all(endpoints.iter().map(|endpoint| self.identify(endpoint, &list.cluster_id))).await;
        let errors = |by: Option<String>| {
            let advertised = endpoints
                .iter()
                .zip(&results)
                .filter(move |(endpoint, _)| endpoint.advertised_by == by);
            advertised.filter_map(|(_, result)| result.clone().err())
        };
        let client_of = |member: MemberInfo| {
            let client = results
                .iter()
                .flatten()
                .find(|(id, _)| *id == member.id)
                .map(|(_, client)| client.clone());
            let result = client.ok_or_else(|| {
                errors(Some(member.id.clone()))
                    .next()
                    .unwrap_or_else(|| "no known endpoint".to_owned())
            });
            (if member.name.is_empty() { member.id } else { member.name }, result)
        };
        let members: Vec<_> = list.members.into_iter().map(client_of).collect();
        let others = if members.is_empty() {
            results.iter().filter_map(|result| result.clone().err()).collect()
        } else {
            Vec::from_iter(errors(None))
        };
        let unnamed = others.into_iter().map(|reason| (String::new(), Err(reason)));
        members.into_iter().chain(unnamed).collect()
    }
}
