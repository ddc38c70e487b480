//! Group commit for SQLite. Writes that arrive during a commit share the next one, each in a
//! savepoint of its own. So they cost one sync together, and none sees a result before it is durable.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use hearth_node::blocking;
use hearth_node::slots::Slot;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::sqlite::Sqlite;
use super::transaction::{Access, Effects, Session};
use super::{BACKGROUND, BoxSession, Lock, Store, StoreError, Transaction, Value, internal};

/// The writes that may wait or run. It is also the size of the largest batch.
pub(super) const WRITES_MAX: usize = 64;
/// A batch takes no further write after this time, so that slow writes delay few others.
const OPEN_MAX_MS: u64 = 5;

/// A write of any type.
trait Job: Send {
    /// Does the work, and keeps its result. Returns whether it has succeeded.
    fn run(&mut self, tx: &Transaction<'_>) -> bool;

    /// Sends the result, unless the store has failed.
    fn complete(self: Box<Self>, failure: Option<StoreError>);
}

struct Write<T, E, W> {
    work: W,
    result: Option<Result<T, E>>,
    sender: oneshot::Sender<Result<T, E>>,
    _turn: Slot,
}

impl<T, E, W> Job for Write<T, E, W>
where
    T: Send,
    E: From<StoreError> + Send,
    W: FnMut(&Transaction<'_>) -> Result<T, E> + Send,
{
    fn run(&mut self, tx: &Transaction<'_>) -> bool {
        let result = catch_unwind(AssertUnwindSafe(|| (self.work)(tx)));
        let result = result.unwrap_or_else(|_| Err(internal("a transaction panicked").into()));
        self.result.insert(result).is_ok()
    }

    fn complete(self: Box<Self>, failure: Option<StoreError>) {
        // The work may own a reservation of space, which must be free before the response.
        drop(self.work);
        if let Some(result) = failure.map(|error| Err(error.into())).or(self.result) {
            // Harmless: the caller is gone.
            let _ = self.sender.send(result);
        }
    }
}

/// The writes that wait. Their owners take turns.
#[derive(Default)]
pub(super) struct WriteQueue(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    owners: VecDeque<(String, VecDeque<Box<dyn Job>>)>,
    /// Whether a thread executes the writes. It ends when there are none.
    has_writer: bool,
}

impl WriteQueue {
    /// Adds a write. Returns whether the caller must start the writer.
    fn push(&self, owner: &str, job: Box<dyn Job>) -> bool {
        let mut waiting = self.0.lock();
        match waiting.owners.iter_mut().find(|(name, _)| name == owner) {
            Some((_, jobs)) => jobs.push_back(job),
            None => waiting.owners.push_back((owner.to_owned(), [job].into())),
        }
        !std::mem::replace(&mut waiting.has_writer, true)
    }

    /// Returns the next write. Background work is slow, so it can only be the first of a batch.
    fn pop(&self, is_first: bool) -> Option<Box<dyn Job>> {
        let mut waiting = self.0.lock();
        if is_first {
            waiting.has_writer = !waiting.owners.is_empty();
        } else if waiting.owners.front()?.0 == BACKGROUND {
            return None;
        }
        let (owner, mut jobs) = waiting.owners.pop_front()?;
        let job = jobs.pop_front();
        if !jobs.is_empty() {
            waiting.owners.push_back((owner, jobs));
        }
        job
    }
}

/// The transaction of a batch.
struct Batch<'a> {
    /// An error means that SQLite has rolled back all its writes.
    session: Result<BoxSession<'a>, StoreError>,
    frees_space: bool,
    /// The effects of its successful writes.
    effects: Vec<Effects>,
}

/// The session of one write in a batch.
struct Savepoint<'a, 'b> {
    batch: &'b mut Batch<'a>,
    keeps_changes: bool,
}

impl<'a> Batch<'a> {
    fn session(&mut self) -> Result<&mut BoxSession<'a>, StoreError> {
        self.session.as_mut().map_err(|error| error.clone())
    }

