//! The connection to a RabbitMQ queue.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, try_join_all};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicNackOptions, BasicQosOptions,
};
use lapin::tcp::OwnedTLSConfig;
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::uri::{AMQPUri, AMQPUserInfo};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, Consumer};
use serde_json::{Map, Value, json};

use crate::mapping::header;
use crate::mapping::rabbit::{RabbitMessage, RabbitRules, time};
use crate::sources::access::{AccessError, SecretReader, describe_error, read_ca_certificates};
use crate::sources::brokers::BrokerOptions;

/// The interval of heartbeats, in seconds. A broker that is silent for twice as long is considered
/// lost.
const HEARTBEAT_S: u16 = 10;
/// The timeout for a broker response.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a queue cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueueError {
    #[error("{}", describe_error(.0))]
    Client(#[from] lapin::Error),
    #[error("{}", describe_error(&"The broker does not respond."))]
    NoResponse,
    #[error("The broker sends no more messages. The queue may have been deleted.")]
    Cancelled,
    #[error("The name of the queue is too long for RabbitMQ.")]
    BadName,
    #[error("The address of the broker in the gateways' options is invalid: {0}")]
    Address(String),
    #[error("SourceAccessConfigurations has no secret of the type BASIC_AUTH.")]
    NoLogin,
    #[error("{0}")]
    Access(#[from] AccessError),
}

/// An AMQP consumer of a RabbitMQ queue. When it is dropped, unacknowledged messages return to the
/// queue.
pub(super) struct QueueConsumer {
    channel: Channel,
    name: ShortString,
    consumer: Consumer,
    /// The prefetch count, which limits how many unacknowledged messages the broker sends, minus
    /// the messages that are deliberately left unacknowledged.
    pub(super) ahead: u16,
    /// Messages that the broker had already sent when the prefetch count was last changed, and that
    /// have not been read yet.
    waiting: VecDeque<Delivery>,
    /// The connection, which is closed when this value is dropped.
    _connection: Connection,
}

/// Whether the prefetch count `ahead` is within a factor of two of `expected`. It is never true for
/// a count of zero, with which the consumer would get no more messages.
fn is_near(ahead: u16, expected: u16) -> bool {
    expected > ahead / 2 && expected / 2 < ahead
}

/// Waits for a response. The future is boxed, because the client's futures are large.
fn with_timeout<'a, T: 'a>(
    response: impl Future<Output = lapin::Result<T>> + Send + 'a,
) -> BoxFuture<'a, Result<T, QueueError>> {
    Box::pin(async move {
        let response = tokio::time::timeout(TIMEOUT, response).await;
        Ok(response.map_err(|_| QueueError::NoResponse)??)
    })
}

async fn consume(
    channel: &Channel,
    name: &ShortString,
    ahead: u16,
) -> Result<Consumer, QueueError> {
    with_timeout(channel.basic_qos(ahead, BasicQosOptions::default())).await?;
    let consuming = channel.basic_consume(
        name.clone(),
        // An empty consumer tag makes the broker generate one.
        "".into(),
        BasicConsumeOptions::default(),
        FieldTable::default(),
    );
    with_timeout(consuming).await
}

impl QueueConsumer {
    /// Connects to the broker and starts receiving messages.
    pub(super) async fn open(
        rules: &RabbitRules,
        broker: &BrokerOptions,
        access: &[(String, String)],
        secrets: SecretReader<'_>,
    ) -> Result<Self, QueueError> {
        let login = access.iter().find(|(kind, _)| kind == "BASIC_AUTH");
        let (_, arn) = login.ok_or(QueueError::NoLogin)?;
        let (username, password) = secrets.read(arn).await?.user()?;
        let mut uri: AMQPUri = broker.address.parse().map_err(QueueError::Address)?;
        uri.authority.userinfo = AMQPUserInfo { username, password };
        uri.vhost.clone_from(&rules.virtual_host);
        uri.query.heartbeat = Some(HEARTBEAT_S);
        let tls = OwnedTLSConfig {
            identity: None,
            cert_chain: read_ca_certificates(&broker.ca).await?,
        };
        let properties = ConnectionProperties::default().with_connection_name("hearth".into());
        let runtime = lapin::runtime::default_runtime()?;
        let connecting = Connection::connect_uri_with_config(uri, properties, tls, runtime);
        let connection = with_timeout(connecting).await?;
        let channel = with_timeout(connection.create_channel()).await?;
        let name = ShortString::try_new(rules.queue.as_str()).map_err(|_| QueueError::BadName)?;
        let ahead = rules.prefetch_count(None);
        Ok(Self {
            consumer: consume(&channel, &name, ahead).await?,
            channel,
            name,
            ahead,
            waiting: VecDeque::new(),
            _connection: connection,
        })
    }

