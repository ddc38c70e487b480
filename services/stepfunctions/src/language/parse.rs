//! Reads and validates a definition. Each state reports its first problem.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use hearth_core::json;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::choice::{Condition, Operator};
use super::data::{parse_timestamp, shortened};
use super::definition::{
    Catcher, Definition, DistributedMap, Exit, InputFormat, ItemBatcher, ItemReader, MapState,
    ResultPath, ResultWriter, Retrier, State, StateKind, TaskState, Transformation,
};
use super::expression::{Expression, is_variable_name};
pub(crate) use super::fields::Diagnostic;
use super::fields::{Fields, Parsed, Usage};
use super::resource::{Integration, Pattern, Resource};

const NAME_MAX_CHARS: usize = 80;
const LABEL_MAX_CHARS: usize = 40;
/// The maximum of the fields that count seconds.
const SECONDS_MAX: u32 = 99_999_999;
/// The maximum of a reader's `MaxItems`.
pub(crate) const ITEMS_MAX: u32 = 100_000_000;
const COUNT_MAX: u32 = i32::MAX.cast_unsigned();
/// The maximum nesting of `Parallel` and `Map` states. The limit is Hearth's own.
const NESTING_MAX: usize = 16;
/// The most memory that parsing takes, for each byte of a definition.
pub(crate) const PARSING_FACTOR: usize = 96;
/// The memory of a state with its location, without its fields.
const STATE_BYTES: usize = 1 << 10;
/// The maximum length of the location of a graph. Its states and transitions each have a copy.
const LOCATION_MAX_BYTES: usize = 512;
/// The number of problems after which no further states are read.
const DIAGNOSTICS_MAX: usize = 1_000;
const MISSING_TARGET: &str = "MISSING_TRANSITION_TARGET";
const TYPES: [&str; 8] = [
    "Choice", "Fail", "Map", "Parallel", "Pass", "Succeed", "Task", "Wait",
];
/// The name that `TestState` gives a state without a state machine.
pub(crate) const SINGLE_STATE: &str = "StateName";

/// Parses the definition of a state machine.
///
/// # Errors
/// The problems of the definition. There is at least one.
pub(crate) fn parse(text: &str, is_express: bool) -> Result<Definition, Vec<Diagnostic>> {
    let document = read_json(text)?;
    let mut parser = Parser {
        is_express,
        ..Parser::default()
    };
    parser.definition.bytes = 2 * json::size_of(&document);
    if let Some(name) = duplicate_state(text) {
        parser.report_duplicate(&name, "/States");
    }
    let usage = RefCell::default();
    let read = Fields::new(&document, String::new(), false, &usage).and_then(|fields| {
        fields.finish(|fields| {
            fields.one_of("Version", &["1.0"])?;
            parser.definition.timeout_s = fields.integer("TimeoutSeconds", 0, SECONDS_MAX)?;
            parser.is_jsonata = language(fields, false)?;
            parser.definition.start = parser.graph(fields)?;
            Ok(())
        })
    });
    parser.finish(read)
}

/// Parses a definition that is a single state, whose transitions lead nowhere.
///
/// # Errors
/// As [`parse`].
pub(crate) fn parse_state(text: &str) -> Result<Definition, Vec<Diagnostic>> {
    let (mut parser, document) = (Parser::default(), read_json(text)?);
    parser.definition.bytes = 2 * json::size_of(&document);
    SINGLE_STATE.clone_into(&mut parser.definition.start);
    let read = parser.state(SINGLE_STATE, &document, format!("/States/{SINGLE_STATE}"));
    parser.finish(read.map(drop))
}

fn read_json(text: &str) -> Result<Value, Vec<Diagnostic>> {
    json::from_str(text).map_err(|error| {
        let (code, message) = ("INVALID_JSON_DESCRIPTION", error.to_string());
        vec![Diagnostic {
            code,
            message,
            location: None,
        }]
    })
}

