//! Definitions of the commands for authentication, users and roles.

use compat::cobra::{Command, Flag, Kind};

use super::{AUTHENTICATION, flag, switch, text};
use crate::{Run, auth};

pub(crate) const AUTH: Command<Run> = Command {
    group: AUTHENTICATION,
    commands: &[
        Command {
            run: Some(auth::ENABLE),
            ..Command::new("enable", "Enables authentication and role-based access control (RBAC)")
        },
        Command {
            run: Some(auth::DISABLE),
            ..Command::new("disable", "Disables authentication: every client gets full access")
        },
        Command {
            run: Some(auth::STATUS),
            ..Command::new("status", "Prints whether authentication is enabled")
        },
    ],
    ..Command::new("auth <enable or disable>", "Manages authentication")
};

pub(crate) const USER: Command<Run> = Command {
    group: AUTHENTICATION,
    commands: &[
        Command {
            flags: &[
                switch("if-not-exists", "succeed and change nothing if the user exists"),
                flag(
                    "interactive",
                    Kind::Bool,
                    "true",
                    "prompt for the password; if false, read it from standard input",
                ),
                text("new-user-password", "the new user's password"),
                switch(
                    "no-password",
                    "create the user without a password, for client certificate (CN) authentication",
                ),
            ],
            run: Some(auth::USER_ADD),
            ..Command::new("add <user name or user:password> [options]", "Adds a user")
        },
        Command {
            run: Some(auth::USER_DELETE),
            ..Command::new("delete <user name>", "Deletes a user")
        },
        Command {
            flags: &[switch("detail", "also print the permissions of each role")],
            run: Some(auth::USER_GET),
            ..Command::new("get <user name> [options]", "Prints a user's roles")
        },
        Command {
            run: Some(auth::USER_LIST),
            ..Command::new("list", "Lists the users")
        },
        Command {
            flags: &[flag(
                "interactive",
                Kind::Bool,
                "true",
                "prompt for the password; if false, read it from standard input",
            )],
            run: Some(auth::USER_PASSWD),
            ..Command::new("passwd <user name> [options]", "Changes a user's password")
        },
        Command {
            run: Some(auth::USER_GRANT_ROLE),
            ..Command::new("grant-role <user name> <role name>", "Grants a role to a user")
        },
        Command {
            run: Some(auth::USER_REVOKE_ROLE),
            ..Command::new("revoke-role <user name> <role name>", "Revokes a role from a user")
        },
    ],
    ..Command::new("user <subcommand>", "Manages users")
};

pub(crate) const ROLE: Command<Run> = Command {
    group: AUTHENTICATION,
    commands: &[
        Command {
            flags: &[switch("if-not-exists", "succeed and change nothing if the role exists")],
            run: Some(auth::ROLE_ADD),
            ..Command::new("add <role name>", "Adds a role")
        },
        Command {
            run: Some(auth::ROLE_DELETE),
            ..Command::new("delete <role name>", "Deletes a role")
        },
        Command {
            run: Some(auth::ROLE_GET),
            ..Command::new("get <role name>", "Prints a role's permissions")
        },
        Command {
            run: Some(auth::ROLE_LIST),
            ..Command::new("list", "Lists the roles")
        },
        Command {
            flags: PERMISSION_FLAGS,
            run: Some(auth::ROLE_GRANT_PERMISSION),
            ..Command::new(
                "grant-permission [options] <role name> <permission type> <key> [endkey]",
                "Grants a role read, write or readwrite permission on a key or range",
            )
        },
        Command {
            flags: PERMISSION_FLAGS,
            run: Some(auth::ROLE_REVOKE_PERMISSION),
            ..Command::new("revoke-permission <role name> <key> [endkey]", "Revokes a permission from a role")
        },
    ],
    ..Command::new("role <subcommand>", "Manages roles and their permissions")
};

const PERMISSION_FLAGS: &[Flag] = &[
    switch("from-key", "select all keys greater than or equal to the given key, in byte order"),
    switch("prefix", "select all keys with the given prefix"),
];
