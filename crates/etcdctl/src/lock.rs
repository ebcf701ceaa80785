//! The commands `lock` and `elect`. `concurrency` implements their protocol.

use std::process::Command as Process;
use std::time::Duration;

use api::pb::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, RangeResponse};
use bytes::Bytes;
use compat::zap::{Level, field};
use tokio::time::Instant;

use crate::concurrency::{Candidate, Observer};
use crate::exit::{ERROR, Exit, INTERRUPTED, say};
use crate::settings::Session;
use crate::signals::{INTERRUPTIONS, any_of};
use crate::{Context, Run, lease, lines, print, watch};

/// The default TTL of the session's lease, in seconds.
const SESSION_TTL: i64 = 60;

/// A lease, and the background task that renews it.
struct Lease {
    id: i64,
    keeper: tokio::task::JoinHandle<Result<(), api::Status>>,
    /// The earliest time at which the server may expire it.
    valid_until: tokio::sync::watch::Receiver<Instant>,
}

impl Lease {
    async fn new(session: &Session, ttl: i64) -> Result<Lease, Exit> {
        let granted = session.client.lease_grant(&LeaseGrantRequest { ttl, id: 0 }).await?;
        let (client, id) = (session.client.clone(), granted.id);
        let seconds = |ttl: i64| Duration::from_secs(ttl.unsigned_abs());
        let (extend, valid_until) = tokio::sync::watch::channel(Instant::now() + seconds(granted.ttl));
        let keeper = tokio::spawn(async move {
            lease::keep(&client, id, |answer, sent| extend.send(sent + seconds(answer.ttl)).is_ok()).await
        });
        Ok(Lease { id, keeper, valid_until })
    }

