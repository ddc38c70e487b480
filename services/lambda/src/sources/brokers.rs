//! The message brokers of event sources. The operator configures the locations of the Amazon MQ
//! brokers and Amazon MSK clusters that mappings name by ARN.

use std::collections::BTreeMap;
use std::path::PathBuf;

use hearth_aws_client::ServiceError;
use hearth_core::Arn;
use hearth_core::ids::AccountId;
use serde::{Deserialize, Serialize};

use crate::mapping::Mapping;

/// The options for one broker. `brokers_sample!` is the matching sample file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BrokerOptions {
    /// The address: `amqp://host:port` or `amqps://host:port` for RabbitMQ, `host:port,host:port`
    /// for Apache Kafka. Mappings name the servers of a self-managed cluster themselves.
    pub address: String,
    /// A PEM file with the CA certificates for the servers. Empty: the system's CAs.
    pub ca: PathBuf,
}

/// The documented `brokers` table for the sample options file of gateways.
#[macro_export]
macro_rules! brokers_sample {
    () => {
        r#"# Message brokers as event sources. A key is the ARN of a broker of Amazon MQ or of a cluster of Amazon MSK, its name, or the
# beginning of ARNs with a "*". The value has the address of the RabbitMQ or Apache Kafka server that replaces it, and a PEM file
# with that server's CAs. A name applies to all accounts, each with its own ARN. Default none: such mappings are stored, and
# nothing is read. A mapping for self-managed Kafka may name only servers that are keys here, unless apis_reach_private is true.
# All gateways need the same table.
[brokers]
# "arn:aws:mq:*" = { address = "amqps://rabbit.example:5671", ca = "/etc/hearth/rabbit-ca.pem" }
# "orders" = { address = "kafka-1.example:9092,kafka-2.example:9092" }
# "kafka.example:9092" = {}
"#
    };
}

/// The brokers that a gateway may reach.
#[derive(Clone, Debug, Default)]
pub struct Brokers {
    /// The options of each broker that the operator has configured.
    pub options: BTreeMap<String, BrokerOptions>,
    /// Whether accounts may name Kafka servers at private IP addresses. Addresses cannot be checked
    /// one by one, because the servers of a Kafka cluster direct clients to each other.
    pub reach_private: bool,
}

/// The reason why the source of a mapping is not read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnreadableSourceError {
    /// The source belongs to a service for which no endpoint is configured.
    #[error("{0}")]
    Service(ServiceError),
    /// The operator configured no address for the broker.
    #[error(
        "no address of this broker is configured. Set address in the table brokers.\"{0}\" of the gateways' options"
    )]
    NoAddress(String),
    /// The ARN names another account than that of the mapping: "Lambda does not support
    /// cross-account processing."
    #[error("the broker belongs to another account")]
    OtherAccount,
    /// The mapping names its own Kafka servers, and the operator does not allow gateways to connect
    /// to them.
    #[error(
        "gateways may not reach the servers of this cluster. Name one of them in the table brokers of the gateways' options, or set apis_reach_private"
    )]
    NotAllowed,
    /// A stored filter pattern cannot be parsed.
    #[error("a stored filter pattern cannot be read. Set FilterCriteria again")]
    Filter,
    /// The gateway does not know its options yet.
    #[error("the gateway starts")]
    Starting,
    /// The executable has no clients for message brokers.
    #[error(
        "this executable was built without the cargo feature \"brokers\", as `make demo` does. Build it with `cargo build --release`"
    )]
    NotBuilt,
    /// Hearth has no reader for event sources of the named kind.
    #[error("Hearth does not support {0} as an event source")]
    NoReader(&'static str),
}

/// Returns the name in the ARN of a broker or a cluster: `...:broker:name:id`,
/// `...:cluster/name/id`.
fn name(arn: &str) -> &str {
    let resource = Arn::parts(arn).resource;
    resource.split([':', '/']).nth(1).unwrap_or_default()
}

