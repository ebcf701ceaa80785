//! A copy of the database that leaves this member: verified as it is read, within the budget for background work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Status;
use backend::{BackendError, Digest, ReadView, VerifiedImage};
use member::{MIN_CHARGE, Urgency};
use parking_lot::Mutex;

use super::{Damage, Local, WorkBudget};
use crate::queues::Client;

struct Pace {
    urgency: Urgency,
    uncharged: Duration,
    /// The end of the pause. Waiting for the receiver is part of it.
    resume_at: Instant,
}

/// Makes copies.
pub(crate) struct Copies {
    pub(super) local: Arc<Local>,
    pub(super) damage: Arc<Damage>,
    pub(super) budget: Arc<WorkBudget>,
}

pub(crate) struct DatabaseCopy {
    source: Arc<Copies>,
    view: ReadView,
    /// Created by the first slice of work, because that reads the file.
    image: Mutex<Option<VerifiedImage>>,
    pace: Mutex<Pace>,
}

impl DatabaseCopy {
    /// A copy of the view's base commit. Prepare it before the first read.
    pub(crate) fn new(source: &Arc<Copies>, view: &ReadView, urgency: Urgency) -> Arc<DatabaseCopy> {
        Arc::new(DatabaseCopy {
            source: source.clone(),
            view: view.committed(),
            image: Mutex::default(),
            pace: Mutex::new(Pace {
                urgency,
                uncharged: Duration::ZERO,
                resume_at: Instant::now(),
            }),
        })
    }

    pub(crate) fn size(&self) -> u64 {
        self.view.image_size()
    }

    pub(crate) fn hurry(&self) {
        self.pace.lock().urgency = Urgency::Hurried;
    }

    /// Runs work for this copy, such as compression, and charges it to the budget.
    pub(crate) fn charge<T>(&self, work: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        let result = work();
        let mut pace = self.pace.lock();
        pace.uncharged += started.elapsed();
        if pace.uncharged >= MIN_CHARGE {
            let took = std::mem::take(&mut pace.uncharged);
            pace.resume_at = pace
                .resume_at
                .max(Instant::now() + self.source.budget.pause_after(took, pace.urgency));
        }
        result
    }

    pub(crate) fn pause(&self) -> Duration {
        self.pace.lock().resume_at.saturating_duration_since(Instant::now())
    }

    /// Blocks for the pause, and then for one slice of work. Damage quarantines this member.
    pub(crate) fn run_blocking<T>(
        &self,
        work: impl FnOnce(&mut VerifiedImage) -> Result<T, BackendError>,
    ) -> Result<T, Status> {
        let mut image = self.image.lock();
        std::thread::sleep(self.pause());
        self.source.damage.check_trusted()?;
        let result = self.charge(|| match &mut *image {
            Some(image) => work(image),
            none => work(none.insert(VerifiedImage::new(&self.view)?)),
        });
        result.map_err(|error| match error {
            BackendError::Image(_) => Status::new(api::Code::Unknown, error.to_string()),
            _ => self.source.damage.read_error(error.into()),
        })
    }

    /// As [`DatabaseCopy::run_blocking`], on the pool for long cold reads. The pause holds no thread.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        client: Client,
        work: impl FnOnce(&mut VerifiedImage) -> Result<T, BackendError> + Send + 'static,
    ) -> Result<T, Status> {
        let (copy, pause) = (self.clone(), self.pause());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.source
            .local
            .pools
            .cold
            .long
            .run(client, move || copy.run_blocking(work))
            .await?
    }

    /// How much to verify before the transfer begins. With known damage that is everything, because the receiver would
    /// otherwise get most of the database with each of its attempts.
    fn bytes_in_advance(&self) -> u64 {
        if self.source.local.backend.damage().is_some() {
            self.size()
        } else {
            1
        }
    }

    pub(crate) fn prepare_blocking(&self) -> Result<Digest, Status> {
        let bytes = self.bytes_in_advance();
        loop {
            if let Some(digest) = self.run_blocking(|image| image.prepare(bytes))? {
                return Ok(digest);
            }
        }
    }

    pub(crate) async fn prepare(self: &Arc<Self>, client: Client) -> Result<Digest, Status> {
        let bytes = self.bytes_in_advance();
        loop {
            if let Some(digest) = self.run(client, move |image| image.prepare(bytes)).await? {
                return Ok(digest);
            }
        }
    }

    pub(crate) fn read_blocking(&self, at: u64, out: &mut [u8]) -> std::io::Result<()> {
        self.run_blocking(|image| image.read(at, out))
            .map_err(|status| std::io::Error::other(status.message))
    }
}
