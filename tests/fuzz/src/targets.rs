//! The function of each target.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use hearth_aws_protocol::model::Model;
use hearth_core::bounded::yaml::Dialect;
use hearth_core::bounded::{self, memory_limit};
use hearth_core::metrics;
use hearth_core::policy::{Policy, Request};
use hearth_kit::pattern;
use hearth_kit::schedule::{Schedule, Utc};
use serde_json::{Map, Value, json};

use crate::functions::{OutputBudget, OutputReference, ResolveContext, ResolveError};
use crate::{calculate, document, foreach, functions, math, states};

const NOW_MS: u64 = 1_700_000_000_000;

/// One API model for each AWS protocol: JSON, query, restJson, CBOR and EC2's query.
static MODELS: [LazyLock<Model>; 5] = [
    LazyLock::new(|| Model::read(include_str!("../../../services/ssm/model.json"))),
    LazyLock::new(|| Model::read(include_str!("../../../services/sns/model.json"))),
    LazyLock::new(|| Model::read(include_str!("../../../services/lambda/model.json"))),
    LazyLock::new(|| Model::read(include_str!("../../../services/cloudwatch/model.json"))),
    LazyLock::new(|| Model::read(include_str!("../../../services/ec2/model.json"))),
];

/// Splits an input at NUL bytes. Missing fields are empty, and the last one has the rest.
fn raw_fields<const N: usize>(input: &[u8]) -> [&[u8]; N] {
    let mut fields = input.splitn(N, |byte| *byte == 0);
    std::array::from_fn(|_| fields.next().unwrap_or_default())
}

fn fields<const N: usize>(input: &[u8]) -> [String; N] {
    raw_fields(input).map(|field| String::from_utf8_lossy(field).into_owned())
}

/// Fuzzes the request parsers of the AWS protocols. The input's fields are the index of the API
/// model, the method, the URI, the header lines and the body.
pub(crate) fn protocols(input: &[u8]) {
    let [model, method, uri, headers, body] = raw_fields(input);
    let model = &MODELS[usize::from(model.first().map_or(0, |digit| digit & 15)) % MODELS.len()];
    let mut request = http::Request::builder().method(method).uri(uri);
    for line in String::from_utf8_lossy(headers).lines() {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        request = request.header(name, value);
    }
    let Ok((parts, ())) = request.body(()).map(http::Request::into_parts) else {
        return;
    };
    model.parsed_size(&parts, body);
    drop(hearth_aws_protocol::cbor::read(body));
    let checked = model.route(&parts, body).and_then(|route| {
        let members = model.members(&route, &parts, &Bytes::copy_from_slice(body))?;
        model.check(route.operation, &members)
    });
    if let Err(error) = checked {
        model.rejection(&parts, &error, "id");
    }
}

pub(crate) fn json(input: &[u8]) {
    let estimate = bounded::json::parsed_size(input);
    if let Ok(value) = bounded::json::from_slice::<Value>(input) {
        assert!(bounded::json::size_of(&value) <= estimate);
    }
}

pub(crate) fn yaml(input: &[u8]) {
    let [text] = fields(input);
    for dialect in [Dialect::CloudFormation, Dialect::OpenApi] {
        if let Ok(tree) = bounded::yaml::parse(&text, dialect) {
            assert!(bounded::json::size_of(&tree.root) <= memory_limit(text.len()));
            assert!(bounded::json::depth_of(&tree.root) <= 128);
        }
    }
}

/// A fake CloudFormation stack for evaluating templates, in which every name resolves to a value.
#[derive(Default)]
struct Stack {
    mappings: Map<String, Value>,
    output: OutputBudget,
}

impl ResolveContext for Stack {
    fn reference(&self, name: &str) -> Result<Option<Value>, ResolveError> {
        Ok(Some(name.repeat(8).into()))
    }

    fn attribute(&self, resource: &str, attribute: &str) -> Result<Value, ResolveError> {
        Ok(vec![resource, attribute].into())
    }

    fn condition(&self, name: &str, _: usize) -> Result<bool, ResolveError> {
        Ok(name.len() == 1)
    }

    fn import(&self, name: &str) -> Result<Value, ResolveError> {
        Ok(name.into())
    }

    fn stack_output(&self, reference: &OutputReference) -> Result<Value, ResolveError> {
        Ok(reference.to_string().into())
    }

