//! Auth: users, roles, permissions, the switch, and tokens. All of it goes through the log.

use std::sync::Arc;
use std::time::Instant;

use api::pb::etcdserverpb as pb;
use api::{Code, Error, Status};
use bytes::Bytes;
use http2::Encoded;
use member::apply::Response;
use member::auth::{AuthAnswer, check_name, password};
use member::propose::Body;
use member::request::{AuthRequest, Request};
use telemetry::log::{self, error_field, field};

use super::decode;
use super::kv::unexpected;
use crate::auth::Caller;
use crate::node::{Node, encode};

/// Answers every method that needs nothing done before or after its entry.
pub async fn propose(node: Arc<Node>, caller: Caller, body: Body, message: Bytes) -> Result<Encoded, Status> {
    // What can't be read must not get into the log.
    let request = Request::read(body, message.clone());
    let request =
        request.map_err(|error| Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))?;
    if let Request::Auth(AuthRequest::AuthRoleAdd(role)) = &request {
        check_name(&role.name)?;
    }
    answer(&node, node.propose_for(&caller, body, &message).await?)
}

fn answer(node: &Node, response: Response) -> Result<Encoded, Status> {
    let (revision, found) = match response {
        Response::Auth(revision, found) => (revision, found),
        other => return Err(unexpected(&other)),
    };
    let header = Some(node.header(revision));
    Ok(match found {
        // All answers have their header in the same field, and those without anything else are the same bytes.
        AuthAnswer::Done => Encoded::message(&pb::AuthEnableResponse { header }),
        AuthAnswer::Status { enabled, revision } => Encoded::message(&pb::AuthStatusResponse {
            header,
            enabled,
            auth_revision: revision,
        }),
        // So are lists of users, of roles, and of a user's roles.
        AuthAnswer::Names(users) => Encoded::message(&pb::AuthUserListResponse { header, users }),
        AuthAnswer::Permissions(perm) => Encoded::message(&pb::AuthRoleGetResponse { header, perm }),
        AuthAnswer::Authenticated { asker, simple_token } => {
            let token = node.token_for(&asker, simple_token)?;
            Encoded::message(&pb::AuthenticateResponse { header, token })
        }
    })
}

/// Answers a UserAdd. The log holds no password, only its hash.
pub async fn add_user(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let mut request: pb::AuthUserAddRequest = decode(message)?;
    check_name(&request.name)?;
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = node.hash_password(&caller, std::mem::take(&mut request.password)).await?;
    }
    answer(&node, node.propose_for(&caller, Body::AuthUserAdd, &encode(&request)).await?)
}

/// Answers a UserChangePassword. With an empty one nobody gets in any more.
pub async fn change_password(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let mut request: pb::AuthUserChangePasswordRequest = decode(message)?;
    if !request.password.is_empty() {
        request.hashed_password = node.hash_password(&caller, std::mem::take(&mut request.password)).await?;
    }
    answer(
        &node,
        node.propose_for(&caller, Body::AuthUserChangePassword, &encode(&request)).await?,
    )
}

/// Answers an Authenticate: the password is compared here, and the entry says no more than who may have a token. Should
/// the users change in between, it is compared again, as long as a request may take.
pub async fn authenticate(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::AuthenticateRequest = decode(message)?;
    node.read_index().await?;
    let deadline = Instant::now() + node.limits().request_timeout;
    loop {
        let checked = check_password(&node, &caller, &request).await?;
        let entry = pb::InternalAuthenticateRequest {
            name: request.name.clone(),
            password: String::new(),
            simple_token: node.token_letters(),
        };
        let response = node.propose(Body::Authenticate, &encode(&entry)).await?;
        match &response {
            Response::Auth(_, AuthAnswer::Authenticated { asker, .. }) if asker.revision != checked => {
                if Instant::now() >= deadline {
                    return Err(Error::AuthOldRevision.into());
                }
                log::info("revision when password checked became stale; retrying", &[]);
            }
            _ => return answer(&node, response),
        }
    }
}

/// The revision of users at which the password was right.
async fn check_password(node: &Node, caller: &Caller, request: &pb::AuthenticateRequest) -> Result<u64, Status> {
    let refused = |status: Status| {
        if status != Status::from(Error::AuthNotEnabled) {
            let fields = [field("user", &request.name), error_field(&status.message)];
            log::warn("invalid authentication was requested", &fields);
        }
        status
    };
    let (kept, revision) = node.auth().password_of(&request.name).map_err(refused)?;
    let given = request.password.clone();
    // As long as it takes to hash one: not on a network thread.
    let compare = move || password::matches(&given, &kept);
    if node.pools().passwords.run(caller.client(), compare).await? {
        Ok(revision)
    } else {
        Err(refused(Error::AuthFailed.into()))
    }
}
