//! The billable items, named as on AWS's bills.

use super::decimal;

/// A billable item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BillableItem {
    /// The service's code in AWS's price list, such as `AWSLambda`.
    pub code: &'static str,
    /// The usage type as AWS's bills name it in `us-east-1`. In other regions, AWS adds a region
    /// prefix.
    pub usage_type: &'static str,
    /// The pricing unit.
    pub unit: &'static str,
    /// The size of one metering unit (such as a megabyte-millisecond) in pricing units, with
    /// [`decimal::QUANTITY`] decimal places.
    part: u128,
}

/// The suffix of usage types for functions on ARM.
const ARM: &str = "-ARM";
/// One pricing unit as a fixed-point quantity.
const UNIT: u128 = 10_u128.pow(decimal::QUANTITY);
/// Megabyte-milliseconds in a gigabyte-second.
const GB_SECOND: u128 = 1_024 * 1_000;
/// The payload size that is billed as one message: "Every 64 KB chunk of a payload is billed as 1
/// request".
const CHUNK_BYTES: usize = 64 << 10;

const fn item(code: &'static str, usage_type: &'static str, unit: &'static str) -> BillableItem {
    BillableItem {
        code,
        usage_type,
        unit,
        part: UNIT,
    }
}

const fn of_time(usage_type: &'static str) -> BillableItem {
    BillableItem {
        code: "AWSLambda",
        usage_type,
        unit: "GB-Seconds",
        part: UNIT / GB_SECOND,
    }
}

/// Invocations of functions, on x86 and on ARM.
pub const REQUESTS: [BillableItem; 2] = [
    item("AWSLambda", "Request", "Requests"),
    item("AWSLambda", "Request-ARM", "Requests"),
];
/// The billed duration of invocations, multiplied by the memory.
pub const DURATION: [BillableItem; 2] =
    [of_time("Lambda-GB-Second"), of_time("Lambda-GB-Second-ARM")];
/// The billed duration of invocations on provisioned concurrency, multiplied by the memory.
pub const PROVISIONED_DURATION: [BillableItem; 2] = [
    of_time("Lambda-Provisioned-GB-Second"),
    of_time("Lambda-Provisioned-GB-Second-ARM"),
];
/// The time for which concurrency is provisioned, multiplied by the memory.
pub const PROVISIONED: [BillableItem; 2] = [
    of_time("Lambda-Provisioned-Concurrency"),
    of_time("Lambda-Provisioned-Concurrency-ARM"),
];
/// The billed duration, multiplied by the ephemeral storage beyond 512 MB.
pub const STORAGE: [BillableItem; 2] = [
    of_time("Lambda-Storage-GB-Second"),
    of_time("Lambda-Storage-GB-Second-ARM"),
];
/// Operations of durable executions. The name of the usage type is Hearth's own.
pub const DURABLE_OPERATIONS: BillableItem =
    item("AWSLambda", "Lambda-Durable-Operations", "Operations");
/// Requests to REST APIs.
pub const REST_REQUESTS: BillableItem = item("AmazonApiGateway", "ApiGatewayRequest", "Requests");
/// Requests to HTTP APIs.
pub const HTTP_REQUESTS: BillableItem =
    item("AmazonApiGateway", "ApiGatewayHttpRequest", "Requests");
/// Messages of WebSocket APIs, in both directions.
pub const SOCKET_MESSAGES: BillableItem = item("AmazonApiGateway", "ApiGatewayMessage", "Messages");
/// Messages that were sent to queues.
pub const QUEUE_MESSAGES: BillableItem = item("AWSQueueService", "Requests-Tier1", "Requests");
/// Messages that were sent to FIFO queues.
pub const FIFO_MESSAGES: BillableItem = item("AWSQueueService", "Requests-FIFO-Tier1", "Requests");
/// Messages that were published to topics.
pub const TOPIC_MESSAGES: BillableItem = item("AmazonSNS", "Requests-Tier1", "Requests");
/// Events that were put on buses.
pub const BUS_EVENTS: BillableItem = item("AWSEvents", "Event-64K-Chunks", "64K-Chunks");
/// State transitions of Standard workflows.
pub const STATE_TRANSITIONS: BillableItem =
    item("AmazonStates", "StateTransition", "StateTransitions");