    /// Waits for the next message. Returns its delivery tag on this connection, too. No message is
    /// lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Result<(u64, RabbitMessage), QueueError> {
        if let Some(known) = self.waiting.pop_front() {
            return Ok(message(known));
        }
        let next = self.consumer.next().await.ok_or(QueueError::Cancelled)?;
        Ok(message(next?))
    }

    /// Changes the prefetch count. Does nothing if the change is small, or if messages from before
    /// the previous change are still unread.
    pub(super) async fn set_prefetch(&mut self, ahead: u16) -> Result<(), QueueError> {
        if is_near(self.ahead, ahead) || !self.waiting.is_empty() {
            return Ok(());
        }
        // Cancel the consumer and create a new one, because the prefetch count of an existing
        // consumer cannot be changed.
        let cancelling = self
            .channel
            .basic_cancel(self.consumer.tag(), BasicCancelOptions::default());
        with_timeout(cancelling).await?;
        while let Some(delivery) = self.consumer.next().await {
            self.waiting.push_back(delivery?);
        }
        self.consumer = consume(&self.channel, &self.name, ahead).await?;
        self.ahead = ahead;
        Ok(())
    }

    /// Acknowledges messages, removing them from the queue.
    pub(super) async fn acknowledge(&self, numbers: &[u64]) -> Result<(), QueueError> {
        let options = BasicAckOptions::default();
        let all = numbers.iter().map(|n| self.channel.basic_ack(*n, options));
        with_timeout(try_join_all(all)).await.map(drop)
    }

    /// Requeues messages.
    pub(super) async fn requeue(&self, numbers: &[u64]) -> Result<(), QueueError> {
        let options = BasicNackOptions {
            multiple: false,
            requeue: true,
        };
        let all = numbers.iter().map(|n| self.channel.basic_nack(*n, options));
        with_timeout(try_join_all(all)).await.map(drop)
    }
}

fn message(delivery: Delivery) -> (u64, RabbitMessage) {
    let message = RabbitMessage {
        properties: properties(&delivery.properties),
        redelivered: delivery.redelivered,
        data: delivery.data,
    };
    (delivery.delivery_tag, message)
}

/// Returns the message properties that the sender set, under the names that AWS's events use for
/// them.
fn properties(all: &BasicProperties) -> Map<String, Value> {
    let text = |text: &Option<ShortString>| text.as_ref().map(|text| Value::from(text.as_str()));
    let named = [
        ("contentType", text(all.content_type())),
        ("contentEncoding", text(all.content_encoding())),
        ("headers", all.headers().as_ref().map(table)),
        ("deliveryMode", all.delivery_mode().map(Value::from)),
        ("priority", all.priority().map(Value::from)),
        ("correlationId", text(all.correlation_id())),
        ("replyTo", text(all.reply_to())),
        ("expiration", text(all.expiration())),
        ("messageId", text(all.message_id())),
        ("timestamp", all.timestamp().map(time)),
        ("type", text(all.kind())),
        ("userId", text(all.user_id())),
        ("appId", text(all.app_id())),
        ("clusterId", text(all.cluster_id())),
    ];
    let set = named.into_iter();
    set.filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .collect()
}

fn table(table: &FieldTable) -> Value {
    let members = table.inner().iter();
    members
        .map(|(name, member)| (name.as_str().to_owned(), value(member)))
        .collect()
}

/// Returns the value of a header as it appears in AWS's events.
fn value(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Boolean(value) => (*value).into(),
        AMQPValue::ShortShortInt(value) => (*value).into(),
        AMQPValue::ShortShortUInt(value) => (*value).into(),
        AMQPValue::ShortInt(value) => (*value).into(),
        AMQPValue::ShortUInt(value) => (*value).into(),
        AMQPValue::LongInt(value) => (*value).into(),
        AMQPValue::LongUInt(value) => (*value).into(),
        AMQPValue::LongLongInt(value) => (*value).into(),
        AMQPValue::Float(value) => (*value).into(),
        AMQPValue::Double(value) => (*value).into(),
        AMQPValue::DecimalValue(value) => {
            let digits = f64::from(value.value.cast_signed());
            (digits / 10_f64.powi(value.scale.into())).into()
        }
        AMQPValue::ShortString(text) => text.as_str().into(),
        // AWS's events show an AMQP long string as an object with its bytes, because that is how
        // the Java client represents it.
        AMQPValue::LongString(text) => json!({ "bytes": header(text.as_bytes()) }),
        AMQPValue::FieldArray(items) => items.as_slice().iter().map(self::value).collect(),
        AMQPValue::Timestamp(unix_s) => time(*unix_s),
        AMQPValue::FieldTable(members) => table(members),
        AMQPValue::ByteArray(bytes) => header(bytes.as_slice()),
        AMQPValue::Void => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_is_replaced_after_large_changes_and_when_it_gets_no_more() {
        let near = [(10, 10), (10, 6), (10, 19), (1, 1)];
        assert!(
            near.iter()
                .all(|(ahead, expected)| is_near(*ahead, *expected))
        );
        let far = [(10, 5), (10, 20), (1, 2), (0, 1)];
        assert!(
            !far.iter()
                .any(|(ahead, expected)| is_near(*ahead, *expected))
        );
    }

    #[test]
    fn headers_are_as_javas_client_has_them() {
        let mut headers = FieldTable::default();
        headers.insert("text".into(), AMQPValue::LongString("é".into()));
        headers.insert("number".into(), AMQPValue::LongInt(10));
        headers.insert("none".into(), AMQPValue::Void);
        let all = BasicProperties::default()
            .with_content_type("text/plain".into())
            .with_timestamp(2_021)
            .with_headers(headers);
        let expected = json!({
            "contentType": "text/plain", "timestamp": "Jan 1, 1970, 12:33:41 AM",
            "headers": {"text": {"bytes": [-61, -87]}, "number": 10, "none": null},
        });
        assert_eq!(Value::Object(properties(&all)), expected);
    }
}