    fn control(&mut self, sql: &str) {
        if let Err(error) = self.session().and_then(|one| one.execute(sql, Vec::new())) {
            self.session = Err(error);
        }
    }
}

impl Session for Savepoint<'_, '_> {
    fn lock(&mut self, _: Lock) {}

    fn execute(&mut self, sql: &str, params: Vec<Value>) -> Result<(), StoreError> {
        self.batch.session()?.execute(sql, params)
    }

    fn query(&mut self, sql: &str, params: Vec<Value>) -> Result<Vec<Vec<Value>>, StoreError> {
        self.batch.session()?.query(sql, params)
    }

    fn commit(mut self: Box<Self>, frees_space: bool) -> Result<(), StoreError> {
        self.batch.frees_space |= frees_space;
        self.keeps_changes = true;
        Ok(())
    }

    fn rollback(self: Box<Self>) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Drop for Savepoint<'_, '_> {
    fn drop(&mut self) {
        if !self.keeps_changes {
            self.batch.control("ROLLBACK TO write");
        }
        self.batch.control("RELEASE write");
    }
}

impl Store {
    /// Does `work` in the next batch of `owner`'s turn.
    pub(super) async fn write_in_batch<T, E>(
        &self,
        owner: &str,
        _turn: Slot,
        work: impl FnMut(&Transaction<'_>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        let job = Write {
            work,
            result: None,
            sender,
            _turn,
        };
        if self.0.writes.push(owner, Box::new(job)) {
            let store = self.clone();
            tokio::spawn(blocking::run(move || store.write_batches()));
        }
        result.await.map_err(internal)?
    }

    /// Executes batches until no write waits. This function blocks.
    fn write_batches(&self) {
        let super::Engine::Sqlite(sqlite) = &self.0.engine else {
            return;
        };
        let (queue, clock) = (&self.0.writes, &self.0.node_env.clock);
        while let Some(first) = queue.pop(true) {
            let closes_ms = clock.monotonic_ms() + OPEN_MAX_MS;
            let is_open = || clock.monotonic_ms() < closes_ms;
            let more = std::iter::from_fn(|| is_open().then(|| queue.pop(false))?);
            // A write that fills the disk must not fail a deletion beside it.
            for job in self.write_batch(sqlite, first, more) {
                self.write_batch(sqlite, job, std::iter::empty());
            }
        }
    }

    /// Executes and completes some writes. If several fail together, it returns them instead.
    fn write_batch(
        &self,
        sqlite: &Sqlite,
        first: Box<dyn Job>,
        more: impl Iterator<Item = Box<dyn Job>>,
    ) -> Vec<Box<dyn Job>> {
        let mut batch = Batch {
            session: sqlite.begin(Access::Write),
            frees_space: false,
            effects: Vec::new(),
        };
        let mut done = Vec::new();
        for mut job in std::iter::once(first).chain(more) {
            let failure = self.run_job(&mut batch, &mut *job).err();
            done.push((job, failure));
            if batch.session.is_err() {
                break;
            }
        }

        let committed = batch.session.and_then(|one| one.commit(batch.frees_space));
        for effects in &batch.effects {
            match committed {
                Ok(()) => self.0.changes.publish(effects.topics),
                // Harmless: below, each job is run again or gets the error.
                Err(_) => self.record_bytes(effects, -1),
            }
        }
        if committed.is_err() && done.len() > 1 {
            return done.into_iter().map(|(job, _)| job).collect();
        }
        for (job, failure) in done {
            job.complete(failure.or_else(|| committed.clone().err()));
        }
        Vec::new()
    }

    fn run_job(&self, batch: &mut Batch<'_>, job: &mut dyn Job) -> Result<(), StoreError> {
        batch.control("SAVEPOINT write");
        batch.session()?;
        let tx = Transaction::new(Box::new(Savepoint {
            batch,
            keeps_changes: false,
        }));
        let has_succeeded = job.run(&tx);
        let effects = tx.finish(has_succeeded)?;
        // The bytes count at once, so that the next write of the batch cannot exceed a quota.
        self.record_bytes(&effects, 1);
        batch.effects.push(effects);
        Ok(())
    }
}
