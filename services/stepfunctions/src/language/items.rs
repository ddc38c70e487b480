//! The items of a `Map`: where they come from, how they are selected and batched, and how many of
//! them may fail.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::data::{
    Failure, Fault, PAYLOAD_BYTES, PAYLOAD_MAX_BYTES, Payload, Sources, shortened, text_bytes,
};
use super::definition::MapState;
use super::expression::{Environment, Expression, Identity, Scope, Variables, Visit, quote};
pub(crate) use super::fan_out::RESULTS_MAX_BYTES;
use super::fan_out::checked;
use super::run::variables_bytes;
use super::step::check_size;

/// An item, and the members that describe it in the context object besides `Index` and `Value`.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) value: Payload,
    /// The item's name, if it is a member of an object.
    pub(crate) key: Option<String>,
    /// The object or bucket from which the item was read.
    pub(crate) source: Option<String>,
}

impl From<RawItem> for Item {
    fn from((key, value): RawItem) -> Self {
        Self {
            value,
            key,
            source: None,
        }
    }
}

/// An item as JSON, with its name if it is a member of an object.
pub(crate) type RawItem = (Option<String>, Payload);

/// Returns the memory of some items.
pub(crate) fn bytes(items: &[RawItem]) -> usize {
    let one = |(key, value): &RawItem| {
        key.as_ref().map_or(0, |key| PAYLOAD_BYTES + key.len()) + value.bytes()
    };
    items.iter().map(one).sum()
}

/// Returns the items that a state takes from its input. A distributed `Map` also accepts an object.
pub(super) fn inline(
    map: &MapState,
    env: &Environment<'_>,
    input: &Value,
) -> Result<Vec<RawItem>, Fault> {
    let split = |value: &Value| {
        let count = match value {
            Value::Array(items) => items.len(),
            Value::Object(members) if map.distributed.is_some() => 2 * members.len(),
            _ => return None,
        };
        Some(to_items(
            env,
            value,
            text_bytes(value) + count * PAYLOAD_BYTES,
        ))
    };
    match &map.items {
        Some(field @ Expression::Jsonata(_)) => field.typed(env, input, "array", split)?,
        field => {
            let value = env.select(field.as_ref(), input)?;
            split(&value).ok_or_else(|| {
                Fault::runtime(format!(
                    "Map state input must be an array but was: {}",
                    quote(&value)
                ))
            })?
        }
    }
}

/// Returns the items of an array or the members of an object, which will take `bytes`.
fn to_items(env: &Environment<'_>, value: &Value, bytes: usize) -> Result<Vec<RawItem>, Fault> {
    check_size(bytes)?;
    env.meter.hold(2 * bytes)?;
    let items = value.as_array().into_iter().flatten();
    let members = value.as_object().into_iter().flatten();
    let members = members.map(|(name, value)| (Some(name.clone()), value.into()));
    Ok(items
        .map(|item| (None, item.into()))
        .chain(members)
        .collect())
}

/// Returns `MaxConcurrency`, which is 0 without a limit.
pub(super) fn max_concurrency(
    map: &MapState,
    env: &Environment<'_>,
    input: &Value,
) -> Result<u32, Fault> {
    Ok(optional(map.max_concurrency.as_ref(), env, input, 0)?.unwrap_or(0))
}

fn optional(
    field: Option<&Expression>,
    env: &Environment<'_>,
    input: &Value,
    min: u32,
) -> Result<Option<u32>, Fault> {
    field
        .map(|field| field.integer(env, input, min))
        .transpose()
}