    fn mappings(&self) -> &Map<String, Value> {
        &self.mappings
    }

    fn zones(&self) -> Vec<String> {
        vec!["a".to_owned()]
    }

    fn output(&self) -> &OutputBudget {
        &self.output
    }
}

pub(crate) fn cloudformation(input: &[u8]) {
    let [text] = fields(input);
    let Ok(tree) = bounded::yaml::parse(&text, Dialect::CloudFormation) else {
        return;
    };
    let stack = Stack::default();
    let items = |list: &Value| list.as_array().cloned().ok_or_else(String::new);
    if let Ok(root) = foreach::expand(&tree.root, &items, &stack.output) {
        functions::references(&root);
        drop(functions::resolve(&root, &stack));
    }
}

/// Fuzzes VTL mapping templates. The input's fields are a template and a payload.
pub(crate) fn vtl(input: &[u8]) {
    let [template, body] = fields(input);
    let none = Map::new();
    let request = crate::vtl::Request {
        body: &body,
        path: &none,
        query: &none,
        headers: &none,
        context: &Value::Null,
        stage_variables: &none,
    };
    drop(crate::vtl::Template::parse(&template).and_then(|parsed| parsed.render(&request)));
}

/// Fuzzes event patterns, and checks that the pattern index finds each pattern that matches. The
/// input's fields are a pattern and an event.
pub(crate) fn event_pattern(input: &[u8]) {
    let [text, event] = fields(input);
    let Ok(parsed) = pattern::Pattern::read(&text) else {
        return;
    };
    let event: Value = bounded::json::from_str(&event).unwrap_or(Value::Null);
    let event = pattern::NormalizedEvent::from(&event);
    let candidates = pattern::PatternIndex::new([&parsed]).candidates(&event);
    assert!(parsed.matches(&event) != Ok(true) || candidates == [0]);
}

/// Fuzzes log filter patterns. The input's fields are a pattern and a log line.
pub(crate) fn log_pattern(input: &[u8]) {
    let [text, line] = fields(input);
    if let Ok(parsed) = hearth_logs::pattern::Pattern::parse(&text) {
        let references = parsed.references();
        let references: Vec<&str> = references.iter().map(String::as_str).collect();
        drop((parsed.matches(&line), parsed.extract(&line, &references)));
    }
}

/// Fuzzes IAM policy evaluation. The input's fields are a policy, a resource, a user name and the
/// value of a condition key.
pub(crate) fn policy(input: &[u8]) {
    let [text, resource, user, value] = fields(input);
    let request = Request {
        callers: &["arn:aws:iam::123456789012:user/u"],
        action: "s3:GetObject",
        resource: &resource,
        context: &[("aws:username", &user), ("k", &value), ("k", &user)],
    };
    let policies = [
        Policy::parse_new_identity(&text),
        Policy::parse_new_trust(&text),
        Policy::parse_bucket(&text, "b"),
        Policy::parse(&text, &resource),
    ];
    for policy in policies.into_iter().flatten() {
        policy.evaluate(&request);
    }
}

/// Fuzzes wildcard matching, and checks that a text matches itself whatever wildcards it has. The
/// input's fields are a pattern and a text.
pub(crate) fn wildcard(input: &[u8]) {
    let [pattern, text] = fields(input);
    hearth_core::policy::is_like(&pattern, &text);
    assert!(hearth_core::policy::is_like(&pattern, &pattern));
}

/// Fuzzes regular expressions. The input's fields are a pattern and a text.
pub(crate) fn regex(input: &[u8]) {
    let [pattern, text] = fields(input);
    if let Ok(regex) = bounded::regex::Regex::new(&pattern) {
        assert_eq!(regex.is_match(&text), regex.captures(&text).is_some());
    }
    if let Ok(regex) = bounded::java::JavaRegex::new(&pattern) {
        let mut search = regex.search(&text);
        while let Ok(Some((_, groups))) = search.next_match() {
            assert!(
                groups
                    .into_iter()
                    .flatten()
                    .all(|group| text.get(group).is_some())
            );
            if regex.may_rescan() {
                break;
            }
        }
    }
}

/// Fuzzes schema validation. The input's fields are a schema and a value.
pub(crate) fn schema(input: &[u8]) {
    let [root, value] =
        fields(input).map(|text| bounded::json::from_str(&text).unwrap_or(Value::Null));
    let _ = bounded::schema::Schema::new(root).and_then(|schema| schema.check_work(&value));
}