/// Returns a name that one `States` object has twice. A parsed object would keep only the last.
fn duplicate_state(text: &str) -> Option<String> {
    struct Members<'a>(Vec<(String, &'a RawValue)>);
    impl<'de> Visitor<'de> for Members<'de> {
        type Value = Self;
        fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            formatter.write_str("an object")
        }
        fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
            while let Some(member) = map.next_entry()? {
                self.0.push(member);
            }
            Ok(self)
        }
    }
    impl<'de> Deserialize<'de> for Members<'de> {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            deserializer.deserialize_map(Self(Vec::new()))
        }
    }
    let within = |text: &str, steps: &[&str]| json::select(text, steps).into_iter();
    // Harmless: the parser reports a value that is not an object.
    let states: Members<'_> = json::from_str(&text[within(text, &["States"]).next_back()?]).ok()?;
    let mut seen = BTreeSet::new();
    states.0.iter().find_map(|(name, state)| {
        let graphs: [&[&str]; 3] = [&["Branches", "*"], &["ItemProcessor"], &["Iterator"]];
        let mut graphs = graphs
            .into_iter()
            .flat_map(|steps| within(state.get(), steps));
        let own = (!seen.insert(name)).then(|| name.clone());
        own.or_else(|| graphs.find_map(|range| duplicate_state(&state.get()[range])))
    })
}

#[derive(Default)]
struct Parser {
    definition: Definition,
    diagnostics: Vec<Diagnostic>,
    is_express: bool,
    /// The query language of the state machine, which is the default of all states.
    is_jsonata: bool,
    names: BTreeSet<String>,
    labels: BTreeSet<String>,
    /// For the graph being read and those around it, the variables that their states assign.
    scopes: Vec<Assignments>,
}

/// The variables of one scope with their locations, and those of the scopes within it.
#[derive(Default)]
struct Assignments {
    own: BTreeMap<String, String>,
    inner: BTreeMap<String, String>,
}

/// Takes `QueryLanguage`, and returns whether it is JSONata.
fn language(fields: &mut Fields<'_>, is_inherited: bool) -> Parsed<bool> {
    match fields.one_of("QueryLanguage", &["JSONPath", "JSONata"])? {
        Some("JSONPath") if is_inherited => fields.error(
            "'QueryLanguage' can not be 'JSONPath' if set to 'JSONata' for whole state machine",
        ),
        name => Ok(is_inherited || name == Some("JSONata")),
    }
}

impl Parser {
    fn finish(mut self, read: Parsed<()>) -> Result<Definition, Vec<Diagnostic>> {
        self.diagnostics.extend(read.err());
        if self.diagnostics.is_empty() {
            Ok(self.definition)
        } else {
            Err(self.diagnostics)
        }
    }

    fn report_duplicate(&mut self, name: &str, location: &str) {
        let message = format!("Duplicate State name: {name}");
        self.diagnostics
            .push(Diagnostic::new("DUPLICATE_STATE_NAME", message, location));
    }