/// Returns the input of an iteration: the item, or what `ItemSelector` makes of it.
pub(crate) fn select(
    map: &MapState,
    env: &mut Environment<'_>,
    input: &Value,
    index: usize,
    item: Item,
) -> Result<Payload, Fault> {
    env.renew_limits();
    env.extra_context.remove("Map");
    let _item = env.meter.temporary();
    let value = env.meter.parse(&item.value)?;
    let selected = match (&map.item_selector, item.key) {
        (None, None) => value,
        (None, Some(key)) => Value::from_iter([("Key", key.into()), ("Value", value)]),
        (Some(selector), key) => {
            let source = item.source.unwrap_or_else(|| "STATE_DATA".to_owned());
            let mut members = Map::from_iter([
                ("Index".to_owned(), index.into()),
                ("Value".to_owned(), value),
            ]);
            members.extend(key.map(|key| ("Key".to_owned(), key.into())));
            members.insert("Source".to_owned(), source.into());
            env.extra_context
                .insert("Map".to_owned(), Value::from_iter([("Item", members)]));
            selector.evaluate(env, input)?
        }
    };
    Ok(checked(&selected, &env.visit.state)?)
}

/// The number and the share of items that may fail without failing a Map Run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tolerance {
    pub(crate) count: Option<u64>,
    pub(crate) percentage: Option<f64>,
}

impl Tolerance {
    pub(super) fn new(map: &MapState, env: &Environment<'_>, input: &Value) -> Result<Self, Fault> {
        let percentage = |field: &Expression| {
            field.typed(env, input, "number", |value| {
                field
                    .number(value)
                    .filter(|number| (0.0..=100.0).contains(number))
            })
        };
        Ok(Self {
            count: optional(map.tolerated_count.as_ref(), env, input, 0)?.map(u64::from),
            percentage: map
                .tolerated_percentage
                .as_ref()
                .map(percentage)
                .transpose()?,
        })
    }

    /// "The Map Run fails if either of the thresholds is exceeded." Without any, no item may fail.
    #[expect(
        clippy::cast_precision_loss,
        reason = "a Map has at most 100 million items"
    )]
    pub(crate) fn is_exceeded(self, failed: u64, total: u64) -> bool {
        match (
            self.count.filter(|count| *count > 0),
            self.percentage.filter(|share| *share > 0.0),
        ) {
            (None, None) => failed > 0,
            (count, share) => {
                count.is_some_and(|count| failed > count)
                    || share.is_some_and(|share| failed as f64 * 100.0 > share * total as f64)
            }
        }
    }

    pub(crate) fn failure() -> Failure {
        Failure::new(
            "States.ExceedToleratedFailureThreshold",
            "The specified tolerated failure threshold was exceeded",
        )
    }
}

/// The input of one child execution.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) input: Payload,
    /// The number of items in it.
    pub(crate) items: u32,
}

/// Collects items into the batches of `ItemBatcher`.
#[derive(Clone, Debug)]
pub(crate) struct Batcher {
    max_items: u32,
    max_bytes: usize,
    /// The JSON before the array of items.
    prefix: String,
    items: Vec<Payload>,
    count: u32,
    bytes: usize,
}

impl Batcher {
    /// Returns `None` for a state without `ItemBatcher`.
    pub(crate) fn new(
        map: &MapState,
        env: &Environment<'_>,
        input: &Value,
    ) -> Result<Option<Self>, Fault> {
        let Some(settings) = map
            .distributed
            .as_ref()
            .and_then(|settings| settings.batcher.as_ref())
        else {
            return Ok(None);
        };
        let shared = settings
            .batch_input
            .as_ref()
            .map(|field| field.evaluate(env, input))
            .transpose()?;
        let max_bytes = optional(settings.max_bytes.as_ref(), env, input, 1)?;
        Ok(Some(Self {
            max_items: optional(settings.max_items.as_ref(), env, input, 1)?.unwrap_or(u32::MAX),
            max_bytes: max_bytes.map_or(PAYLOAD_MAX_BYTES, |bytes| {
                PAYLOAD_MAX_BYTES.min(bytes as usize)
            }),
            prefix: shared.map_or_else(
                || "{\"Items\":".to_owned(),
                // No item fits into a batch whose prefix was cut off.
                |shared| {
                    shortened(
                        format_args!("{{\"BatchInput\":{shared},\"Items\":"),
                        PAYLOAD_MAX_BYTES,
                    )
                },
            ),
            items: Vec::new(),
            count: 0,
            bytes: 0,
        }))
    }

