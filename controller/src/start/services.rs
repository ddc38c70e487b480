//! The gRPC services of a controller, assembled from its components. Their handlers are in `api`.

use std::sync::Arc;

use hearth_node::disk::DiskBudget;
use hearth_node::grpc::Server;
use hearth_proto::internal::v1 as pb;
use pb::backups_server::BackupsServer;
use pb::keys_server::KeysServer;
use pb::segment_store_server::SegmentStoreServer;
use pb::trust_server::TrustServer;
use tonic::service::Routes;

use super::{BlobStores, ControllerComponents};
use crate::api::admin::AdminService;
use crate::api::backup::BackupService;
use crate::api::callers::RecentCallers;
use crate::api::catalog::CatalogService;
use crate::api::code::BlobsService;
use crate::api::control::ControlService;
use crate::api::environments::SecretCipher;
use crate::api::follow::Followers;
use crate::api::forward::ControllerChannels;
use crate::api::keys::KeysService;
use crate::api::operations::Operations;
use crate::api::readers::Readers;
use crate::api::registry::RegistryService;
use crate::api::roles::CredentialIssuer;
use crate::api::sources::SourceReaders;
use crate::api::trust::TrustService;
use crate::backup::StorageClient;
use crate::blobs::BlobPeerService;
use crate::blobs::shares::UploadShares;
use crate::keys::SharedKeys;
use crate::leader;
use crate::mirror::ReplicaChecker;
use crate::options::BlobStoreKind;
use crate::promotion::LearnerPromoter;
use crate::segments::service::SegmentService;
use crate::segments::{SegmentStore, compactor};

/// Largest message that the certificate service accepts. It is small because callers without a
/// certificate can reach that service, and a real certificate request has only a few hundred bytes.
const TRUST_MAX_BYTES: usize = 64 * 1024;
/// Segments on a controller's disk may use its size divided by this number. The limit does not depend
/// on the free space, so that an account that fills the disk cannot evict the logs of others.
const SEGMENTS_DISK_DIVISOR: u64 = 4;

impl ControllerComponents {
    pub(super) fn server(&self, stores: &BlobStores, leader: &leader::LeaderWatch) -> Server {
        let controllers = ControllerChannels::new(
            self.consensus.clone(),
            self.node_env.net.clone(),
            self.identity.clone(),
            self.options.channel.clone(),
        );
        let (message_peers, message_log) = self.message_services(&controllers);
        let operations = self.operations(stores);
        let environments = Arc::clone(&operations.environments);
        let readers = Readers::default();
        let trust = self.trust(operations.clone(), readers.clone());
        let control = ControlService {
            cluster_id: self.options.cluster_id.clone(),
            operations,
            leader: leader.clone(),
            controllers: controllers.clone(),
        };
        let accounts = self.options.accounts;
        let catalog = CatalogService {
            consensus: self.consensus.clone(),
            freshness: self.freshness.clone(),
            limits: pb::AccountLimits {
                concurrency: accounts.concurrency,
                requests_per_unit: accounts.requests_per_unit,
                scale_out: accounts.scale_out,
            },
            metrics: Arc::clone(&self.metrics),
            stop: self.shutdown.token(),
            readers: readers.clone(),
            followers: self.followers(),
            issuer: self.issuer(),
            environments,
            sources: SourceReaders::default(),
            controllers: controllers.clone(),
            clock: self.node_env.clock.clone(),
        };
        let registry = RegistryService::new(
            self.consensus.clone(),
            leader.clone(),
            self.options.worker_labels.clone(),
            self.shutdown.token(),
        );
        let admin = self.admin(leader, readers, controllers);
        let blobs = BlobsService {
            store: Arc::clone(&stores.store),
            consensus: self.consensus.clone(),
            shares: self.upload_shares(),
        };
        let max = self.options.server.max_message_size.as_usize();
        let control = pb::control_server::ControlServer::new(control)
            .max_decoding_message_size(max)
            .max_encoding_message_size(max);
        let registry = pb::worker_registry_server::WorkerRegistryServer::new(registry)
            .max_decoding_message_size(max);
        let routes = Routes::new(self.consensus.peer_service())
            .add_service(BlobPeerService::server_with_state(
                self.options.cluster_id.clone(),
                stores.local.clone(),
                stores.shared.clone(),
                Some(self.consensus.clone()),
            ))
            .add_service(control)
            .add_service(pb::catalog_server::CatalogServer::new(catalog))
            .add_service(registry)
            .add_service(pb::cluster_admin_server::ClusterAdminServer::new(admin))
            .add_service(pb::blobs_server::BlobsServer::new(blobs))
            .add_service(BackupsServer::new(self.backups(stores)))
            .add_service(self.segments(stores))
            .add_service(trust)
            .add_service(self.keys_service())
            .add_service(message_peers)
            .add_service(message_log);
        Server::new(routes, &self.options.server, &self.identity)
    }