    /// Reads `StartAt` and `States`, and returns the name of the first state.
    fn graph(&mut self, fields: &mut Fields<'_>) -> Parsed<String> {
        let missing: Vec<&str> = ["States", "StartAt"]
            .into_iter()
            .filter(|name| !fields.has(name))
            .collect();
        let (start, states) = (
            fields.text("StartAt")?,
            fields.typed("States", "OBJECT", Value::as_object)?,
        );
        let (start, states) = fields.required(&missing.join(", "), start.zip(states))?;
        if self.scopes.len() > NESTING_MAX {
            return Err(Diagnostic::new(
                "TOO_DEEPLY_NESTED",
                "The states are nested too deeply",
                &fields.location,
            ));
        }
        self.scopes.push(Assignments::default());
        let (before, mut edges) = (self.diagnostics.len(), BTreeMap::new());
        let location = shortened(&fields.location, LOCATION_MAX_BYTES);
        for (name, state) in states {
            if self.diagnostics.len() >= DIAGNOSTICS_MAX.max(before + 1) {
                break;
            }
            match self.state(name, state, format!("{location}/States/{name}")) {
                Ok(targets) => drop(edges.insert(name.as_str(), targets)),
                Err(diagnostic) => self.diagnostics.push(diagnostic),
            }
        }
        if self.diagnostics.len() == before {
            self.diagnostics
                .extend(check_transitions(start, &edges, &location));
        }
        let Assignments { own, inner } = self.scopes.pop().unwrap_or_default();
        for (name, location) in inner.iter().filter(|(name, _)| own.contains_key(*name)) {
            let message =
                format!("The variable name '{name}' was already defined in a parent scope.");
            self.diagnostics.push(Diagnostic::new(
                "DUPLICATE_VARIABLE_NAME",
                message,
                location,
            ));
        }
        if let Some(outer) = self.scopes.last_mut() {
            outer.inner.extend(own.into_iter().chain(inner));
        }
        Ok(start.to_owned())
    }

    /// Reads a state. Returns its transitions, each with the field that has it.
    fn state(&mut self, name: &str, value: &Value, location: String) -> Parsed<Vec<Transition>> {
        if !(1..=NAME_MAX_CHARS).contains(&name.chars().count()) {
            let message =
                format!("Invalid State name: a name has 1 to {NAME_MAX_CHARS} characters");
            return Err(Diagnostic::new("INVALID_STATE_NAME", message, &location));
        }
        if !self.names.insert(name.to_owned()) {
            self.report_duplicate(name, &location);
        }
        let usage = RefCell::<Usage>::default();
        let state = Fields::new(value, location.clone(), false, &usage)?
            .finish(|fields| self.state_fields(fields))?;
        let usage = usage.into_inner();
        self.definition.bytes += STATE_BYTES + usage.bytes;
        if !usage.variables.is_empty() {
            self.definition
                .variable_references
                .insert(name.to_owned(), usage.variables);
        }
        let mut exits = Vec::new();
        match &state.kind {
            StateKind::Choice(rules) => {
                exits.extend(
                    rules
                        .iter()
                        .enumerate()
                        .map(|(index, (_, exit))| (exit, format!("Choices[{index}]/Next"))),
                );
                exits.extend(
                    state
                        .exit
                        .next
                        .as_ref()
                        .map(|_| (&state.exit, "Default".to_owned())),
                );
            }
            _ => exits.push((&state.exit, "Next".to_owned())),
        }
        exits.extend(
            state
                .catchers
                .iter()
                .enumerate()
                .map(|(index, catcher)| (&catcher.exit, format!("Catch[{index}]/Next"))),
        );
        let transitions = exits
            .into_iter()
            .map(|(exit, field)| (exit.next.clone(), format!("{location}/{field}")));
        let transitions = transitions.collect();
        self.definition.states.insert(name.to_owned(), state);
        Ok(transitions)
    }

