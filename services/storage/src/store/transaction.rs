//! A transaction, and the SQL that both engines understand.
//!
//! Parameters are `$1`, `$2` and so on. `next_id()` returns a number that is larger than all that
//! it returned before, on any server. Numbers do not commit in their order: see
//! [`Store::barrier`](super::Store::barrier). Text and bytes compare byte by byte. A sum needs
//! `CAST(... AS BIGINT)`. Every statement must be served by an index and have a bounded result.

use std::cell::RefCell;
use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};

use super::usage::{self, Amount, Resource};
use super::{BoxSession, FromRow, StoreError, Value, changes, params};

/// The number of rows whose sizes [`Transaction::page`] reads first.
const FIRST_SIZES: usize = 128;

/// The kind of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
    /// Reading for a long time.
    Export,
    /// Reading that may miss the latest writes.
    Monitor,
    /// The same on a standby.
    Standby,
}

/// A transaction of an engine. Dropping it rolls it back.
pub(super) trait Session {
    fn lock(&mut self, lock: Lock);

    /// Runs a statement now, or together with the next call.
    fn execute(&mut self, sql: &str, params: Vec<Value>) -> Result<(), StoreError>;

    fn query(&mut self, sql: &str, params: Vec<Value>) -> Result<Vec<Vec<Value>>, StoreError>;

    /// Tries to continue on the same snapshot after [`StoreError::Damaged`], and returns whether it can.
    fn recover(&mut self) -> bool {
        false
    }

    /// `frees_space` tells that the transaction has deleted more than it has added.
    fn commit(self: Box<Self>, frees_space: bool) -> Result<(), StoreError>;

    /// Ends a transaction without a change. Fails if what it read may have been outdated.
    fn rollback(self: Box<Self>) -> Result<(), StoreError>;
}

/// A lock on a name, which a transaction holds until it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lock {
    pub(super) key: i64,
    pub(super) is_shared: bool,
}

impl Lock {
    /// The most locks that a request should take for single items. A request with more takes the
    /// exclusive lock of their table or bucket, because PostgreSQL has room for 64 per connection.
    pub(crate) const ITEMS_MAX: usize = 32;

    pub(crate) fn exclusive(name: impl AsRef<[u8]>) -> Self {
        let mut key = [0; 8];
        key.copy_from_slice(&digest(&SHA256, name.as_ref()).as_ref()[..8]);
        Self {
            key: i64::from_be_bytes(key),
            is_shared: false,
        }
    }

    pub(crate) fn shared(name: impl AsRef<[u8]>) -> Self {
        Self {
            is_shared: true,
            ..Self::exclusive(name)
        }
    }
}

/// The changes outside the database that a commit causes.
#[derive(Debug, Default)]
pub(super) struct Effects {
    usage: BTreeMap<Resource, Amount>,
    /// A bit for each channel of `changes`.
    pub(super) topics: u64,
}

impl Effects {
    pub(super) fn bytes_by_owner(&self) -> impl Iterator<Item = (&str, i64)> {
        let all = self
            .usage
            .iter()
            .filter(|(resource, _)| !resource.owner.is_empty());
        all.map(|(resource, amount)| (resource.owner.as_str(), amount.bytes))
    }
}

/// A query whose result is limited by its size.
#[derive(Debug)]
pub(crate) struct Page<'a> {
    pub(crate) columns: &'a str,
    /// An expression for the bytes of a row, which does not read its large columns.
    pub(crate) size: &'a str,
    /// `FROM ... WHERE ... ORDER BY ...`.
    pub(crate) source: &'a str,
    pub(crate) params: Vec<Value>,
    pub(crate) rows_max: usize,
    /// The page ends with the row that exceeds this size.
    pub(crate) bytes_max: u64,
}

/// An open transaction. After an error, all its statements fail and it does not commit. Only an
/// export continues after [`StoreError::Damaged`].
pub(crate) struct Transaction<'a>(RefCell<State<'a>>);

