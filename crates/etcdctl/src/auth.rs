//! The commands `auth`, `user` and `role`.

use api::Error;
use api::pb::authpb::{Permission, UserAddOptions, permission};
use api::pb::etcdserverpb::*;
use bytes::Bytes;
use client::Client;

use crate::exit::Exit;
use crate::kv::prefix_end;
use crate::print::{self, Printable, Printer};
use crate::settings::Session;
use crate::{Context, Run, terminal};

const ROOT: &str = "root";

/// Prints a response, as `line` in the `simple` format.
fn print_line(session: &Session, response: &impl Printable, line: &str) -> Result<(), Exit> {
    session
        .printer()
        .response(response, |out| out.extend_from_slice(format!("{line}\n").as_bytes()))
}

impl Context {
    /// Fails with the message `text` unless there are exactly `count` arguments.
    pub(crate) fn expect(&self, count: usize, text: &str) -> Result<(), Exit> {
        match self.arguments.len() == count {
            true => Ok(()),
            false => Err(Exit::arguments(text)),
        }
    }
}

pub(crate) const STATUS: Run = |context| Box::pin(status(context));

async fn status(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "auth status command does not accept any arguments")?;
    let session = context.connect().await?;
    let response = session.timed_client().auth_status(&AuthStatusRequest {}).await?;
    let AuthStatusResponse {
        enabled, auth_revision, ..
    } = response;
    print_line(
        &session,
        &response,
        &format!("Authentication Status: {enabled}\nAuthRevision: {auth_revision}"),
    )
}

pub(crate) const ENABLE: Run = |context| Box::pin(enable(context));

async fn enable(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "auth enable command does not accept any arguments")?;
    let session = context.connect().await?;
    let client = session.timed_client();
    while let Err(error) = client.auth_enable(&AuthEnableRequest {}).await {
        if error.message != Error::RootRoleNotExist.message() {
            return Err(error.into());
        }
        // The root user exists but lacks the root role: create and grant it, then retry.
        client.role_add(&AuthRoleAddRequest { name: ROOT.to_owned() }).await?;
        let grant = AuthUserGrantRoleRequest {
            user: ROOT.to_owned(),
            role: ROOT.to_owned(),
        };
        client.user_grant_role(&grant).await?;
    }
    print::out(b"Authentication Enabled\n");
    Ok(())
}

pub(crate) const DISABLE: Run = |context| Box::pin(disable(context));

async fn disable(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "auth disable command does not accept any arguments")?;
    let session = context.connect().await?;
    session.timed_client().auth_disable(&AuthDisableRequest {}).await?;
    print::out(b"Authentication Disabled\n");
    Ok(())
}

/// Prompts twice for a new password or, if not `interactive`, reads the first word of stdin.
fn new_password(user: &str, interactive: bool) -> Result<String, Exit> {
    if !interactive {
        return terminal::first_word();
    }
    let first = terminal::prompt_password(&format!("Password of {user}: "))?;
    if first.is_empty() {
        return Err(Exit::arguments("empty password"));
    }
    let second = terminal::prompt_password(&format!("Type password of {user} again for confirmation: "))?;
    match first == second {
        true => Ok(first),
        false => Err(Exit::arguments("given passwords are different")),
    }
}

pub(crate) const USER_ADD: Run = |context| Box::pin(user_add(context));

async fn user_add(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "user add command requires user name as its argument")?;
    let (flags, argument) = (&context.flags, context.text(0)?);
    let (no_password, may_exist) = (flags.flag("no-password"), flags.flag("if-not-exists"));
    let (name, password) = match (flags.text("new-user-password"), argument.split_once(':')) {
        _ if no_password => (argument.clone(), String::new()),
        ("", Some(("", _))) => return Err(Exit::arguments("empty user name is not allowed")),
        ("", Some((name, password))) => (name.to_owned(), password.to_owned()),
        ("", None) => (argument.clone(), new_password(&argument, flags.flag("interactive"))?),
        (password, _) => (argument.clone(), password.to_owned()),
    };
    let session = context.connect().await?;
    let request = AuthUserAddRequest {
        name,
        password,
        options: Some(UserAddOptions { no_password }),
        hashed_password: String::new(),
    };
    match session.client.user_add(&request).await {
        Err(error) if may_exist && error.is(api::Error::UserAlreadyExist) => Ok(()),
        response => print_line(&session, &response?, &format!("User {} created", request.name)),
    }
}

pub(crate) const USER_DELETE: Run = |context| Box::pin(user_delete(context));

async fn user_delete(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "user delete command requires user name as its argument")?;
    let name = context.text(0)?;
    let session = context.connect().await?;
    let response = session.client.user_delete(&AuthUserDeleteRequest { name: name.clone() }).await?;
    print_line(&session, &response, &format!("User {name} deleted"))
}

