//! The connection to a topic of Apache Kafka.
//!
//! Kafka's consumer groups are not used, because Hearth's controller leader assigns each topic to a
//! gateway, and Hearth's replicated store holds the position in each partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use hearth_core::ids::UnixMs;
use rskafka::BackoffConfig;
use rskafka::chrono::{DateTime, Utc};
use rskafka::client::error::{Error as ClientError, ProtocolError};
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::client::{Client, ClientBuilder, Credentials, SaslConfig};
use rskafka::record::{Record, RecordAndOffset};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use rustls_platform_verifier::BuilderVerifierExt as _;
use tokio::sync::Mutex;

use crate::mapping::stream::{KafkaRecord, KafkaTopic, Shard, ShardPosition};
use crate::mapping::{Filters, Mapping};
use crate::sources::access::{AccessError, SecretReader, describe_error, read_ca_certificates};
use crate::sources::brokers::BrokerOptions;
use crate::sources::stream::client::{RECORDS_WAIT, RecordPage};

/// The response timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the Kafka client library retries a request by itself. After that, the caller retries.
const RETRY: Duration = Duration::from_secs(3);
/// The maximum bytes per fetch. A larger record is returned alone.
const FETCH_BYTES: i32 = 4 << 20;
/// The response size limit. Kafka's own limit for a record is 1 MB unless the operator changed it.
const RESPONSE_MAX_BYTES: usize = 64 << 20;
/// The types of source access configuration whose value is the ARN of a secret.
const LOGINS: [&str; 5] = [
    "BASIC_AUTH",
    "SASL_SCRAM_256_AUTH",
    "SASL_SCRAM_512_AUTH",
    "CLIENT_CERTIFICATE_TLS_AUTH",
    "SERVER_ROOT_CA_CERTIFICATE",
];

/// The reason why a topic cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum TopicError {
    #[error("{}", describe_error(.0))]
    Client(Box<ClientError>),
    #[error("{}", describe_error(&"The cluster does not respond."))]
    NoResponse,
    #[error("The cluster has no topic {0}, or the user may not see it.")]
    NoTopic(String),
    #[error("Hearth does not support the Kafka authentication type {0}.")]
    NoLogin(String),
    #[error("The stored position {0} is not a Kafka offset. Create the mapping again.")]
    InvalidOffset(String),
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Access(#[from] AccessError),
    #[error("Provided certificate or private key is invalid. {0}")]
    Tls(#[from] rustls::Error),
}

impl TopicError {
    /// Whether the error says that the partition does not have the requested offset. Either the
    /// offset is too old, or the topic was recreated with the same name.
    pub(super) fn is_position_not_found(&self) -> bool {
        let Self::Client(error) = self else {
            return false;
        };
        matches!(
            **error,
            ClientError::ServerError {
                protocol_error: ProtocolError::OffsetOutOfRange,
                ..
            }
        )
    }

    /// Whether the connection still works despite the error.
    fn is_connection_usable(&self) -> bool {
        matches!(self, Self::Client(error) if matches!(**error, ClientError::ServerError { .. }))
    }
}

impl From<ClientError> for TopicError {
    fn from(error: ClientError) -> Self {
        Self::Client(Box::new(error))
    }
}

/// A topic and the connection to its cluster.
#[derive(Debug)]
pub(super) struct Topic {
    pub(super) rules: KafkaTopic,
    broker: BrokerOptions,
    access: Vec<(String, String)>,
    /// The cached connection, which is dropped after an error. Reconnecting reads the secrets
    /// again.
    client: Mutex<Option<Arc<Client>>>,
    partitions: Mutex<BTreeMap<String, Arc<PartitionClient>>>,
}

/// Waits for a response. The future is boxed, because the client's futures are large.
fn with_timeout<'a, T: 'a>(
    response: impl Future<Output = Result<T, ClientError>> + Send + 'a,
) -> BoxFuture<'a, Result<T, TopicError>> {
    Box::pin(async move {
        let response = tokio::time::timeout(TIMEOUT, response).await;
        Ok(response.map_err(|_| TopicError::NoResponse)??)
    })
}

impl Topic {
    pub(super) fn new(mapping: &Mapping, broker: BrokerOptions) -> Self {
        let servers = broker.address.split(',');
        let servers = servers.map(|server| server.trim().to_owned()).collect();
        Self {
            rules: KafkaTopic::new(mapping, servers),
            broker,
            access: mapping.access(),
            client: Mutex::default(),
            partitions: Mutex::default(),
        }
    }

    /// Returns the partitions.
    pub(super) async fn shards(&self, secrets: SecretReader<'_>) -> Result<Vec<Shard>, TopicError> {
        let client = self.client(secrets).await?;
        let topics = with_timeout(client.list_topics()).await;
        let topics = self.disconnect_on_error(topics).await?;
        let name = &self.rules.name;
        let topic = topics.into_iter().find(|topic| topic.name == *name);
        let topic = topic.ok_or_else(|| TopicError::NoTopic(name.clone()))?;
        let shards = topic.partitions.into_iter().map(|partition| Shard {
            id: self.rules.shard(partition),
            parents: Vec::new(),
        });
        Ok(shards.collect())
    }

