//! The command `console`, and what it shows of the cluster.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use compat::errno;
use console::Lookup;
use doctor::Evidence;
use serde_json::{Value, json};

use super::usage::{Query, sample};
use super::{Members, examine};
use crate::exit::{ERROR, Exit};
use crate::settings::Settings;
use crate::signals::{TERMINATION_SIGNALS, any_of};
use crate::{Context, Run, past, print};

pub(crate) const CONSOLE: Run = |context| Box::pin(console(context));

struct Cluster {
    members: Members,
    backup: Arc<past::Access>,
}

impl console::Source for Cluster {
    async fn examine(&self, is_quick: bool) -> Evidence {
        examine::examine(&self.members, if is_quick { Duration::ZERO } else { examine::WINDOW }).await
    }

    async fn client(&self) -> Result<(Client, bool), String> {
        self.members.best_client().await
    }

    async fn look_up(&self, client: Client, lookup: Lookup) -> Result<Value, String> {
        past::look_up(client, self.backup.clone(), lookup)
            .await
            .map_err(|exit| exit.message)
    }

    async fn clients(&self, is_by_user: bool, prefix: Bytes) -> Result<Value, String> {
        let query = Query {
            by: if is_by_user { "user" } else { "address" },
            prefix,
            interval: examine::WINDOW,
        };
        let mut usage = sample(&self.members, &query).await?;
        usage.rows.retain(|row| !row.is_empty());
        usage.rows.iter_mut().for_each(|row| row.name = query.label(row));
        Ok(json!(usage))
    }
}

async fn console(mut context: Context) -> Result<(), Exit> {
    let port =
        u16::try_from(context.flags.uint("port")).map_err(|_| Exit::arguments("--port must be at most 65535"))?;
    let settings = Settings::read(&mut context, &[])?;
    let printer = settings.printer;
    let members = Members::new(&context, settings)?;
    members.discover().await;
    members.check_login()?;
    let failed = |error| {
        Exit::new(
            ERROR,
            format!(
                "cannot listen on port {port}: {}; choose another --port, or 0",
                errno::reason(&error)
            ),
        )
    };
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await.map_err(failed)?;
    let mut secret = [0; 16];
    aws_lc_rs::rand::fill(&mut secret)
        .map_err(|_| Exit::new(ERROR, "the kernel gave no random bytes for the token"))?;
    let token = format!("{:032x}", u128::from_le_bytes(secret));
    let url = format!("http://{}/{token}/", listener.local_addr().map_err(failed)?);
    printer.line(&json!({"url": url}), &url);
    print::to_stderr(
        "Open this URL in a browser. Anyone on this host who has it can read what you can. Press Ctrl-C to stop.\n",
    );
    tokio::select! {
        () = console::serve(listener, token, Cluster { members, backup: past::Access::new(context.flags) }) => {}
        _ = any_of(TERMINATION_SIGNALS) => {}
    }
    Ok(())
}