pub(crate) fn schedule(input: &[u8]) {
    let [text] = fields(input);
    let next = Schedule::parse(&text).and_then(|schedule| schedule.next(NOW_MS, &Utc));
    assert!(next.is_none_or(|next| next > NOW_MS));
}

/// Fuzzes Logs Insights queries. The input's fields are a query and two log messages.
pub(crate) fn insights(input: &[u8]) {
    let [text, messages @ ..] = fields::<3>(input);
    let Ok(query) = crate::insights::Query::parse(&text, true) else {
        return;
    };
    let mut run = crate::insights::QueryRun::new(query, 100, NOW_MS);
    for message in messages {
        run.push(crate::insights::Event {
            at_ms: NOW_MS,
            ingested_ms: NOW_MS,
            log: "123456789012:group".to_owned(),
            stream: "stream".to_owned(),
            message,
            pointer: String::new(),
        });
    }
    run.finish();
}

pub(crate) fn metric_math(input: &[u8]) {
    let [text] = fields(input);
    let Some(expression) = math::Expression::parse(&text) else {
        return;
    };
    let series = |values: [(u64, f64); 2]| calculate::Series {
        label: String::new(),
        period_s: 60,
        values: values.into(),
    };
    let metrics = BTreeMap::from([
        ("a".to_owned(), series([(0, 1.0), (120, -2.5)])),
        ("b".to_owned(), series([(60, 0.0), (120, 1e300)])),
    ]);
    let span = metrics::Query {
        to_s: 3_600,
        ..metrics::Query::default()
    };
    let expressions = BTreeMap::from([("e".to_owned(), expression)]);
    drop(calculate::EvaluationScope::new(&expressions, &metrics, &[], &span).series("e"));
}

/// Fuzzes DynamoDB expressions and PartiQL. The input's fields are an expression or a statement,
/// and the JSON of its request. A request gives its permissions, and is evaluated on an item.
pub(crate) fn dynamodb(input: &[u8]) {
    let [text, body] = fields(input);
    drop(document::Json::parse(body.as_bytes()));

    let with = |member: &str| {
        let (key, values) = (json!({"id": {"S": "a"}}), json!({":v": {"S": "a"}}));
        json!({"TableName": "ttt", "Key": key, member: text, "ExpressionAttributeValues": values})
            .to_string()
    };
    for (operation, body) in [
        ("ExecuteStatement", with("Statement")),
        ("GetItem", with("ProjectionExpression")),
        ("Query", with("KeyConditionExpression")),
        ("Scan", with("FilterExpression")),
        ("UpdateItem", with("UpdateExpression")),
        ("Query", body.clone()),
        ("TransactWriteItems", body.clone()),
        ("UpdateItem", body),
    ] {
        if let Ok(Some(request)) = hearth_dynamodb::DataRequest::parse(operation, body.as_bytes()) {
            for access in request.accesses().into_iter().flatten() {
                drop((access.attributes(), access.leading_keys("id")));
            }
        }
        drop(evaluate_dynamodb(operation, &body));
    }
}

/// Evaluates a request as if each table had the key `id`, and each key the same item.
fn evaluate_dynamodb(operation: &str, body: &str) -> Result<(), hearth_dynamodb::RequestError> {
    use hearth_dynamodb::keys::{KeyAttribute, KeySchema};
    use hearth_dynamodb::{
        DataRequest, Execution, ResultPage, ScalarType, StoredItem, TableSchema,
    };

    let (name, kind) = ("id".to_owned(), ScalarType::String);
    let keys = &KeySchema {
        partition: vec![KeyAttribute { name, kind }],
        sort: Vec::new(),
    };
    let table = TableSchema {
        name: "ttt",
        keys,
        indexes: &[],
    };
    let json = r#"{"id":{"S":"a"},"n":{"N":"1"},"l":{"L":[{"M":{"s":{"SS":["a"]}}}]}}"#;
    let item = StoredItem::new(json.len(), json.to_owned());
    match DataRequest::parse(operation, body.as_bytes())? {
        Some(DataRequest::Items(request)) => {
            let (mut execution, steps) = Execution::start(&request, |_| Some(table))?;
            for step in &steps {
                execution.apply(step, Some(&item), item.size)?;
            }
            execution.finish().map(drop)
        }
        Some(DataRequest::Search(search)) => {
            let plan = search.plan(table)?;
            let mut page = ResultPage::new(&search, &plan);
            page.add(Vec::new(), item, None)?;
            page.finish().map(drop)
        }
        None => Ok(()),
    }
}