    /// Returns the offset of the next record at a position in a partition.
    pub(super) async fn offset(
        &self,
        secrets: SecretReader<'_>,
        shard: &str,
        position: &ShardPosition,
    ) -> Result<Option<i64>, TopicError> {
        let offset = match position {
            ShardPosition::End => return Ok(None),
            ShardPosition::After(last) => parse_offset(last)?.saturating_add(1),
            ShardPosition::Oldest => self.find(secrets, shard, OffsetAt::Earliest).await?,
            ShardPosition::Since(at) => {
                // Get the end offset before searching by time, so that a record that arrives
                // between the two requests is not skipped.
                let end = self.find(secrets, shard, OffsetAt::Latest).await?;
                let at = OffsetAt::Timestamp(time(*at));
                match self.find(secrets, shard, at).await? {
                    // A negative offset means that no record has this time or a later one yet, so
                    // start at the end.
                    ..0 => end,
                    found => found,
                }
            }
        };
        Ok(Some(offset))
    }

    async fn find(
        &self,
        secrets: SecretReader<'_>,
        shard: &str,
        at: OffsetAt,
    ) -> Result<i64, TopicError> {
        let partition = self.partition(secrets, shard).await?;
        let found = with_timeout(partition.get_offset(at)).await;
        self.disconnect_on_error(found).await
    }

    /// Returns the records from an offset on, and the end of the partition. The server waits a
    /// moment for the first record.
    async fn fetch(
        &self,
        secrets: SecretReader<'_>,
        shard: &str,
        offset: i64,
    ) -> Result<(Vec<RecordAndOffset>, i64), TopicError> {
        let partition = self.partition(secrets, shard).await?;
        let wait_ms = i32::try_from(RECORDS_WAIT.as_millis()).unwrap_or(0);
        let page = with_timeout(partition.fetch_records(offset, 1..FETCH_BYTES, wait_ms)).await;
        self.disconnect_on_error(page).await
    }

    /// Returns the records from an offset on, and the next offset. The range has the offsets from
    /// the requested one to the end of the partition.
    pub(super) async fn records(
        &self,
        secrets: SecretReader<'_>,
        shard: &str,
        filters: &Filters,
        offset: &str,
    ) -> Result<(RecordPage, Range<i64>), TopicError> {
        let mut next = parse_offset(offset)?;
        let (mut page, end) = self.fetch(secrets, shard, next).await?;
        let offsets = next..end;
        // An empty page before the end of the partition can be due to a transaction marker, which
        // has an offset but no record, and must be skipped. But the offsets of an open transaction
        // must not be skipped, because its records become readable later. So first get the end of
        // the readable records, and then fetch again.
        if page.is_empty() && end > next {
            let readable = self.find(secrets, shard, OffsetAt::Latest).await?;
            if readable > next {
                (page, _) = self.fetch(secrets, shard, next).await?;
                next += i64::from(page.is_empty());
            }
        }
        let records = page.into_iter().map(|one| {
            next = one.offset + 1;
            let record = KafkaRecord {
                partition: partition_number(shard),
                offset: one.offset,
                unix_ms: one.record.timestamp.timestamp_millis(),
                key: one.record.key,
                value: one.record.value,
                headers: one.record.headers.into_iter().collect(),
            };
            self.rules.record(&record, filters)
        });
        let records: Vec<_> = records.collect();
        Ok(((records, Some(next.to_string())), offsets))
    }

    /// Writes failure documents to another topic of the Kafka cluster. If the topic rejects one
    /// document, the others are still written.
    pub(super) async fn write(
        &self,
        secrets: SecretReader<'_>,
        topic: &str,
        documents: Vec<String>,
        at: UnixMs,
    ) -> Result<(), TopicError> {
        let client = self.client(secrets).await?;
        let created = client.partition_client(topic.to_owned(), 0, UnknownTopicHandling::Error);
        let created = with_timeout(created).await;
        let partition = self.disconnect_on_error(created).await?;
        let mut result = Ok(());
        for document in documents {
            let record = Record {
                key: None,
                value: Some(document.into_bytes()),
                headers: BTreeMap::new(),
                timestamp: time(at),
            };
            let written =
                with_timeout(partition.produce(vec![record], Compression::NoCompression)).await;
            let written = self.disconnect_on_error(written).await.map(drop);
            if written
                .as_ref()
                .is_err_and(|error| !error.is_connection_usable())
            {
                return written;
            }
            result = result.and(written);
        }
        result
    }

    /// Drops the connection after a connection error.
    async fn disconnect_on_error<T>(&self, result: Result<T, TopicError>) -> Result<T, TopicError> {
        if result
            .as_ref()
            .is_err_and(|error| !error.is_connection_usable())
        {
            *self.client.lock().await = None;
            self.partitions.lock().await.clear();
        }
        result
    }