    /// Adds an item. Returns the batch before it, if that has no room for it.
    pub(crate) fn push(&mut self, item: Payload) -> Result<Option<Batch>, Fault> {
        let alone = self.prefix.len() + "[]}".len() + item.len();
        if alone > self.max_bytes {
            return Err(Fault::runtime(
                "An item does not fit into a batch of MaxInputBytesPerBatch.",
            ));
        }
        let is_full = self.count >= self.max_items || alone + self.bytes > self.max_bytes;
        let full = is_full.then(|| self.flush()).flatten();
        (self.count, self.bytes) = (self.count + 1, self.bytes + item.len() + 1);
        self.items.push(item);
        Ok(full)
    }

    /// Returns the batch of the remaining items.
    pub(crate) fn flush(&mut self) -> Option<Batch> {
        let array = Payload::array(&std::mem::take(&mut self.items));
        let (items, _) = (
            std::mem::take(&mut self.count),
            std::mem::take(&mut self.bytes),
        );
        let input = Payload::from_text(&format!("{}{}}}", self.prefix, array.as_str()))?;
        (items > 0).then_some(Batch { input, items })
    }
}

/// Everything that a Map Run needs from its parent's state. `ItemSelector` is evaluated later, when
/// the items are read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MapRunRequest {
    pub(crate) arn: String,
    pub(crate) identity: Identity,
    pub(crate) visit: Visit,
    variables: Variables,
    /// The state's input after `InputPath`.
    input: Payload,
    /// The items from the state's input, if it has no reader.
    pub(crate) items: Vec<RawItem>,
    pub(crate) reader_arguments: Option<Payload>,
    pub(crate) writer_arguments: Option<Payload>,
    /// The reader's `MaxItems`, or 0.
    pub(crate) max_items: u32,
    pub(crate) max_concurrency: u32,
    pub(crate) tolerance: Tolerance,
}

impl MapRunRequest {
    /// Creates a request without its `tolerance`, which AWS evaluates after the state has started.
    pub(super) fn new(
        map: &MapState,
        arn: String,
        env: &Environment<'_>,
        input: &Value,
    ) -> Result<Self, Fault> {
        let reader = map
            .distributed
            .as_ref()
            .and_then(|settings| settings.reader.as_ref());
        let writer = map
            .distributed
            .as_ref()
            .and_then(|settings| settings.writer.as_ref()?.arguments.as_ref());
        let arguments = |field: &Expression| {
            Ok::<_, Fault>(checked(&field.evaluate(env, input)?, &env.visit.state)?)
        };
        let items = if reader.is_some() {
            Vec::new()
        } else {
            inline(map, env, input)?
        };
        Batcher::new(map, env, input)?;
        let input_bytes = text_bytes(input);
        check_size(input_bytes)?;
        env.meter.hold(2 * input_bytes)?;
        Ok(Self {
            arn,
            identity: env.identity.clone(),
            visit: env.visit.clone(),
            variables: env.scope.flatten(),
            input: input.into(),
            items,
            reader_arguments: reader
                .map(|reader| arguments(&reader.arguments))
                .transpose()?,
            writer_arguments: writer.map(arguments).transpose()?,
            max_items: optional(
                reader.and_then(|reader| reader.max_items.as_ref()),
                env,
                input,
                0,
            )?
            .unwrap_or(0),
            max_concurrency: max_concurrency(map, env, input)?,
            tolerance: Tolerance::default(),
        })
    }

    /// Returns the approximate memory.
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.identity.input, &self.input].into_iter();
        let texts = texts
            .chain(&self.reader_arguments)
            .chain(&self.writer_arguments);
        texts.map(Payload::bytes).sum::<usize>()
            + variables_bytes(&self.variables)
            + bytes(&self.items)
    }

    /// Returns the environment of the parent's state, and its input.
    pub(crate) fn environment<'a>(
        &'a self,
        sources: &'a dyn Sources,
    ) -> Result<(Environment<'a>, Value), Fault> {
        let scope = Scope {
            local: &self.variables,
            outer: None,
        };
        let env = Environment::new(
            &self.identity,
            self.visit.clone(),
            scope,
            sources,
            &self.input,
        )?;
        let input = env.meter.copy(&env.input)?;
        Ok((env, input))
    }
}
