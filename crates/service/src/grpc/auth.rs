//! The Auth service: users, roles, permissions, enabling authentication, and tokens. Every method goes through the Raft
//! log, including those that only read.

use std::sync::Arc;
use std::time::Instant;

use api::pb::etcdserverpb as pb;
use api::{Code, Error, Status};
use bytes::Bytes;
use http2::Encoded;
use member::{AuthRequest, AuthResponse, Body, Request, Response, check_name};
use telemetry::log;

use super::decode;
use super::kv::unexpected_response;
use crate::auth::Caller;
use crate::node::{Node, check_password, encode};

/// Handles the Auth methods whose request is proposed unchanged.
pub(crate) async fn propose(node: Arc<Node>, caller: Caller, body: Body, message: Bytes) -> Result<Encoded, Status> {
    // A malformed request must not enter the Raft log.
    let request = Request::read(body, message.clone());
    let request =
        request.map_err(|error| Status::new(Code::Internal, format!("grpc: error unmarshalling request: {error}")))?;
    if let Request::Auth(AuthRequest::AuthRoleAdd(role)) = &request {
        check_name(&role.name)?;
    }
    encode_response(&node, node.proposer.propose_for(&caller, body, &message).await?)
}

fn encode_response(node: &Node, response: Response) -> Result<Encoded, Status> {
    let (revision, auth_response) = match response {
        Response::Auth(revision, auth_response) => (revision, auth_response),
        other => return Err(unexpected_response(&other)),
    };
    let header = Some(node.header(revision));
    Ok(match auth_response {
        // The header is field 1 of every response, so all responses with only a header have the same encoding.
        AuthResponse::Done => Encoded::message(&pb::AuthEnableResponse { header }),
        AuthResponse::Status { enabled, revision } => Encoded::message(&pb::AuthStatusResponse {
            header,
            enabled,
            auth_revision: revision,
        }),
        // UserList, RoleList and UserGet responses also share one encoding.
        AuthResponse::Names(users) => Encoded::message(&pb::AuthUserListResponse { header, users }),
        AuthResponse::Permissions(perm) => Encoded::message(&pb::AuthRoleGetResponse { header, perm }),
        AuthResponse::Authenticated {
            asker: auth_info,
            simple_token,
        } => {
            let token = node.callers.token_for(&auth_info, simple_token)?;
            Encoded::message(&pb::AuthenticateResponse { header, token })
        }
    })
}

/// Handles UserAdd. The Raft entry holds the password's hash, never the password.
pub(crate) async fn add_user(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let mut request: pb::AuthUserAddRequest = decode(message)?;
    check_name(&request.name)?;
    if !request.options.is_some_and(|options| options.no_password) {
        request.hashed_password = node.callers.hash_password(&caller, std::mem::take(&mut request.password)).await?;
    }
    encode_response(
        &node,
        node.proposer.propose_for(&caller, Body::AuthUserAdd, &encode(&request)).await?,
    )
}

/// Handles UserChangePassword. After a change to an empty password, no password authenticates the user.
pub(crate) async fn change_password(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let mut request: pb::AuthUserChangePasswordRequest = decode(message)?;
    if !request.password.is_empty() {
        request.hashed_password = node.callers.hash_password(&caller, std::mem::take(&mut request.password)).await?;
    }
    encode_response(
        &node,
        node.proposer
            .propose_for(&caller, Body::AuthUserChangePassword, &encode(&request))
            .await?,
    )
}

/// Handles Authenticate. This member verifies the password, so the Raft entry holds only the user name and the token
/// prefix. If the auth revision changes in between, it verifies the password again, until the request timeout.
pub(crate) async fn authenticate(node: Arc<Node>, caller: Caller, message: Bytes) -> Result<Encoded, Status> {
    let request: pb::AuthenticateRequest = decode(message)?;
    node.reads.read_index().await?;
    let deadline = Instant::now() + node.limits.request_timeout;
    loop {
        let checked_revision = check_password(&node, &caller, &request).await?;
        let entry = pb::InternalAuthenticateRequest {
            name: request.name.clone(),
            password: String::new(),
            simple_token: node.callers.simple_token_prefix(),
        };
        let response = node.proposer.propose(Body::Authenticate, &encode(&entry)).await?;
        match &response {
            Response::Auth(_, AuthResponse::Authenticated { asker: auth_info, .. })
                if auth_info.revision != checked_revision =>
            {
                if Instant::now() >= deadline {
                    return Err(Error::AuthOldRevision.into());
                }
                log::info("revision when password checked became stale; retrying", &[]);
            }
            _ => return encode_response(&node, response),
        }
    }
}
