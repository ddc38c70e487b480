//! A validated state machine. Both query languages have the same form here: a field such as
//! `Arguments` or `Parameters` is an [`Expression`].

use std::collections::{BTreeMap, BTreeSet};

use super::choice::Condition;
use super::expression::{Expression, Path};
use super::resource::Resource;

#[derive(Clone, Debug, Default)]
pub(crate) struct Definition {
    pub(crate) start: String,
    /// All states, also those in branches. Their names are unique.
    pub(crate) states: BTreeMap<String, State>,
    pub(crate) timeout_s: Option<u32>,
    /// The approximate memory of the definition.
    pub(crate) bytes: usize,
    /// The variables that each state reads, by the state's name.
    pub(crate) variable_references: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) kind: StateKind,
    pub(crate) is_jsonata: bool,
    pub(super) input_path: Option<Expression>,
    /// `Parameters` or `Arguments`.
    pub(super) arguments: Option<Expression>,
    pub(super) result_selector: Option<Expression>,
    pub(super) exit: Exit,
    pub(super) retriers: Vec<Retrier>,
    pub(super) catchers: Vec<Catcher>,
}

impl State {
    /// Whether no field of the state reads its result.
    pub(crate) fn discards_result(&self) -> bool {
        matches!(self.exit.result_path, ResultPath::Discard)
            && self.result_selector.is_none()
            && self.exit.assign.is_empty()
    }
}

/// One way to leave a state: its own, or that of a choice rule or a catcher.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exit {
    pub(super) result_path: ResultPath,
    /// `OutputPath` or `Output`.
    pub(super) output: Option<Expression>,
    pub(super) assign: Vec<(String, Expression)>,
    /// The next state. `None` ends the branch.
    pub(super) next: Option<String>,
}

/// Where a result goes.
#[derive(Clone, Debug, Default)]
pub(crate) enum ResultPath {
    /// It replaces the input.
    #[default]
    Replace,
    Discard,
    At(Path),
}

#[derive(Clone, Debug)]
pub(crate) enum StateKind {
    /// A `Pass` state with its `Result`.
    Pass(Option<serde_json::Value>),
    Task(Box<TaskState>),
    /// The rules of a `Choice` state. The state's own exit is its `Default`.
    Choice(Vec<(Condition, Exit)>),
    WaitSeconds(Expression),
    WaitUntil(Expression),
    Succeed,
    Fail {
        error: Option<Expression>,
        cause: Option<Expression>,
    },
    /// The first state of each branch.
    Parallel(Vec<String>),
    Map(Box<MapState>),
}

impl StateKind {
    /// Returns the `Type`.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Pass(_) => "Pass",
            Self::Task(_) => "Task",
            Self::Choice(_) => "Choice",
            Self::WaitSeconds(_) | Self::WaitUntil(_) => "Wait",
            Self::Succeed => "Succeed",
            Self::Fail { .. } => "Fail",
            Self::Parallel(_) => "Parallel",
            Self::Map(_) => "Map",
        }
    }

    /// Whether the state does work that has a result and may fail.
    pub(crate) fn has_work(&self) -> bool {
        matches!(self, Self::Task(_) | Self::Parallel(_) | Self::Map(_))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct TaskState {
    pub(crate) resource: Resource,
    /// The JSON pointer of the state in the definition.
    pub(crate) location: String,
    pub(super) timeout_s: Option<Expression>,
    pub(super) heartbeat_s: Option<Expression>,
    /// An object with `RoleArn`.
    pub(super) credentials: Option<Expression>,
}

#[derive(Clone, Debug)]
pub(crate) struct MapState {
    /// The first state of each iteration.
    pub(crate) start: String,
    /// `ItemsPath` or `Items`.
    pub(super) items: Option<Expression>,
    pub(super) item_selector: Option<Expression>,
    pub(super) max_concurrency: Option<Expression>,
    pub(super) tolerated_count: Option<Expression>,
    pub(super) tolerated_percentage: Option<Expression>,
    pub(crate) distributed: Option<DistributedMap>,
}

/// The settings of a `Map` whose iterations are executions of their own.
#[derive(Clone, Debug)]
pub(crate) struct DistributedMap {
    pub(crate) label: Option<String>,
    pub(crate) is_express: bool,
    pub(crate) reader: Option<ItemReader>,
    pub(super) batcher: Option<ItemBatcher>,
    pub(crate) writer: Option<ResultWriter>,
}

#[derive(Clone, Debug)]
pub(crate) struct ItemReader {
    /// Whether the items are the objects of a bucket, instead of the content of one object.
    pub(crate) is_listing: bool,
    /// The format of the objects to read. `None` for a listing whose items are the objects' metadata.
    pub(crate) format: Option<InputFormat>,
    pub(super) arguments: Expression,
    pub(super) max_items: Option<Expression>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InputFormat {
    /// An array or an object, at a JSON pointer of the document.
    Json {
        pointer: String,
    },
    JsonLines,
    /// Without `headers`, the first row has them.
    Csv {
        delimiter: u8,
        headers: Option<Vec<String>>,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct ItemBatcher {
    pub(super) max_items: Option<Expression>,
    pub(super) max_bytes: Option<Expression>,
    pub(super) batch_input: Option<Expression>,
}

#[derive(Clone, Debug)]
pub(crate) struct ResultWriter {
    /// The `Bucket` and `Prefix`. Without them, the results are the state's result.
    pub(super) arguments: Option<Expression>,
    pub(crate) transformation: Transformation,
    pub(crate) is_json_lines: bool,
}

/// The form of each child execution's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transformation {
    /// The execution's description.
    None,
    /// Its output.
    Compact,
    /// Its output, or the items of an output that is an array.
    Flatten,
}

#[derive(Clone, Debug)]
pub(super) struct Retrier {
    pub(super) errors: Vec<String>,
    pub(super) interval_s: u32,
    pub(super) max_attempts: u32,
    pub(super) backoff_rate: f64,
    pub(super) max_delay_s: Option<u32>,
    pub(super) has_jitter: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Catcher {
    pub(super) errors: Vec<String>,
    pub(super) exit: Exit,
}