    /// Waits until the key is known to be lost, and returns why. While the cluster is unreachable it only warns: a new
    /// leader extends every lease, so the lease may well survive.
    async fn lost(&mut self, session: &Session, mine: &Candidate) -> String {
        let client = session.client.unobserved();
        let deleted = async {
            while mine.deleted(&client).await.is_err() {
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            ended = &mut self.keeper => match ended {
                Ok(Err(error)) => { print::complain(&format!("Warning: failed to renew the lease: {}\n", say(&error))); "the lease cannot be renewed".to_owned() }
                _ => "the lease expired or was revoked".to_owned(),
            },
            () = deleted => "the lease expired or was revoked, or the key was deleted".to_owned(),
            Some(never) = warn_when_overdue(self.valid_until.clone(), mine) => match never {},
        }
    }

    /// Stops the renewals and revokes the lease, which deletes its keys.
    async fn end(self, session: &Session) {
        self.keeper.abort();
        // If the cluster is unreachable, the lease expires instead.
        let _ = session.quick().lease_revoke(&LeaseRevokeRequest { id: self.id }).await;
    }
}

async fn warn_when_overdue(
    mut valid_until: tokio::sync::watch::Receiver<Instant>,
    mine: &Candidate,
) -> Option<std::convert::Infallible> {
    let key = mine.key_text();
    loop {
        let deadline = *valid_until.borrow_and_update();
        match tokio::time::timeout_at(deadline, valid_until.changed()).await {
            Ok(renewed) => renewed.ok()?,
            Err(_) => {
                print::complain(&format!(
                    "Warning: the lease of {key:?} was not renewed within its TTL and may be lost; retrying\n"
                ));
                valid_until.changed().await.ok()?;
                print::complain(&format!("The lease of {key:?} was renewed; it was not lost\n"));
            }
        }
    }
}

/// Enqueues a candidate, and waits until all earlier ones are gone. Then reads its key again, because the lease may
/// have expired meanwhile.
async fn acquire(
    session: &Session,
    name: &[u8],
    value: Bytes,
    lease: &mut Lease,
) -> Result<(Candidate, RangeResponse), Exit> {
    let expired = || Exit::new(ERROR, "session expired while waiting: the lease expired or was revoked");
    let mine = Candidate::stand(&session.client, name, lease.id, value).await?;
    tokio::select! {
        turn = mine.wait_for_turn(&session.client) => turn?,
        _ = lease.lost(session, &mine) => return Err(expired()),
    }
    let answer = session.client.range(&mine.own_key()).await?;
    if answer.kvs.is_empty() {
        Err(expired())
    } else {
        Ok((mine, answer))
    }
}

/// Runs `work`, and fails if SIGINT or SIGTERM arrives first.
async fn unless_interrupted<T>(work: impl Future<Output = Result<T, Exit>>) -> Result<T, Exit> {
    tokio::select! {
        done = work => done,
        _ = any_of(INTERRUPTIONS) => Err(Exit::new(ERROR, "context canceled")),
    }
}

pub const LOCK: Run = |context| Box::pin(lock(context));

async fn lock(mut context: Context) -> Result<(), Exit> {
    let Some(name) = context.bytes(0) else {
        return Err(Exit::arguments(
            "lock takes a lock name argument and an optional command to execute",
        ));
    };
    let session = context.connect().await?;
    let mut ttl = context.flags.int("ttl");
    if ttl <= 0 {
        let text = "WithTTL(): TTL should be > 0, preserving current TTL";
        lines::log(
            Level::Warn,
            "etcd-client",
            line!(),
            text,
            &[field("current-session-ttl", SESSION_TTL)],
        );
        ttl = SESSION_TTL;
    }
    let mut lease = Lease::new(&session, ttl).await?;
    let done = hold(&session, &context, &name, &mut lease).await;
    lease.end(&session).await;
    done
}

/// Acquires the lock. With a command, holds it until that exits, even if interrupted. Otherwise holds it until
/// interrupted.
async fn hold(session: &Session, context: &Context, name: &[u8], lease: &mut Lease) -> Result<(), Exit> {
    let (mine, answer) = unless_interrupted(acquire(session, name, Bytes::new(), lease)).await?;
    let Some((program, arguments)) = context.arguments[1..].split_first() else {
        session.printer().range(&answer)?;
        return tokio::select! {
            _ = lease.lost(session, &mine) => Err(Exit::new(INTERRUPTED, "session expired")),
            _ = any_of(INTERRUPTIONS) => Ok(()),
        };
    };
    let mut process = Process::new(program);
    process
        .args(arguments)
        .env("ETCD_LOCK_KEY", mine.key_text())
        .env("ETCD_LOCK_REV", mine.answer_revision.to_string());
    let mut running = std::pin::pin!(watch::run(process));
    let ended = tokio::select! {
        ended = &mut running => ended,
        reason = lease.lost(session, &mine) => {
            let key = mine.key_text();
            print::complain(&format!("Warning: lost the lock {key:?}: {reason}; the command is still running\n"));
            running.await
        }
    };
    ended.map_err(|(why, status)| Exit::new(status, why))
}

pub const ELECT: Run = |context| Box::pin(elect(context));

async fn elect(mut context: Context) -> Result<(), Exit> {
    let arguments = "elect takes one election name argument and an optional proposal argument";
    let name = match context.arguments.len() {
        1 | 2 => context.bytes(0).unwrap_or_default(),
        _ => return Err(Exit::arguments(arguments)),
    };
    if context.flags.flag("listen") {
        if context.arguments.len() == 2 {
            return Err(Exit::arguments("proposal given but -l is set"));
        }
        let session = context.connect().await?;
        return tokio::select! {
            ended = observe(&session, &name) => ended,
            _ = any_of(INTERRUPTIONS) => Ok(()),
        };
    }
    let Some(proposal) = context.bytes(1) else {
        return Err(Exit::arguments("no proposal argument but -l not set"));
    };
    let session = context.connect().await?;
    let mut lease = Lease::new(&session, SESSION_TTL).await?;
    let done = lead(&session, &name, proposal, &mut lease).await;
    lease.end(&session).await;
    done
}

async fn observe(session: &Session, name: &[u8]) -> Result<(), Exit> {
    let mut observer = Observer::new(&session.client, name);
    loop {
        let kv = observer.next().await?;
        session.printer().range(&RangeResponse {
            kvs: vec![kv],
            ..RangeResponse::default()
        })?;
    }
}

/// Campaigns, then leads until interrupted or until the lease is lost.
async fn lead(session: &Session, name: &[u8], proposal: Bytes, lease: &mut Lease) -> Result<(), Exit> {
    let (mine, answer) = unless_interrupted(acquire(session, name, proposal, lease)).await?;
    session.printer().range(&answer)?;
    tokio::select! {
        _ = lease.lost(session, &mine) => Err(Exit::new(INTERRUPTED, "elect: session expired")),
        _ = any_of(INTERRUPTIONS) => Ok(()),
    }
}
