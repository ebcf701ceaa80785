//! Loads and mistakes that are no failure of a host, but that a cluster must bear or the doctor must name.

use std::io::{Read, Write};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use api::pb::etcdserverpb as pb;
use testkit::member::Signal;
use testkit::network::address;
use tokio::task::JoinSet;

use super::catalogue::Kind;
use super::injection::Injection;
use super::links::rejecting;
use crate::hosts::journal::{Effect, Span};
use crate::hosts::site::{OpenSpan, Part, lock};

const UNUSED_HOST: u8 = 9;
const LONG_TIMEOUT: Option<Duration> = Some(Duration::from_secs(30));

pub(crate) fn put(key: impl Into<String>, value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into().into(),
        value: vec![b'x'; value_bytes].into(),
        ..Default::default()
    }
}

impl Injection<'_> {
    pub(crate) fn cause_condition(&self) -> anyhow::Result<()> {
        let (site, host) = (self.site, self.target());
        let span = self.begin(Span::new(Effect::None, &[host]));
        match self.step.kind {
            Kind::Wait => self.hold(),
            Kind::FrequentCompactions => self.hold_repeating(1, Duration::from_secs(1), || self.compact_all()),
            Kind::Flood => {
                let _writers = self.start_writers(500, 3000, usize::MAX);
                self.hold();
            }
            Kind::LargeWrites => self.hold_repeating(1, Duration::from_millis(30), || {
                // Other faults can fail the call.
                let _ = site.call_any(async |client| client.put(&put("/bulk/key", 20_000)).await);
            }),
            Kind::LargeReads => self.read_much(host)?,
            Kind::SlowWatcher => self.watch_without_reading(host)?,
            Kind::WrongPeerUrl => self.register_wrong_url(host, &span)?,
            kind => {
                self.change_once(kind, host)?;
                self.hold();
            }
        }
        Ok(())
    }

    fn change_once(&self, kind: Kind, host: u8) -> anyhow::Result<()> {
        let site = self.site;
        match kind {
            Kind::GrowingDatabase => self.grow_database(host),
            Kind::LongHistory => {
                site.block_on(self.start_writers(200, 5, 255).join_all());
                Ok(())
            }
            Kind::UnstartedMember => site.retry("member add", || {
                let url = site.profile().peer_url(UNUSED_HOST);
                site.etcdctl(&format!("member add absent --learner --peer-urls={url}")).map(drop)
            }),
            Kind::StrayMember => {
                let _claim = site.claim(host, &[Part::Process])?;
                site.stop(host, Signal::KILL)?;
                let mut host = site.host(host);
                host.is_stray = true;
                Ok(host.erase()?)
            }
            Kind::ExpiringCertificate => Ok(lock(&site.pki).issue_expiring(host, Duration::from_hours(10 * 24))?),
            Kind::LostBackupTarget => {
                site.retry("a restorable backup", || site.etcdctl_at([host], "backup status"))?;
                Ok(std::fs::rename(site.dir.join("backup"), site.dir.join("unmounted"))?)
            }
            _ => bail!("{} has no implementation", kind.name()),
        }
    }

    /// Other faults can fail it.
    fn compact_all(&self) {
        let bystander = self.site.bystander();
        let Ok(revision) = self.site.revision_at(bystander) else { return };
        self.history.allow_compaction(revision);
        let request = pb::CompactionRequest { revision, physical: false };
        let _ = self.site.call(bystander, async |client| client.compact(&request).await);
    }

    /// The writers use all members, and end when the result is dropped.
    fn start_writers(&self, count: usize, value_bytes: usize, puts_each: usize) -> JoinSet<()> {
        let mut writers = JoinSet::new();
        for (number, host) in self
            .site
            .roster()
            .into_iter()
            .collect::<Vec<_>>()
            .into_iter()
            .cycle()
            .take(count)
            .enumerate()
        {
            let client = self.site.control(host).with_timeout(LONG_TIMEOUT);
            let request = put(format!("/flood/{number}"), value_bytes);
            let write = async move {
                for _ in 0..puts_each {
                    let _ = client.put(&request).await;
                }
            };
            writers.spawn_on(write, self.site.runtime());
        }
        writers
    }

    fn put_at(&self, host: u8, numbers: std::ops::Range<usize>, value_bytes: usize) -> anyhow::Result<()> {
        let client = self.site.control(host).with_timeout(LONG_TIMEOUT);
        for number in numbers {
            self.site.block_on(client.put(&put(format!("/data/{number}"), value_bytes)))?;
        }
        Ok(())
    }

    fn read_much(&self, host: u8) -> anyhow::Result<()> {
        self.put_at(host, 0..90, 200_000)?;
        let request = pb::RangeRequest {
            key: "/data/".into(),
            range_end: "/data0".into(),
            ..Default::default()
        };
        let client = self.site.control(host).with_timeout(LONG_TIMEOUT);
        let read = || self.site.block_on(client.range(&request));
        read().and_then(|_| read())?;
        self.hold_repeating(1, Duration::from_millis(700), || drop(read()));
        Ok(())
    }

    /// It uses the JSON gateway, because a gRPC library would buffer the events.
    fn watch_without_reading(&self, host: u8) -> anyhow::Result<()> {
        const EVERYTHING: &str = r#"{"create_request":{"key":"AA==","range_end":"AA=="}}"#;
        let mut stream = std::net::TcpStream::connect((address(host), 2379))?;
        let length = EVERYTHING.len();
        write!(
            stream,
            "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{EVERYTHING}"
        )?;
        stream.read_exact(&mut [0])?;
        self.put_at(host, 0..900, 20_000)?;
        self.hold();
        Ok(())
    }

    fn grow_database(&self, host: u8) -> anyhow::Result<()> {
        let has_grown = || {
            let status = self.site.call(host, async |client| client.status(&pb::StatusRequest {}).await)?;
            ensure!(status.db_size > 17_000_000, "the database has {} bytes", status.db_size);
            Ok(())
        };
        // On a slow machine, the same values take more commits, and their free pages count too.
        for number in (0..170).take_while(|_| has_grown().is_err()) {
            self.put_at(host, number..number + 1, 100_000)?;
        }
        self.site.retry("the file to grow", has_grown)
    }

    /// It also ends the open connections, as the next restart would.
    fn register_wrong_url(&self, host: u8, span: &OpenSpan) -> anyhow::Result<()> {
        let site = self.site;
        let id = site.member_at(host)?.context("it is no member")?.id;
        site.etcdctl(&format!(
            "member update {id:x} --peer-urls={}",
            site.profile().url(format!("{}:2390", address(host)))
        ))?;
        span.impair(site.all_hosts().into_iter().map(|peer| (peer, host)).collect(), rejecting());
        self.hold();
        Ok(())
    }
}