    fn state_fields(&mut self, fields: &mut Fields<'_>) -> Parsed<State> {
        fields.is_jsonata = language(fields, self.is_jsonata)?;
        let name = fields.one_of("Type", &TYPES)?;
        let name = fields.required("Type", name)?;
        let kind = match name {
            "Pass" => StateKind::Pass(
                (!fields.is_jsonata)
                    .then(|| fields.take("Result").cloned())
                    .flatten(),
            ),
            "Task" => StateKind::Task(Box::new(self.task(fields)?)),
            "Choice" => StateKind::Choice(non_empty(fields, "Choices", |rule| {
                Ok((condition(rule)?, self.rule_exit(rule)?))
            })?),
            "Wait" => wait(fields)?,
            "Succeed" => StateKind::Succeed,
            "Fail" => StateKind::Fail {
                error: fields.computed("Error", |fields| fields.text("Error"))?,
                cause: fields.computed("Cause", |fields| fields.text("Cause"))?,
            },
            "Parallel" => {
                StateKind::Parallel(non_empty(fields, "Branches", |branch| self.graph(branch))?)
            }
            _ => StateKind::Map(Box::new(self.map(fields)?)),
        };
        let mut state = State {
            kind,
            is_jsonata: fields.is_jsonata,
            input_path: None,
            arguments: None,
            result_selector: None,
            exit: Exit::default(),
            retriers: Vec::new(),
            catchers: Vec::new(),
        };
        if name == "Fail" {
            return Ok(state);
        }
        state.input_path = fields.selector("InputPath")?;
        if matches!(name, "Task" | "Parallel") || (name == "Pass" && !fields.is_jsonata) {
            state.arguments = fields.arguments()?;
        }
        if state.kind.has_work() {
            state.retriers = handlers(fields, "Retry", retrier)?;
            state.catchers = handlers(fields, "Catch", |catcher, errors| {
                catcher.result_name = Some("errorOutput");
                let exit = Exit {
                    result_path: result_path(catcher)?,
                    ..self.rule_exit(catcher)?
                };
                Ok(Catcher { errors, exit })
            })?;
            fields.result_name = Some("result");
            state.result_selector = (!fields.is_jsonata)
                .then(|| fields.template("ResultSelector"))
                .transpose()?
                .flatten();
        }
        if state.kind.has_work() || name == "Pass" {
            state.exit.result_path = result_path(fields)?;
        }
        state.exit.output = if fields.is_jsonata {
            fields.template("Output")?
        } else {
            fields.selector("OutputPath")?
        };
        if name != "Succeed" {
            state.exit.assign = self.assign(fields)?;
            state.exit.next = if name == "Choice" {
                fields.text("Default")?.map(str::to_owned)
            } else {
                next_or_end(fields)?
            };
        }
        Ok(state)
    }

    /// Reads the exit of a choice rule or a catcher.
    fn rule_exit(&mut self, fields: &mut Fields<'_>) -> Parsed<Exit> {
        Ok(Exit {
            result_path: ResultPath::Replace,
            output: fields
                .is_jsonata
                .then(|| fields.template("Output"))
                .transpose()?
                .flatten(),
            assign: self.assign(fields)?,
            next: Some(fields.required_text("Next")?.to_owned()),
        })
    }

    fn assign(&mut self, fields: &mut Fields<'_>) -> Parsed<Vec<(String, Expression)>> {
        let location = fields.at("Assign");
        let assign = match fields.template("Assign")? {
            None => Vec::new(),
            Some(Expression::Object(members)) => members,
            Some(_) => {
                return Err(Diagnostic::schema(
                    "Expected value of type [OBJECT]",
                    &location,
                ));
            }
        };
        for (name, _) in &assign {
            let location = format!("{location}/{name}");
            if name == "states" || !is_variable_name(name) || name.chars().count() > NAME_MAX_CHARS
            {
                let message = format!(
                    "The variable name '{name}' is reserved, too long or contains invalid characters."
                );
                return Err(Diagnostic::new("INVALID_VARIABLE_NAME", message, &location));
            }
            if let Some(scope) = self.scopes.last_mut() {
                scope.own.insert(name.clone(), location);
            }
        }
        Ok(assign)
    }

    fn task(&self, fields: &mut Fields<'_>) -> Parsed<TaskState> {
        let (text, location) = (fields.required_text("Resource")?, fields.at("Resource"));
        let invalid = |message: &str| Diagnostic::schema(message, &location);
        let resource =
            Resource::parse(text).ok_or_else(|| invalid("Value is not a valid resource ARN"))?;
        match &resource {
            Resource::Activity(_) if self.is_express => {
                return Err(invalid(
                    "Express state machine does not support activity ARN",
                ));
            }
            Resource::Integration(Integration { pattern, .. })
                if self.is_express && *pattern != Pattern::Response =>
            {
                return Err(invalid(&format!(
                    "Express state machine does not support '{}' service integration",
                    pattern.suffix()
                )));
            }
            _ => {}
        }
        let credentials = fields.template("Credentials")?;
        if credentials.as_ref().is_some_and(|value| !matches!(value, Expression::Object(members) if members.len() == 1 && members[0].0 == "RoleArn")) {
            return Err(Diagnostic::schema("These fields are required: [RoleArn]", &fields.at("Credentials")));
        }
        Ok(TaskState {
            resource,
            location: fields.location.clone(),
            timeout_s: fields.count("TimeoutSeconds", 1, SECONDS_MAX)?,
            heartbeat_s: fields.count("HeartbeatSeconds", 1, SECONDS_MAX)?,
            credentials,
        })
    }