struct State<'a> {
    session: Result<BoxSession<'a>, StoreError>,
    has_written: bool,
    effects: Effects,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(session: BoxSession<'a>) -> Self {
        Self(RefCell::new(State {
            session: Ok(session),
            has_written: false,
            effects: Effects::default(),
        }))
    }

    fn with_session<T>(
        &self,
        work: impl FnOnce(&mut BoxSession<'a>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut state = self.0.borrow_mut();
        let session = state.session.as_mut().map_err(|error| error.clone())?;
        match work(session) {
            Err(error @ StoreError::Damaged(_)) if session.recover() => Err(error),
            result => result.inspect_err(|error| state.session = Err(error.clone())),
        }
    }

    /// Takes locks before the next statement. One call sorts its locks. Several calls must have the
    /// same order in all transactions, such as tables before items, and must not repeat a name.
    pub(crate) fn lock(&self, locks: impl IntoIterator<Item = Lock>) {
        let mut locks: Vec<Lock> = locks.into_iter().collect();
        // Of two locks on one name, the exclusive one sorts first and stays.
        locks.sort_unstable();
        locks.dedup_by_key(|lock| lock.key);
        // Harmless: the next statement returns the error.
        if let Ok(session) = &mut self.0.borrow_mut().session {
            locks.into_iter().for_each(|lock| session.lock(lock));
        }
    }

    /// Returns the rows of a `SELECT`.
    pub(crate) fn query<R: FromRow>(
        &self,
        sql: &str,
        params: Vec<Value>,
    ) -> Result<Vec<R>, StoreError> {
        let rows = self.with_session(|session| session.query(sql, params))?;
        rows.into_iter().map(R::from_row).collect()
    }

    /// Returns the row of a `SELECT` that has at most one.
    pub(crate) fn first<R: FromRow>(
        &self,
        sql: &str,
        params: Vec<Value>,
    ) -> Result<Option<R>, StoreError> {
        Ok(self.query(sql, params)?.into_iter().next())
    }

    /// Returns the first rows of a query, and whether it stopped at a limit.
    pub(crate) fn page<R: FromRow>(&self, page: Page<'_>) -> Result<(Vec<R>, bool), StoreError> {
        let select = |columns: &str, limit: usize| {
            let sql = format!(
                "SELECT {columns} {} LIMIT ${}",
                page.source,
                page.params.len() + 1
            );
            (sql, [page.params.clone(), params![limit]].concat())
        };
        let mut limit = page.rows_max.min(FIRST_SIZES);
        let (count, is_cut) = loop {
            let (sql, params) = select(page.size, limit);
            let sizes = self.query::<(u64,)>(&sql, params)?;
            let mut bytes = 0;
            let exceeds = |(size,): &(u64,)| {
                bytes += size;
                bytes > page.bytes_max
            };
            if let Some(last) = sizes.iter().position(exceeds) {
                break (last + 1, true);
            }
            if sizes.len() < limit || limit == page.rows_max {
                break (sizes.len(), sizes.len() == page.rows_max);
            }
            let factor = usize::try_from(page.bytes_max / bytes.max(1)).unwrap_or(usize::MAX);
            limit = page
                .rows_max
                .min(limit.saturating_mul(factor.saturating_add(1)));
        };
        if count == 0 {
            return Ok((Vec::new(), is_cut));
        }
        let (sql, params) = select(page.columns, count);
        Ok((self.query(&sql, params)?, is_cut))
    }

    /// Runs a statement that changes rows. It may be sent with the next query or the commit, and
    /// then fails there.
    pub(crate) fn execute(&self, sql: &str, params: Vec<Value>) -> Result<(), StoreError> {
        self.0.borrow_mut().has_written = true;
        self.with_session(|session| session.execute(sql, params))
    }

    /// Runs a statement that changes rows, and returns those of its `RETURNING` clause, which must
    /// have all changed rows.
    pub(crate) fn modify<R: FromRow>(
        &self,
        sql: &str,
        params: Vec<Value>,
    ) -> Result<Vec<R>, StoreError> {
        let rows = self.query(sql, params)?;
        self.0.borrow_mut().has_written |= !rows.is_empty();
        Ok(rows)
    }

    /// Returns a new number of `next_id()`. It is unique if the transaction commits a change.
    pub(crate) fn next_id(&self) -> Result<i64, StoreError> {
        let row = self.first::<(i64,)>("SELECT next_id()", params![])?;
        row.map(|(id,)| id)
            .ok_or_else(|| super::internal("next_id() has no result"))
    }

    /// Adds to the usage of a resource when the transaction commits. Both numbers may be negative.
    pub(crate) fn count(&self, resource: &Resource, items: i64, bytes: i64) {
        let mut state = self.0.borrow_mut();
        let amount = state.effects.usage.entry(resource.clone()).or_default();
        amount.items += items;
        amount.bytes += bytes;
    }

    /// Sets the usage of a resource to zero. No other transaction may be changing the resource.
    pub(crate) fn uncount(&self, resource: &Resource) -> Result<(), StoreError> {
        let Amount { items, bytes } = usage::of(self, resource)?;
        self.0.borrow_mut().effects.usage.remove(resource);
        self.count(resource, -items, -bytes);
        Ok(())
    }

    /// Wakes those who [watch](super::Store::watch) a topic when the transaction commits.
    pub(crate) fn notify(&self, topic: &str) {
        self.0.borrow_mut().effects.topics |= changes::bit(topic);
    }

    pub(super) fn finish(self, commits: bool) -> Result<Effects, StoreError> {
        let mut effects = std::mem::take(&mut self.0.borrow_mut().effects);
        if !commits {
            effects = Effects::default();
        }
        for (resource, amount) in &effects.usage {
            usage::add(&self, resource, *amount)?;
        }
        let state = self.0.into_inner();
        if commits && state.has_written {
            let bytes: i64 = effects.usage.values().map(|amount| amount.bytes).sum();
            state.session?.commit(bytes <= 0)?;
        } else {
            state.session?.rollback()?;
        }
        Ok(effects)
    }
}