pub(crate) const USER_GET: Run = |context| Box::pin(user_get(context));

async fn user_get(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "user get command requires user name as its argument")?;
    let name = context.text(0)?;
    let session = context.connect().await?;
    let response = session.client.user_get(&AuthUserGetRequest { name: name.clone() }).await?;
    if !context.flags.flag("detail") {
        let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
        return print_line(&session, &response, &format!("User: {name}\nRoles:{roles}"));
    }
    print::out(format!("User: {name}\n").as_bytes());
    for role in response.roles {
        print::out(b"\n");
        show_role(&session.client, session.printer(), role).await?;
    }
    Ok(())
}

pub(crate) const USER_LIST: Run = |context| Box::pin(user_list(context));

async fn user_list(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "user list command requires no arguments")?;
    let session = context.connect().await?;
    let response = session.client.user_list(&AuthUserListRequest {}).await?;
    session.printer().response(&response, |out| push_lines(&response.users, out))
}

fn push_lines(lines: &[String], out: &mut Vec<u8>) {
    lines.iter().for_each(|line| out.extend_from_slice(format!("{line}\n").as_bytes()));
}

pub(crate) const USER_PASSWD: Run = |context| Box::pin(user_passwd(context));

async fn user_passwd(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "user passwd command requires user name as its argument")?;
    let name = context.text(0)?;
    let password = new_password(&name, context.flags.flag("interactive"))?;
    let session = context.connect().await?;
    let request = AuthUserChangePasswordRequest {
        name,
        password,
        ..AuthUserChangePasswordRequest::default()
    };
    let response = session.client.user_change_password(&request).await?;
    print_line(&session, &response, "Password updated")
}

pub(crate) const USER_GRANT_ROLE: Run = |context| Box::pin(user_grant_role(context));

async fn user_grant_role(mut context: Context) -> Result<(), Exit> {
    context.expect(2, "user grant command requires user name and role name as its argument")?;
    let (user, role) = (context.text(0)?, context.text(1)?);
    let session = context.connect().await?;
    let request = AuthUserGrantRoleRequest {
        user: user.clone(),
        role: role.clone(),
    };
    let response = session.client.user_grant_role(&request).await?;
    print_line(&session, &response, &format!("Role {role} is granted to user {user}"))
}

pub(crate) const USER_REVOKE_ROLE: Run = |context| Box::pin(user_revoke_role(context));

async fn user_revoke_role(mut context: Context) -> Result<(), Exit> {
    context.expect(2, "user revoke-role requires user name and role name as its argument")?;
    let (name, role) = (context.text(0)?, context.text(1)?);
    let session = context.connect().await?;
    let request = AuthUserRevokeRoleRequest {
        name: name.clone(),
        role: role.clone(),
    };
    let response = session.client.user_revoke_role(&request).await?;
    print_line(&session, &response, &format!("Role {role} is revoked from user {name}"))
}

pub(crate) const ROLE_ADD: Run = |context| Box::pin(role_add(context));

async fn role_add(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "role add command requires role name as its argument")?;
    let (name, may_exist) = (context.text(0)?, context.flags.flag("if-not-exists"));
    let session = context.connect().await?;
    match session.client.role_add(&AuthRoleAddRequest { name: name.clone() }).await {
        Err(error) if may_exist && error.is(api::Error::RoleAlreadyExist) => Ok(()),
        response => print_line(&session, &response?, &format!("Role {name} created")),
    }
}

pub(crate) const ROLE_DELETE: Run = |context| Box::pin(role_delete(context));

async fn role_delete(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "role delete command requires role name as its argument")?;
    let role = context.text(0)?;
    let session = context.connect().await?;
    let response = session.client.role_delete(&AuthRoleDeleteRequest { role: role.clone() }).await?;
    print_line(&session, &response, &format!("Role {role} deleted"))
}

pub(crate) const ROLE_GET: Run = |context| Box::pin(role_get(context));

async fn role_get(mut context: Context) -> Result<(), Exit> {
    context.expect(1, "role get command requires role name as its argument")?;
    let role = context.text(0)?;
    let session = context.connect().await?;
    show_role(&session.client, session.printer(), role).await
}

async fn show_role(client: &Client, printer: &Printer, role: String) -> Result<(), Exit> {
    let response = client.role_get(&AuthRoleGetRequest { role: role.clone() }).await?;
    printer.response(&response, |out| {
        out.extend_from_slice(format!("Role {role}\n").as_bytes());
        for (heading, kind) in [("KV Read:\n", permission::Type::Read), ("KV Write:\n", permission::Type::Write)] {
            out.extend_from_slice(heading.as_bytes());
            let allowed = [i32::from(kind), permission::Type::Readwrite.into()];
            let granted = response.perm.iter().filter(|permission| allowed.contains(&permission.perm_type));
            granted.for_each(|permission| push_permission(permission, out));
        }
    })
}