    fn map(&mut self, fields: &mut Fields<'_>) -> Parsed<MapState> {
        let name = if fields.has("Iterator") && !fields.has("ItemProcessor") {
            "Iterator"
        } else {
            "ItemProcessor"
        };
        let processor = fields.object(name, |processor| {
            let mode = processor.object("ProcessorConfig", |config| {
                let is_distributed =
                    config.one_of("Mode", &["INLINE", "DISTRIBUTED"])? == Some("DISTRIBUTED");
                let kind = config.one_of("ExecutionType", &["STANDARD", "EXPRESS"])?;
                is_distributed
                    .then(|| config.required("ExecutionType", kind))
                    .transpose()
            })?;
            let (outer, mode) = (self.is_express, mode.flatten());
            if outer && mode.is_some() {
                return processor.error(
                    "Express state machine does not support the DISTRIBUTED mode of a Map state",
                );
            }
            self.is_express = mode.map_or(outer, |kind| kind == "EXPRESS");
            let start = self.graph(processor);
            self.is_express = outer;
            Ok((start?, mode))
        })?;
        let (start, mode) = fields.required("ItemProcessor", processor)?;
        let is_legacy = !fields.is_jsonata && !fields.has("ItemSelector");
        let percentage = |fields: &mut Fields<'_>| {
            let is_percentage = |value: &&Value| {
                value
                    .as_f64()
                    .is_some_and(|number| (0.0..=100.0).contains(&number))
            };
            fields.typed(
                "ToleratedFailurePercentage",
                "NUMBER from 0 to 100",
                |value| Some(value).filter(is_percentage).cloned(),
            )
        };
        Ok(MapState {
            start,
            items: if fields.is_jsonata {
                fields.template("Items")?
            } else {
                fields.selector("ItemsPath")?
            },
            item_selector: fields.template(if is_legacy {
                "Parameters"
            } else {
                "ItemSelector"
            })?,
            max_concurrency: fields.count("MaxConcurrency", 0, COUNT_MAX)?,
            tolerated_count: fields.count("ToleratedFailureCount", 0, COUNT_MAX)?,
            tolerated_percentage: fields.computed("ToleratedFailurePercentage", percentage)?,
            distributed: mode
                .map(|kind| self.distributed(fields, kind == "EXPRESS"))
                .transpose()?,
        })
    }

    fn distributed(&mut self, fields: &mut Fields<'_>, is_express: bool) -> Parsed<DistributedMap> {
        let label = fields.text("Label")?.map(str::to_owned);
        if let Some(label) = &label {
            if !is_valid_name(label) || label.chars().count() > LABEL_MAX_CHARS {
                let message = format!(
                    "Invalid Label name: a label has 1 to {LABEL_MAX_CHARS} characters, without whitespace and special characters"
                );
                return Err(Diagnostic::new(
                    "INVALID_LABEL_NAME",
                    message,
                    &fields.at("Label"),
                ));
            }
            if !self.labels.insert(label.clone()) {
                return Err(Diagnostic::new(
                    "DUPLICATE_LABEL_NAME",
                    format!("Duplicate Label name: {label}"),
                    &fields.at("Label"),
                ));
            }
        }
        Ok(DistributedMap {
            label,
            is_express,
            reader: fields.object("ItemReader", item_reader)?,
            batcher: fields.object("ItemBatcher", item_batcher)?,
            writer: fields.object("ResultWriter", result_writer)?,
        })
    }
}