impl Brokers {
    /// Returns the connection options for the broker of an account's mapping. For a self-managed
    /// Kafka cluster, the address lists those of the mapping's servers that the gateway may reach.
    pub(super) fn find(
        &self,
        account: &AccountId,
        mapping: &Mapping,
    ) -> Result<BrokerOptions, UnreadableSourceError> {
        let Some(arn) = &mapping.source_arn else {
            let mut servers = mapping.servers();
            servers.retain(|server| self.reach_private || self.options.contains_key(server));
            if servers.is_empty() {
                return Err(UnreadableSourceError::NotAllowed);
            }
            let named = servers.iter().find_map(|server| self.options.get(server));
            return Ok(BrokerOptions {
                address: servers.join(","),
                ca: named.map(|named| named.ca.clone()).unwrap_or_default(),
            });
        };
        if Arn::parts(arn).account != account.as_str() {
            return Err(UnreadableSourceError::OtherAccount);
        }
        let exact = [arn.as_str(), name(arn)];
        let exact = exact.into_iter().find_map(|key| self.options.get(key));
        let starts = |key: &str| {
            let start = key.strip_suffix('*');
            start.is_some_and(|start| arn.starts_with(start))
        };
        let starting = self.options.iter().filter(|(key, _)| starts(key));
        let longest = starting.max_by_key(|(key, _)| key.len());
        let found = exact.or_else(|| longest.map(|(_, options)| options));
        let found = found.filter(|options| !options.address.is_empty());
        found
            .cloned()
            .ok_or_else(|| UnreadableSourceError::NoAddress(arn.clone()))
    }
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::UnixMs;
    use serde_json::json;

    use super::*;
    use crate::mapping::MappingRequestFields;

    fn find(brokers: &Brokers, mapping: &Mapping) -> Result<BrokerOptions, UnreadableSourceError> {
        brokers.find(&"123456789012".parse().unwrap(), mapping)
    }

    fn mapping(arn: Option<&str>) -> Mapping {
        let mut fields = MappingRequestFields {
            source_arn: arn.map(str::to_owned),
            ..MappingRequestFields::default()
        };
        if arn.is_none() {
            let servers = json!({"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": ["a:1", "b:1"]}});
            fields.members.put("SelfManagedEventSource", Some(servers));
            fields
                .members
                .put("SourceAccessConfigurations", Some(json!([])));
        }
        Mapping::new("id", &"f".parse().unwrap(), &fields, UnixMs(1)).unwrap()
    }

    fn brokers(addresses: &[(&str, &str)]) -> Brokers {
        let options = addresses.iter().map(|(key, address)| {
            let options = BrokerOptions {
                address: (*address).to_owned(),
                ca: PathBuf::new(),
            };
            ((*key).to_owned(), options)
        });
        Brokers {
            options: options.collect(),
            reach_private: false,
        }
    }

    #[test]
    fn a_broker_is_found_by_its_arn_then_its_name_then_the_longest_beginning() {
        let rabbit = "arn:aws:mq:eu-west-1:123456789012:broker:pizza:b-1";
        let kafka = "arn:aws:kafka:eu-west-1:123456789012:cluster/orders/1-2";
        let all = [
            ("*", "any"),
            ("arn:aws:mq:*", "mq"),
            ("pizza", "name"),
            (rabbit, "arn"),
        ];
        for (count, requested) in [(1, "any"), (2, "mq"), (3, "name"), (4, "arn")] {
            let found = find(&brokers(&all[..count]), &mapping(Some(rabbit)));
            assert_eq!(found.unwrap().address, requested);
        }
        let named = brokers(&[("orders", "a:1"), ("pizza", "")]);
        let kafka = mapping(Some(kafka));
        assert_eq!(find(&named, &kafka).unwrap().address, "a:1");
        let other = named.find(&"111111111111".parse().unwrap(), &kafka);
        assert_eq!(other, Err(UnreadableSourceError::OtherAccount));
        let nowhere = find(&named, &mapping(Some(rabbit))).unwrap_err();
        assert_eq!(nowhere, UnreadableSourceError::NoAddress(rabbit.to_owned()));
    }

    #[test]
    fn servers_that_an_account_names_need_the_operators_word() {
        let own = mapping(None);
        assert_eq!(
            find(&brokers(&[]), &own),
            Err(UnreadableSourceError::NotAllowed)
        );
        let open = Brokers {
            reach_private: true,
            ..Brokers::default()
        };
        for (brokers, address) in [(open, "a:1,b:1"), (brokers(&[("b:1", "")]), "b:1")] {
            assert_eq!(find(&brokers, &own).unwrap().address, address);
        }
    }
}
