//! `--bootstrap-auth-dir`: enables authentication before a member serves its first client.
//!
//! The entries are those that an anonymous `etcdctl` would propose. So several members can do this at once: no entry
//! changes a password, and all are rejected once authentication is on.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use api::pb::{authpb, etcdserverpb as pb};
use api::{Error, Status};
use config::Config;
use member::Body;
use serde::Deserialize;
use telemetry::log::{self, error_field};

use crate::auth::Caller;
use crate::node::{Callers, Local, Proposer, encode};

const ROOT: &str = "root";
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// bcrypt's limit.
const MAX_PASSWORD_BYTES: usize = 72;
const BYTE_ORDER_MARK: char = '\u{feff}';

fn is_invisible(c: char) -> bool {
    c.escape_debug().len() > 1 && !matches!(c, '"' | '\'' | '\\')
}

#[derive(Clone)]
pub(crate) struct InitialAuth {
    /// `None` if root logs in by certificate.
    password: Option<String>,
    /// Its file has characters that a user cannot see.
    is_ambiguous: bool,
    clients: Vec<Client>,
}

/// A user without a password, with a role of the same name.
#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
struct Client {
    name: String,
    #[serde(default)]
    prefix: String,
    #[serde(default)]
    permission: Access,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Access {
    Read,
    Write,
    #[default]
    ReadWrite,
}

impl Client {
    fn permission(&self) -> authpb::Permission {
        use authpb::permission::Type;
        let kind = match self.permission {
            Access::Read => Type::Read,
            Access::Write => Type::Write,
            Access::ReadWrite => Type::Readwrite,
        };
        let (mut key, mut end) = (self.prefix.clone().into_bytes(), self.prefix.clone().into_bytes());
        match end.last_mut() {
            // UTF-8 has no byte 0xff.
            Some(last) => *last += 1,
            None => (key, end) = (vec![0], vec![0]),
        }
        authpb::Permission {
            perm_type: kind.into(),
            key: key.into(),
            range_end: end.into(),
        }
    }
}

impl InitialAuth {
    /// `None` without the flag.
    pub(crate) fn read(config: &Config) -> Result<Option<InitialAuth>, String> {
        if config.bootstrap_auth_dir.is_empty() {
            return Ok(None);
        }
        let directory = Path::new(&config.bootstrap_auth_dir);
        let read = |name: &str| match std::fs::read_to_string(directory.join(name)) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == ErrorKind::NotFound && directory.is_dir() => Ok(None),
            Err(error) => Err(compat::errno::at_path("read", &directory.join(name), &error)),
        };
        // Editors and `echo` add what the user does not mean as a part of the password.
        let typed = read("root-password")?.map(|text| text.trim_start_matches(BYTE_ORDER_MARK).to_owned());
        let typed = typed.map(|text| text.trim_end_matches(['\r', '\n']).to_owned());
        let is_ambiguous = typed
            .as_ref()
            .is_some_and(|text| text.trim() != text || text.chars().any(is_invisible));
        let password = typed.or(read("root-password-verbatim")?);
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        let mut names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        match &password {
            None if let Some(name) = names.find(|name| name.to_lowercase().contains("pass")) => {
                return Err(format!("the file {name:?} has no effect: name it root-password, or remove it"));
            }
            None if !config.client_cert_auth => {
                return Err("root could not log in: add the file root-password, or set --client-cert-auth".to_owned());
            }
            Some(password) if !(1..=MAX_PASSWORD_BYTES).contains(&password.len()) => {
                return Err(format!("root-password must have 1 to {MAX_PASSWORD_BYTES} bytes"));
            }
            _ => {}
        }
        let json = read("clients.json")?.unwrap_or_else(|| "[]".to_owned());
        let clients: Vec<Client> = serde_json::from_str(json.trim_start_matches(BYTE_ORDER_MARK))
            .map_err(|error| format!("clients.json: {error}"))?;
        if clients.iter().any(|client| client.name.is_empty() || client.name == ROOT) {
            return Err("clients.json: each client needs a name other than root".to_owned());
        }
        Ok(Some(InitialAuth {
            password,
            is_ambiguous,
            clients,
        }))
    }

    /// A password cannot be corrected once authentication is on. Until then, and only until then, this matters.
    pub(crate) fn check_password(&self) -> Result<(), String> {
        if self.is_ambiguous {
            return Err(
                "root-password has a blank at one end, a second line or an invisible character: remove it, and \
                        restart. If it is a part of the password, name the file root-password-verbatim"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Returns once authentication is on. The member must have caught up.
    pub(crate) async fn enforce(&self, local: &Local, callers: &Callers, proposer: &Proposer) {
        while !local.auth.is_enabled() {
            match self.enable(callers, proposer).await {
                Ok(()) => log::info("enabled authentication, because it was off and --bootstrap-auth-dir is set", &[]),
                Err(_) if local.auth.is_enabled() => {}
                Err(error) => {
                    log::warn("failed to enable authentication; clients wait", &[error_field(&error.message)]);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn enable(&self, callers: &Callers, proposer: &Proposer) -> Result<(), Status> {
        self.check_password()
            .map_err(|reason| Status::new(api::Code::InvalidArgument, reason))?;
        add_user(callers, proposer, ROOT, self.password.clone()).await?;
        for client in &self.clients {
            add_user(callers, proposer, &client.name, None).await?;
            let grant = pb::AuthRoleGrantPermissionRequest {
                name: client.name.clone(),
                perm: Some(client.permission()),
            };
            propose(proposer, Body::AuthRoleGrantPermission, &grant).await?;
        }
        propose(proposer, Body::AuthEnable, &pb::AuthEnableRequest {}).await
    }
}

async fn add_user(callers: &Callers, proposer: &Proposer, name: &str, password: Option<String>) -> Result<(), Status> {
    let mut user = pb::AuthUserAddRequest {
        name: name.to_owned(),
        options: Some(authpb::UserAddOptions {
            no_password: password.is_none(),
        }),
        ..Default::default()
    };
    if let Some(password) = password {
        user.hashed_password = callers.hash_password(&Caller::Itself, password).await?;
    }
    propose(proposer, Body::AuthUserAdd, &user).await?;
    propose(proposer, Body::AuthRoleAdd, &pb::AuthRoleAddRequest { name: name.to_owned() }).await?;
    let grant = pb::AuthUserGrantRoleRequest {
        user: name.to_owned(),
        role: name.to_owned(),
    };
    propose(proposer, Body::AuthUserGrantRole, &grant).await
}

async fn propose(proposer: &Proposer, body: Body, request: &impl prost::Message) -> Result<(), Status> {
    match proposer.propose(body, &encode(request)).await {
        Err(error) if !error.is(Error::UserAlreadyExist) && !error.is(Error::RoleAlreadyExist) => Err(error),
        _ => Ok(()),
    }
}