/// Whether a text can be the name of a state machine, an execution or an activity, or a label.
pub(crate) fn is_valid_name(name: &str) -> bool {
    let is_banned = |c: char| {
        c.is_whitespace()
            || c.is_control()
            || "<>{}[]?*\"#%\\^|~`$&,;:/\u{fffe}\u{ffff}".contains(c)
    };
    !name.is_empty() && !name.contains(is_banned)
}

/// The next state, or `None` for the end of a branch, with the location of its field.
type Transition = (Option<String>, String);

/// Checks that all transitions stay within a graph, that they reach each state, and that one ends.
fn check_transitions(
    start: &str,
    edges: &BTreeMap<&str, Vec<Transition>>,
    location: &str,
) -> Vec<Diagnostic> {
    let mut problems = Vec::new();
    let first = (Some(start.to_owned()), format!("{location}/StartAt"));
    let (mut open, mut reached, mut has_end) = (vec![&first], BTreeSet::new(), false);
    while let Some((target, at)) = open.pop() {
        match target.as_deref().map(|name| (name, edges.get(name))) {
            None => has_end = true,
            Some((name, None)) => problems.push(Diagnostic::new(
                MISSING_TARGET,
                format!("Missing 'Next' target: {name}"),
                at,
            )),
            Some((name, Some(next))) if reached.insert(name) => open.extend(next),
            Some(_) => {}
        }
    }
    for name in edges.keys().filter(|name| !reached.contains(*name)) {
        let message = format!("State \"{name}\" is not reachable.");
        problems.push(Diagnostic::new(
            MISSING_TARGET,
            message,
            &format!("{location}/States/{name}"),
        ));
    }
    if !has_end && problems.is_empty() {
        problems.push(Diagnostic::new(
            "MISSING_END_STATE",
            "Workflow has no terminal state",
            location,
        ));
    }
    problems
}

fn non_empty<'a, T>(
    fields: &mut Fields<'a>,
    name: &str,
    read: impl FnMut(&mut Fields<'a>) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    let items = fields.objects(name, read)?;
    if items.is_empty() && fields.has(name) {
        return Err(Diagnostic::schema(
            "Value cannot be empty",
            &fields.at(name),
        ));
    }
    fields.required(name, Some(items).filter(|items| !items.is_empty()))
}

fn next_or_end(fields: &mut Fields<'_>) -> Parsed<Option<String>> {
    match (
        fields.text("Next")?,
        fields.typed("End", "BOOLEAN", Value::as_bool)?,
    ) {
        (Some(next), None | Some(false)) => Ok(Some(next.to_owned())),
        (None, Some(true)) => Ok(None),
        _ => fields.error("Exactly one of these fields is required: [Next, End]"),
    }
}

fn result_path(fields: &mut Fields<'_>) -> Parsed<ResultPath> {
    if fields.take_null("ResultPath") {
        return Ok(ResultPath::Discard);
    }
    match fields.path("ResultPath")? {
        None => Ok(ResultPath::Replace),
        Some(path) if path.is_place() => Ok(ResultPath::At(path)),
        Some(_) => Err(Diagnostic::schema(
            "Value is not a Reference Path",
            &fields.at("ResultPath"),
        )),
    }
}

/// Reads the retriers or the catchers of a state. `read` gets the `ErrorEquals` of each.
fn handlers<'a, T>(
    fields: &mut Fields<'a>,
    name: &str,
    mut read: impl FnMut(&mut Fields<'a>, Vec<String>) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    let mut follows_all = false;
    fields.objects(name, |handler| {
        let errors = handler
            .texts("ErrorEquals")?
            .filter(|errors| !errors.is_empty());
        let errors = handler.required("ErrorEquals", errors)?;
        let has_all = errors.iter().any(|error| error == "States.ALL");
        if std::mem::replace(&mut follows_all, has_all) || (has_all && errors.len() > 1) {
            return handler.error("States.ALL must appear alone and at end of list");
        }
        read(handler, errors)
    })
}

