//! Eventually consistent reads. They are ordinary reads while the primary responds, and go to a
//! standby while it does not.

use std::pin::pin;
use std::sync::Arc;

use hearth_node::blocking;
use tracing::debug;

use super::postgres::standby::PATIENCE;
use super::transaction::Access;
use super::{Engine, Store, StoreError, Transaction};

impl Store {
    /// Like [`Self::read`], but during a failover the snapshot may lack the last seconds' writes.
    pub(crate) async fn read_eventually<T, E>(
        &self,
        owner: &str,
        work: impl Fn(&Transaction<'_>) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        let Engine::Postgres(postgres) = &self.0.engine else {
            return self.read(owner, work).await;
        };
        let work = Arc::new(work);
        if postgres.prefers_standby()
            && let Some(result) = Box::pin(self.read_standby(owner, Arc::clone(&work))).await
        {
            return result;
        }

        let own_work = Arc::clone(&work);
        let mut primary = pin!(self.read(owner, move |tx| own_work(tx)));
        let standby = async {
            loop {
                tokio::time::sleep(PATIENCE).await;
                if postgres.is_silent()
                    && let Some(result) =
                        Box::pin(self.read_standby(owner, Arc::clone(&work))).await
                {
                    return result;
                }
            }
        };
        tokio::select! {
            biased;
            result = &mut primary => result,
            result = standby => result,
        }
    }

    /// Returns `None` if no standby has served the read.
    async fn read_standby<T, E>(
        &self,
        owner: &str,
        work: Arc<impl Fn(&Transaction<'_>) -> Result<T, E> + Send + Sync + 'static>,
    ) -> Option<Result<T, E>>
    where
        T: Send + 'static,
        E: From<StoreError> + Send + 'static,
    {
        let turn = tokio::time::timeout(PATIENCE, self.0.standby_readers.acquire(owner)).await;
        // Harmless: the read waits for the primary instead.
        let (store, turn) = (self.clone(), turn.ok()?);
        let attempt = blocking::run(move || {
            let _turn = turn;
            store.attempt(Access::Standby, |tx| work(tx))
        });
        match attempt.await {
            Ok((result, false)) => Some(result),
            _ => {
                debug!("no standby of the storage's database serves reads");
                None
            }
        }
    }

    /// Whether the database has had no primary for less time than a failover may take, and has a
    /// standby that can become the next. Call it after a transaction has failed.
    pub(crate) async fn is_failing_over(&self, error: &StoreError) -> bool {
        match (&self.0.engine, error) {
            (Engine::Postgres(postgres), StoreError::Unavailable(_)) if !postgres.is_outage() => {
                Box::pin(postgres.has_standby()).await
            }
            _ => false,
        }
    }
}