    fn admin(
        &self,
        leader: &leader::LeaderWatch,
        readers: Readers,
        controllers: ControllerChannels,
    ) -> AdminService {
        let joining = LearnerPromoter {
            consensus: self.consensus.clone(),
            copies: (self.options.blobs.store == BlobStoreKind::Local).then(|| ReplicaChecker {
                cluster_id: self.options.cluster_id.clone(),
                consensus: self.consensus.clone(),
                controllers: controllers.clone(),
            }),
        };
        let promotions = joining.clone().run(self.shutdown.token());
        self.shutdown.spawn("controllers that join", promotions);
        AdminService {
            consensus: self.consensus.clone(),
            leader: leader.clone(),
            readers,
            messages: self.messages.clone(),
            joining,
            controllers,
        }
    }

    /// Returns the budget of the disk that has the blobs. `None` if they are in an object store.
    fn blob_disk(&self) -> Option<DiskBudget> {
        let is_local = self.options.blobs.store == BlobStoreKind::Local;
        is_local.then(|| DiskBudget::new(&self.options.data_dir.join("blobs")))
    }

    fn upload_shares(&self) -> Option<UploadShares> {
        let blobs = &self.options.blobs;
        let lifetime = blobs.grace.0.saturating_add(blobs.collect_every.0);
        let clock = self.node_env.clock.clone();
        Some(UploadShares::new(self.blob_disk()?, clock, lifetime))
    }

    fn segments(&self, stores: &BlobStores) -> SegmentStoreServer<SegmentService> {
        let mut options = self.options.segments;
        if let Some(disk) = self.blob_disk() {
            let disk_limit = disk.space().total_bytes / SEGMENTS_DISK_DIVISOR;
            options.max_size.0 = options.max_size.0.min(disk_limit);
        }
        let store = Arc::new(SegmentStore::new(
            self.consensus.clone(),
            Arc::clone(&stores.store),
            self.node_env.clock.clone(),
            options,
        ));
        let compacting = compactor::run(Arc::clone(&store), self.shutdown.token());
        self.shutdown.spawn("compactor", compacting);
        SegmentService::server(store, self.upload_shares())
    }

    fn shared_keys(&self) -> SharedKeys {
        let keys = self.keys.as_ref().map(|keeper| keeper.shared());
        keys.unwrap_or_default()
    }

    fn keys_service(&self) -> KeysServer<KeysService> {
        KeysServer::new(KeysService {
            keeper: self.keys.clone(),
            consensus: self.consensus.clone(),
            random: self.node_env.random.clone(),
            region: self.options.region.clone(),
        })
    }

    fn issuer(&self) -> Arc<CredentialIssuer> {
        Arc::new(CredentialIssuer::new(
            &self.options.iam,
            self.shared_keys(),
            &self.options.region,
            self.node_env.clone(),
        ))
    }

    fn followers(&self) -> Followers {
        let followers = Followers::default();
        let (_, changes) = self.consensus.read(|m| m.subscribe());
        let task = followers.clone().run(changes, self.shutdown.token());
        self.shutdown.spawn("followers of functions", task);
        followers
    }

    pub(super) fn backups(&self, stores: &BlobStores) -> BackupService {
        let options = &self.options.backup;
        let storage = (!options.storage_address.is_empty()).then(|| StorageClient {
            net: self.storage_net.clone(),
            address: options.storage_address.clone(),
            token: options.storage_token.clone(),
            has_alternatives: !self.options.machine_dir.as_os_str().is_empty(),
        });
        BackupService {
            messages: self.messages.clone(),
            storage,
            cluster_id: self.options.cluster_id.clone(),
            consensus: self.consensus.clone(),
            clock: self.node_env.clock.clone(),
            store: Arc::clone(&stores.store),
            is_shared: self.options.blobs.store == BlobStoreKind::S3,
            running: stores.backups.clone(),
            keys: self.keys.clone(),
            random: self.node_env.random.clone(),
            stop: self.shutdown.token(),
        }
    }

    fn operations(&self, stores: &BlobStores) -> Operations {
        Operations {
            consensus: self.consensus.clone(),
            clock: self.node_env.clock.clone(),
            random: self.node_env.random.clone(),
            metrics: Arc::clone(&self.metrics),
            blobs: Arc::clone(&stores.store),
            environments: Arc::new(SecretCipher::new(self.shared_keys())),
            state_max_bytes: self.options.raft.state_bytes.0,
        }
    }

    fn trust(&self, operations: Operations, readers: Readers) -> TrustServer<TrustService> {
        let trust = TrustService {
            cluster_id: self.options.cluster_id.clone(),
            tls: self.tls.clone(),
            ca_key: self.options.tls.ca_key.clone(),
            machine_dir: self.options.machine_dir.clone(),
            certificate_life: self.options.tls.certificate_life.0,
            callers: RecentCallers::new(operations.clock.monotonic_ms()),
            operations,
            readers,
            backups: self.backup_metrics.clone(),
        };
        TrustServer::new(trust).max_decoding_message_size(TRUST_MAX_BYTES)
    }
}