fn retrier(fields: &mut Fields<'_>, errors: Vec<String>) -> Parsed<Retrier> {
    let rate = |value: &Value| value.as_f64().filter(|rate| *rate >= 1.0);
    Ok(Retrier {
        errors,
        interval_s: fields
            .integer("IntervalSeconds", 1, SECONDS_MAX)?
            .unwrap_or(1),
        max_attempts: fields.integer("MaxAttempts", 0, SECONDS_MAX)?.unwrap_or(3),
        backoff_rate: fields
            .typed("BackoffRate", "NUMBER of at least 1", rate)?
            .unwrap_or(2.0),
        max_delay_s: fields.integer("MaxDelaySeconds", 1, 31_622_400)?,
        has_jitter: fields.one_of("JitterStrategy", &["FULL", "NONE"])? == Some("FULL"),
    })
}

fn wait(fields: &mut Fields<'_>) -> Parsed<StateKind> {
    let timestamp = |fields: &mut Fields<'_>| {
        let is_valid = |value: &&Value| value.as_str().and_then(parse_timestamp).is_some();
        fields.typed("Timestamp", "RFC 3339 TIMESTAMP", |value| {
            Some(value).filter(is_valid).cloned()
        })
    };
    match (fields.count("Seconds", 0, SECONDS_MAX)?, fields.computed("Timestamp", timestamp)?) {
        (Some(seconds), None) => Ok(StateKind::WaitSeconds(seconds)),
        (None, Some(time)) => Ok(StateKind::WaitUntil(time)),
        _ => fields.error("Exactly one of these fields is required: [Seconds, SecondsPath, Timestamp, TimestampPath]"),
    }
}

fn condition(fields: &mut Fields<'_>) -> Parsed<Condition> {
    if fields.is_jsonata {
        let expression = fields.computed("Condition", |fields| {
            fields.typed("Condition", "BOOLEAN", Value::as_bool)
        })?;
        return fields
            .required("Condition", expression)
            .map(Condition::Expression);
    }
    if fields.has("And") {
        return non_empty(fields, "And", condition).map(Condition::And);
    }
    if fields.has("Or") {
        return non_empty(fields, "Or", condition).map(Condition::Or);
    }
    if let Some(inner) = fields.object("Not", condition)? {
        return Ok(Condition::Not(Box::new(inner)));
    }
    let variable = fields.path("Variable")?;
    let variable = fields.required("Variable", variable)?;
    let Some((name, (operator, is_path))) = fields
        .names()
        .find_map(|name| Some((name, Operator::parse(name)?)))
    else {
        return fields.error("A choice rule needs a comparison operator");
    };
    let kind = operator.operand_type();
    let operand = if is_path {
        fields.path(name)?.map(|path| Expression::Path(path, None))
    } else {
        let expected = format!("{kind:?}").to_uppercase();
        fields.typed(name, &expected, |value| {
            kind.has(value).then(|| Expression::Literal(value.clone()))
        })?
    };
    Ok(Condition::Test(
        variable,
        operator,
        fields.required(name, operand)?,
    ))
}

