//! The tasks that run as long as a worker does.

use std::sync::Arc;
use std::time::Duration;

use hearth_node::NodeEnv;
use hearth_node::clock::tick;
use hearth_node::health::Health;

use super::Worker;
use crate::controllers::Controllers;
use crate::logs::rules;
use crate::options::Options;
use crate::upload::Uploader;
use crate::{catalog, disk, session};

/// The time between two checks for idle sandboxes and deleted functions.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The time between two reconciliations of the provisioned concurrency sandboxes, while the worker
/// has any provisioned concurrency.
const PROVISION_EVERY: Duration = Duration::from_millis(100);

impl Worker {
    /// Starts the tasks that maintain the worker's own resources.
    pub(super) fn spawn_maintenance(&self, options: &Options) {
        let engine = Arc::clone(&self.engine);
        let token = self.streams.clone();
        self.shutdown.spawn("sweep", async move {
            loop {
                tokio::select! {
                    () = token.cancelled() => return,
                    () = tick(&engine.node_env.clock, SWEEP_EVERY) => engine.sweep(),
                }
            }
        });
        let (engine, token) = (Arc::clone(&self.engine), self.streams.clone());
        self.shutdown.spawn("memory and /tmp", async move {
            let watching = futures::future::join(engine.watch_memory(), engine.watch_scratch());
            token.run_until_cancelled(watching).await;
        });
        if let Some(exporter) = self.engine.logs.span_exporter.clone() {
            // The session ends after the last sandbox has exited.
            let token = self.session.clone();
            let exporting = async move { exporter.run(token.cancelled()).await };
            self.shutdown.spawn("span export", exporting);
        }
        let runtimes = Arc::clone(&self.engine.sources.runtimes);
        let watching = runtimes.watch(self.streams.clone());
        self.shutdown.spawn("runtimes", watching);
        let (engine, token) = (Arc::clone(&self.engine), self.shutdown.token());
        self.shutdown
            .spawn("prepared_pool", engine.fill_prepared_pool(token));
        let building = Arc::clone(&self.engine).build_start_caches(self.shutdown.token());
        self.shutdown.spawn("start_caches", building);
        let (engine, token) = (Arc::clone(&self.engine), self.streams.clone());
        let watching = disk::watch(engine, options.data_dir.clone(), token);
        self.shutdown.spawn("disk", watching);
        let keeping = Arc::clone(&self.engine).run_metrics_writer(self.streams.clone());
        self.shutdown.spawn("metrics", keeping);
        let (engine, token) = (Arc::clone(&self.engine), self.streams.clone());
        self.shutdown.spawn("freezer", async move {
            let after_us = engine.settings.freeze_after_us;
            tokio::select! {
                () = token.cancelled() => {}
                () = engine.shared.freezer.run(&engine.node_env.clock, after_us) => {}
            }
        });
        let (engine, token) = (Arc::clone(&self.engine), self.streams.clone());
        self.shutdown.spawn("provisioned concurrency", async move {
            loop {
                let has_some = engine.reconcile_provisioned();
                let pause = if has_some {
                    PROVISION_EVERY
                } else {
                    SWEEP_EVERY
                };
                tokio::select! {
                    () = token.cancelled() => return,
                    () = tick(&engine.node_env.clock, pause) => {}
                    () = engine.gates.provisioned_granted.notified() => {}
                }
            }
        });
    }

    /// Starts the tasks that talk to the controllers.
    pub(super) fn follow(
        &self,
        options: &Options,
        node_env: &NodeEnv,
        controllers: Controllers,
        health: Health,
    ) {
        let (engine, ended) = (Arc::clone(&self.engine), self.session.clone());
        self.shutdown.spawn("network interfaces", async move {
            let sources = &engine.sources;
            sources.interfaces.follow(&sources.catalog, ended).await;
        });
        let (engine, known, token) = (
            Arc::clone(&self.engine),
            controllers.clone(),
            self.streams.clone(),
        );
        self.shutdown.spawn("runtime archives", async move {
            token
                .run_until_cancelled(engine.sources.installer.follow_archives(&known))
                .await;
        });
        if let Some(dir) = options.development_dir.clone() {
            let following = Arc::clone(&self.engine).follow_development(dir, self.streams.clone());
            self.shutdown.spawn("development", following);
        }
        if let Some(store) = self.engine.logs.store() {
            let (store, node_env) = (store.clone(), node_env.clone());
            let ruling = rules::follow(store, controllers.clone(), node_env, self.streams.clone());
            self.shutdown.spawn("rules of logs", ruling);
        }
        if options.logs.enabled || options.metrics.enabled {
            let uploader = Uploader::new(Arc::clone(&self.engine), controllers.clone(), options);
            self.shutdown
                .spawn("uploads", uploader.run(self.session.clone()));
        }
        let following = catalog::follow(
            self.engine.sources.catalog.clone(),
            controllers.clone(),
            options.node_id,
            node_env.clone(),
            self.streams.clone(),
        );
        self.shutdown.spawn("catalog", following);
        let info = session::WorkerInfo {
            node_id: options.node_id,
            addr: options
                .advertise
                .clone()
                .unwrap_or_else(|| self.addr.to_string()),
            memory_mib: options.offered_mib(),
            labels: self.engine.settings.labels.clone(),
            lease_ms: options.lease.as_millis(),
        };
        let registering = session::run(
            Arc::clone(&self.engine),
            controllers,
            info,
            health,
            self.session.clone(),
        );
        self.shutdown.spawn("session", registering);
    }
}