    async fn partition(
        &self,
        secrets: SecretReader<'_>,
        shard: &str,
    ) -> Result<Arc<PartitionClient>, TopicError> {
        if let Some(known) = self.partitions.lock().await.get(shard) {
            return Ok(Arc::clone(known));
        }
        let client = self.client(secrets).await?;
        let unknown = UnknownTopicHandling::Error;
        let created =
            client.partition_client(self.rules.name.clone(), partition_number(shard), unknown);
        let created = with_timeout(created).await;
        let created = Arc::new(self.disconnect_on_error(created).await?);
        let mut partitions = self.partitions.lock().await;
        partitions.insert(shard.to_owned(), Arc::clone(&created));
        Ok(created)
    }

    async fn client(&self, secrets: SecretReader<'_>) -> Result<Arc<Client>, TopicError> {
        let mut known = self.client.lock().await;
        if let Some(client) = &*known {
            return Ok(Arc::clone(client));
        }
        let created = Arc::new(self.connect(secrets).await?);
        Ok(Arc::clone(known.insert(created)))
    }

    /// Connects to the Kafka cluster. As on AWS, the connection uses TLS if the mapping names any
    /// secret.
    async fn connect(&self, secrets: SecretReader<'_>) -> Result<Client, TopicError> {
        if let Some(support) = secrets.events.support.get() {
            let checked = support.check_servers(&self.rules.servers).await;
            checked.map_err(TopicError::Denied)?;
        }
        let backoff = BackoffConfig {
            deadline: Some(RETRY),
            ..BackoffConfig::default()
        };
        let mut builder = ClientBuilder::new(self.rules.servers.clone())
            .client_id("hearth")
            .max_message_size(RESPONSE_MAX_BYTES)
            .backoff_config(backoff);
        let mut certificates = Certificates {
            roots: read_ca_certificates(&self.broker.ca).await?,
            credentials: None,
        };
        for (kind, arn) in &self.access {
            if !LOGINS.contains(&kind.as_str()) {
                return Err(TopicError::NoLogin(kind.clone()));
            }
            let secret = secrets.read(arn).await?;
            let login = match kind.as_str() {
                "BASIC_AUTH" => SaslConfig::Plain,
                "SASL_SCRAM_256_AUTH" => SaslConfig::ScramSha256,
                "SASL_SCRAM_512_AUTH" => SaslConfig::ScramSha512,
                "CLIENT_CERTIFICATE_TLS_AUTH" => {
                    certificates.credentials =
                        Some((secret.text("certificate")?, secret.text("privateKey")?));
                    continue;
                }
                _ => {
                    certificates.roots = Some(secret.text("certificate")?);
                    continue;
                }
            };
            let (name, password) = secret.user()?;
            builder = builder.sasl_config(login(Credentials::new(name, password)));
        }
        if !self.access.is_empty() || certificates.roots.is_some() {
            builder = builder.tls_config(Arc::new(certificates.read()?));
        }
        with_timeout(builder.build()).await
    }
}

fn time(at: UnixMs) -> DateTime<Utc> {
    let unix_ms = i64::try_from(at.0).unwrap_or(i64::MAX);
    DateTime::from_timestamp_millis(unix_ms).unwrap_or_default()
}

fn parse_offset(text: &str) -> Result<i64, TopicError> {
    text.parse()
        .map_err(|_| TopicError::InvalidOffset(text.to_owned()))
}

/// Extracts the partition number from a shard id.
// Harmless: the id was formatted from a partition number of the cluster.
fn partition_number(shard: &str) -> i32 {
    let number = shard.rsplit('-').next();
    number
        .and_then(|number| number.parse().ok())
        .unwrap_or_default()
}

/// The certificates for a connection, in PEM.
struct Certificates {
    /// The CA certificates for verifying the servers. `None`: the system's CA certificates are
    /// used.
    roots: Option<String>,
    /// The client's own certificates, and their key.
    credentials: Option<(String, String)>,
}

impl Certificates {
    fn read(&self) -> Result<ClientConfig, rustls::Error> {
        let unreadable = |error: rustls::pki_types::pem::Error| {
            rustls::Error::General(format!("It is not valid PEM: {error}"))
        };
        let certificates = |pem: &str| {
            let all = CertificateDer::pem_slice_iter(pem.as_bytes());
            all.collect::<Result<Vec<_>, _>>().map_err(unreadable)
        };
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider);
        let builder = builder.with_safe_default_protocol_versions()?;
        let builder = match &self.roots {
            None => builder.with_platform_verifier()?,
            Some(pem) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates(pem)?);
                builder.with_root_certificates(roots)
            }
        };
        match &self.credentials {
            None => Ok(builder.with_no_client_auth()),
            Some((certificate, key)) => {
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(unreadable)?;
                builder.with_client_auth_cert(certificates(certificate)?, key)
            }
        }
    }
}