/// A datagram for the X-Ray daemon, an OTLP request in either encoding, or a filter expression.
pub(crate) fn traces(data: &[u8]) {
    use hearth_traces::otlp::{self, Encoding};
    const NOW_MS: u64 = 1_700_000_000_000;
    drop(crate::xray_filter::parse(&String::from_utf8_lossy(data)));
    let parsed = hearth_traces::parse_datagram(data, NOW_MS)
        .or_else(|_| otlp::parse(data, Encoding::Json, NOW_MS))
        .or_else(|_| otlp::parse(data, Encoding::Protobuf, NOW_MS));
    let spans = parsed
        .into_iter()
        .flat_map(|parsed| parsed.spans)
        .map(Box::new);
    let records: Vec<_> = spans.map(hearth_records::Record::Span).collect();
    let scope = hearth_kit::ArnScope {
        region: "us-east-1",
        account: &hearth_core::ids::AccountId::platform(),
    };
    for record in &records {
        drop(hearth_traces::to_otlp(record, scope));
    }
    let trace = crate::xray_trace::Trace::assemble(&Vec::from_iter(&records), scope);
    for segment in trace.segments() {
        drop(segment.document());
    }
}

/// A clock that stands still, and random bytes that are all equal.
struct FixedSources;

impl states::data::Sources for FixedSources {
    fn now_ms(&self) -> u64 {
        NOW_MS
    }

    fn fill_random(&self, buffer: &mut [u8]) {
        buffer.fill(7);
    }

    fn reserve(&self, _: usize) -> bool {
        true
    }

    // A process with limits evaluates expressions, so a gateway only parses them and reads their results.
    fn evaluate_jsonata(&self, _: &str) -> Result<String, String> {
        Ok(r#"{"Ok":"[1]"}"#.to_owned())
    }
}

/// Runs some steps of a state machine, whose tasks all return its input.
fn run_machine(definition: &str, input: &str) {
    use states::run::{Run, Signal};
    drop(states::parse::parse_state(definition));
    let (Ok(definition), Some(input)) = (
        states::parse::parse(definition, false),
        states::data::Payload::from_text(input),
    ) else {
        return;
    };
    let identity = states::expression::Identity {
        execution_arn: "arn:aws:states:r:1:execution:m:e".to_owned(),
        machine_arn: "arn:aws:states:r:1:stateMachine:m".to_owned(),
        role_arn: String::new(),
        input: input.clone(),
        start_ms: NOW_MS,
        is_express: false,
        token_prefix: String::new(),
        redrive: None,
        context: None,
    };
    let interpreter = states::step::Interpreter {
        definition: &definition,
        identity: &identity,
        sources: &FixedSources,
        job: "",
    };
    let mut run = Run::new(&definition.start, input.clone(), u64::MAX);
    for _ in 0..4 {
        for call in interpreter.step(&mut run).calls {
            run.signal(&call.secret, &Signal::Response(Ok(input.clone())), NOW_MS);
        }
    }
    let stored = serde_json::to_string(&run).expect("a run can be stored");
    serde_json::from_str::<Run>(&stored).expect("a stored run can be read");
}

/// Fuzzes the States Language. The input's fields are a definition and an execution's input.
pub(crate) fn states(input: &[u8]) {
    let [definition, input] = fields(input);
    run_machine(&definition, &input);
}

fn run_pass(mut state: Value, input: &str) {
    (state["Type"], state["End"]) = ("Pass".into(), true.into());
    run_machine(
        &json!({"StartAt": "A", "States": {"A": state}}).to_string(),
        input,
    );
}

/// The input's fields are a path or a call of an intrinsic function, and a state's input.
pub(crate) fn json_path(input: &[u8]) {
    let [path, input] = fields(input);
    run_pass(json!({"Parameters": {"a.$": path}}), &input);
    run_pass(json!({"ResultPath": path}), &input);
}

/// The input's fields are a JSONata expression and a state's input.
pub(crate) fn jsonata(input: &[u8]) {
    let [expression, input] = fields(input);
    run_pass(
        json!({"QueryLanguage": "JSONata", "Output": format!("{{% {expression} %}}")}),
        &input,
    );
}