/// Takes the `Resource` of a reader or a writer, which is one of some operations of S3.
fn s3_action<'a>(fields: &mut Fields<'_>, actions: &[&'a str]) -> Parsed<Option<&'a str>> {
    let expected = format!("arn:aws:states:::s3:{}", actions.join(" or "));
    fields.typed("Resource", &expected, |value| {
        let (_, action) = value.as_str()?.split_once(":states:::s3:")?;
        actions.iter().copied().find(|known| *known == action)
    })
}

fn item_reader(fields: &mut Fields<'_>) -> Parsed<ItemReader> {
    let action = s3_action(fields, &["getObject", "listObjectsV2"])?;
    let is_listing = fields.required("Resource", action)? == "listObjectsV2";
    let config = fields.object("ReaderConfig", |config| {
        let is_loaded = config.one_of("Transformation", &["NONE", "LOAD_AND_FLATTEN"])?
            == Some("LOAD_AND_FLATTEN");
        let format = input_format(config)?.filter(|_| is_loaded || !is_listing);
        Ok((format, config.count("MaxItems", 0, ITEMS_MAX)?))
    })?;
    let (format, max_items) = config.unwrap_or_default();
    if format.is_none() && !is_listing {
        return fields.error("These fields are required: [ReaderConfig/InputType]");
    }
    let arguments = fields
        .arguments()?
        .unwrap_or_else(|| Expression::Literal(json!({})));
    Ok(ItemReader {
        is_listing,
        format,
        arguments,
        max_items,
    })
}

fn input_format(fields: &mut Fields<'_>) -> Parsed<Option<InputFormat>> {
    const DELIMITERS: [(&str, u8); 5] = [
        ("COMMA", b','),
        ("PIPE", b'|'),
        ("SEMICOLON", b';'),
        ("SPACE", b' '),
        ("TAB", b'\t'),
    ];
    Ok(Some(
        match fields.one_of("InputType", &["CSV", "JSON", "JSONL"])? {
            None => return Ok(None),
            Some("JSONL") => InputFormat::JsonLines,
            Some("JSON") => InputFormat::Json {
                pointer: fields.text("ItemsPointer")?.unwrap_or_default().to_owned(),
            },
            Some(_) => {
                let name = fields.one_of("CSVDelimiter", &DELIMITERS.map(|(name, _)| name))?;
                let delimiter = DELIMITERS
                    .iter()
                    .find(|(known, _)| Some(*known) == name)
                    .map_or(b',', |(_, byte)| *byte);
                let is_given =
                    fields.one_of("CSVHeaderLocation", &["FIRST_ROW", "GIVEN"])? == Some("GIVEN");
                let headers = is_given.then(|| fields.texts("CSVHeaders")).transpose()?;
                let headers = headers
                    .map(|headers| fields.required("CSVHeaders", headers))
                    .transpose()?;
                InputFormat::Csv { delimiter, headers }
            }
        },
    ))
}

fn item_batcher(fields: &mut Fields<'_>) -> Parsed<ItemBatcher> {
    let batcher = ItemBatcher {
        max_items: fields.count("MaxItemsPerBatch", 1, COUNT_MAX)?,
        max_bytes: fields.count("MaxInputBytesPerBatch", 1, 256 << 10)?,
        batch_input: fields.template("BatchInput")?,
    };
    if batcher.max_items.is_none() && batcher.max_bytes.is_none() {
        return fields
            .error("One of these fields is required: [MaxItemsPerBatch, MaxInputBytesPerBatch]");
    }
    Ok(batcher)
}

fn result_writer(fields: &mut Fields<'_>) -> Parsed<ResultWriter> {
    let (action, arguments) = (s3_action(fields, &["putObject"])?, fields.arguments()?);
    if action.is_some() != arguments.is_some() {
        return fields.error("A ResultWriter needs both its Resource and its bucket, or neither");
    }
    let config = fields.object("WriterConfig", |config| {
        let transformation = config.one_of("Transformation", &["NONE", "COMPACT", "FLATTEN"])?;
        Ok((
            transformation,
            config.one_of("OutputType", &["JSON", "JSONL"])? == Some("JSONL"),
        ))
    })?;
    let (transformation, is_json_lines) = config.unwrap_or_default();
    let transformation = match (transformation, &arguments) {
        (Some("FLATTEN"), _) => Transformation::Flatten,
        (Some("COMPACT"), _) | (None, None) => Transformation::Compact,
        _ => Transformation::None,
    };
    Ok(ResultWriter {
        arguments,
        transformation,
        is_json_lines,
    })
}