fn push_permission(Permission { key, range_end, .. }: &Permission, out: &mut Vec<u8>) {
    out.push(b'\t');
    match &range_end[..] {
        b"" => out.extend_from_slice(key),
        _ => out.extend(range_text(key, range_end)),
    }
    if !key.is_empty() && !range_end.is_empty() && prefix_end(key) == range_end {
        out.extend([b" (prefix ", &key[..], b")"].concat());
    }
    out.push(b'\n');
}

/// Formats a range as `[a, b)`. A `range_end` of one zero byte means no upper bound.
fn range_text(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    match range_end {
        b"\0" => [b"[", key, b", <open ended>"].concat(),
        end => [b"[", key, b", ", end, b")"].concat(),
    }
}

pub(crate) const ROLE_LIST: Run = |context| Box::pin(role_list(context));

async fn role_list(mut context: Context) -> Result<(), Exit> {
    context.expect(0, "role list command requires no arguments")?;
    let session = context.connect().await?;
    let response = session.client.role_list(&AuthRoleListRequest {}).await?;
    session.printer().response(&response, |out| push_lines(&response.roles, out))
}

/// The key and range end of a permission. `first` is the index of the key among the arguments.
fn permission_range(context: &Context, first: usize) -> Result<(Bytes, Bytes), Exit> {
    let (prefix, from_key) = (context.flags.flag("prefix"), context.flags.flag("from-key"));
    let key = context.bytes(first).unwrap_or_default();
    let all = Bytes::from_static(b"\0");
    if prefix && from_key && (key.is_empty() || context.arguments.len() == first + 1) {
        return Err(Exit::arguments("--from-key and --prefix flags are mutually exclusive"));
    }
    if key.is_empty() {
        // Keys cannot be empty, so the smallest key is one zero byte.
        let end = if prefix || from_key { all.clone() } else { Bytes::new() };
        return Ok((all, end));
    }
    let end = match context.bytes(first + 1) {
        Some(_) if prefix => return Err(Exit::arguments("unexpected endkey argument with --prefix flag")),
        Some(_) if from_key => return Err(Exit::arguments("unexpected endkey argument with --from-key flag")),
        Some(end) => end,
        None if prefix => prefix_end(&key),
        None if from_key => all,
        None => Bytes::new(),
    };
    Ok((key, end))
}

pub(crate) const ROLE_GRANT_PERMISSION: Run = |context| Box::pin(role_grant_permission(context));

async fn role_grant_permission(mut context: Context) -> Result<(), Exit> {
    if context.arguments.len() < 3 {
        let text = "role grant command requires role name, permission type, and key [endkey] as its argument";
        return Err(Exit::arguments(text));
    }
    let (name, kind) = (context.text(0)?, context.text(1)?);
    let Some(perm_type) = permission::Type::from_str_name(&kind.to_uppercase()) else {
        return Err(Exit::arguments(format!("invalid permission type: {kind}")));
    };
    let (key, range_end) = permission_range(&context, 2)?;
    let session = context.connect().await?;
    let request = AuthRoleGrantPermissionRequest {
        name,
        perm: Some(Permission {
            perm_type: perm_type.into(),
            key,
            range_end,
        }),
    };
    let response = session.client.role_grant_permission(&request).await?;
    print_line(&session, &response, &format!("Role {} updated", request.name))
}

pub(crate) const ROLE_REVOKE_PERMISSION: Run = |context| Box::pin(role_revoke_permission(context));

async fn role_revoke_permission(mut context: Context) -> Result<(), Exit> {
    if context.arguments.len() < 2 {
        let text = "role revoke-permission command requires role name and key [endkey] as its argument";
        return Err(Exit::arguments(text));
    }
    let (key, range_end) = permission_range(&context, 1)?;
    let session = context.connect().await?;
    let request = AuthRoleRevokePermissionRequest {
        role: context.text(0)?,
        key,
        range_end,
    };
    let response = session.client.role_revoke_permission(&request).await?;
    session.printer().response(&response, |out| {
        let subject = match &request.range_end[..] {
            b"" => [b"key ", &request.key[..]].concat(),
            // Prints the argument, because the request has an unprintable zero byte in place of an empty key.
            end => [b"range ", &*range_text(&context.bytes(1).unwrap_or_default(), end)].concat(),
        };
        out.extend(
            [
                b"Permission of ",
                &*subject,
                b" is revoked from role ",
                request.role.as_bytes(),
                b"\n",
            ]
            .concat(),
        );
    })
}