/// Executions of Express workflows.
pub const EXPRESS_REQUESTS: BillableItem =
    item("AmazonStates", "StepFunctions-Request", "Requests");
/// The billed duration of Express workflows, multiplied by the memory.
pub const EXPRESS_DURATION: BillableItem = BillableItem {
    code: "AmazonStates",
    ..of_time("StepFunctions-GB-Second")
};

/// All items.
const ALL: [BillableItem; 21] = [
    REQUESTS[0],
    REQUESTS[1],
    DURATION[0],
    DURATION[1],
    PROVISIONED_DURATION[0],
    PROVISIONED_DURATION[1],
    PROVISIONED[0],
    PROVISIONED[1],
    STORAGE[0],
    STORAGE[1],
    DURABLE_OPERATIONS,
    REST_REQUESTS,
    HTTP_REQUESTS,
    SOCKET_MESSAGES,
    QUEUE_MESSAGES,
    FIFO_MESSAGES,
    TOPIC_MESSAGES,
    BUS_EVENTS,
    STATE_TRANSITIONS,
    EXPRESS_REQUESTS,
    EXPRESS_DURATION,
];

impl BillableItem {
    /// Returns the name under which the usage is stored: `AWSLambda/Request`.
    pub fn id(&self) -> String {
        format!("{}/{}", self.code, self.usage_type)
    }

    /// Returns the item with a name, or `None` if this release does not know it.
    pub fn from_id(id: &str) -> Option<Self> {
        let (code, usage_type) = id.split_once('/')?;
        let mut all = ALL.into_iter();
        all.find(|item| item.code == code && item.usage_type == usage_type)
    }

    /// Returns the item against whose free tier this item counts. Lambda's free tier is "usable for
    /// functions powered by both x86, and Graviton2 processors, in aggregate". SQS's free tier
    /// covers both standard and FIFO queues.
    pub fn free_tier_item(self) -> Self {
        if self == FIFO_MESSAGES {
            return QUEUE_MESSAGES;
        }
        let usage_type = self.usage_type;
        let usage_type = usage_type.strip_suffix(ARM).unwrap_or(usage_type);
        Self { usage_type, ..self }
    }

    /// Returns the service's name in Cost Explorer.
    pub fn service(&self) -> &'static str {
        match self.code {
            "AWSLambda" => "AWS Lambda",
            "AmazonApiGateway" => "Amazon API Gateway",
            "AWSQueueService" => "Amazon Simple Queue Service",
            "AmazonSNS" => "Amazon Simple Notification Service",
            "AmazonStates" => "AWS Step Functions",
            _ => "CloudWatch Events",
        }
    }

    /// Converts an amount of metering units to a quantity with [`decimal::QUANTITY`] decimals.
    pub fn quantity(&self, amount: u64) -> u128 {
        u128::from(amount).saturating_mul(self.part)
    }

    /// Converts a quantity to metering units.
    pub fn amount(&self, quantity: u128) -> u64 {
        u64::try_from(quantity / self.part).unwrap_or(u64::MAX)
    }
}

/// Returns the number of messages that a message of the given size counts as.
pub fn chunks(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(CHUNK_BYTES).max(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_found_by_their_stored_names() {
        for item in ALL {
            assert_eq!(BillableItem::from_id(&item.id()), Some(item));
        }
        assert_eq!(BillableItem::from_id("AWSLambda/Later"), None);
        assert_eq!(DURATION[1].free_tier_item(), DURATION[0]);
        assert_eq!(FIFO_MESSAGES.free_tier_item(), QUEUE_MESSAGES);
    }

    #[test]
    fn amounts_become_units_and_large_messages_count_more_than_once() {
        assert_eq!(DURATION[0].quantity(512 * 2_000), UNIT);
        assert_eq!(DURATION[0].amount(UNIT), 512 * 2_000);
        assert_eq!(REQUESTS[0].quantity(3), 3 * UNIT);
        assert_eq!([0, 1, 65_536, 65_537].map(chunks), [1, 1, 1, 2]);
    }
}
