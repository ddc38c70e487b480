//! Whole requests on one item, without a store. `services/storage` tests them on rows, and compares
//! random ones with another implementation.

use serde_json::{Value, json};

use crate::keys::{KeyAttribute, KeySchema, Range};
use crate::{
    DataRequest, Execution, ItemChange, RequestError, ResultPage, ScalarType, SearchRequest,
    StoredItem, TableSchema,
};

/// The response to a request, and the item afterwards.
#[derive(Debug)]
struct Outcome {
    response: Value,
    item: Value,
}

/// Runs a request on the table `tab`, whose key is `id`. `item` is `null` or the item with the id `k`.
fn run(operation: &str, mut input: Value, item: &Value) -> Result<Outcome, RequestError> {
    let (name, kind) = ("id".to_owned(), ScalarType::String);
    let keys = &KeySchema {
        partition: vec![KeyAttribute { name, kind }],
        sort: Vec::new(),
    };
    let table = TableSchema {
        name: "tab",
        keys,
        indexes: &[],
    };
    (input["TableName"], input["Key"]) = (json!("tab"), json!({ "id": { "S": "k" } }));
    let Some(DataRequest::Items(request)) =
        DataRequest::parse(operation, input.to_string().as_bytes())?
    else {
        panic!("{operation} does not name an item");
    };

    let old = item
        .is_object()
        .then(|| StoredItem::new(1, item.to_string()));
    let (mut execution, steps) = Execution::start(&request, |_| Some(table))?;
    let item = match execution.apply(&steps[0], old.as_ref(), 1)? {
        ItemChange::None => item.clone(),
        ItemChange::Put(new) => new.json.parse().unwrap(),
        ItemChange::Delete => Value::Null,
    };
    let response = execution.finish()?.0.parse().unwrap();
    Ok(Outcome { response, item })
}

fn n(number: i64) -> Value {
    json!({ "N": number.to_string() })
}

fn list(numbers: &[i64]) -> Value {
    json!({ "L": numbers.iter().copied().map(n).collect::<Value>() })
}

fn item() -> Value {
    json!({
        "id": { "S": "k" }, "n": n(5), "s": { "S": "hé😀" }, "b": { "B": "AAEC" }, "t": { "BOOL": true },
        "l": list(&[0, 1, 2]), "m": { "M": { "l": list(&[7, 8]), "x": n(1) } }, "ns": { "NS": ["1", "2"] },
    })
}

/// Returns a request with an expression, and with those of some fixed values that it uses.
fn with_expression(member: &str, text: &str) -> Value {
    let values = json!({
        ":one": n(1), ":four": n(4), ":five": { "N": "5.0" }, ":s": { "S": "hé" }, ":b": { "B": "AQI=" },
        ":t": { "BOOL": true }, ":l": list(&[9]), ":ns": { "NS": ["2", "1.0"] }, ":more": { "NS": ["3", "2"] },
        ":N": { "S": "N" },
    });
    let mut input = json!({ member: text });
    for word in text.split(|c: char| c != ':' && !c.is_alphanumeric()) {
        if let Some(value) = values.get(word) {
            input["ExpressionAttributeValues"][word] = value.clone();
        }
    }
    input
}

fn holds(condition: &str) -> Result<bool, RequestError> {
    match run(
        "DeleteItem",
        with_expression("ConditionExpression", condition),
        &item(),
    ) {
        Err(RequestError::ConditionalCheckFailed(_)) => Ok(false),
        result => result.map(|_| true),
    }
}

fn update(text: &str, item: &Value) -> Result<Value, RequestError> {
    run(
        "UpdateItem",
        with_expression("UpdateExpression", text),
        item,
    )
    .map(|outcome| outcome.item)
}

fn assert_invalid<T: std::fmt::Debug>(result: Result<T, RequestError>, part: &str, case: &str) {
    let is_expected =
        matches!(&result, Err(RequestError::Validation(message)) if message.contains(part));
    assert!(is_expected, "{case:.200}: {result:?}");
}

#[test]
fn conditions_compare_values_of_one_type() {
    let true_ones = "n = :five | :four < n | n BETWEEN :one AND :five | n IN (:s, :five) | ns = :ns | absent <> :one
        | absent <> other_one | size(s) = :four | begins_with(s, :s) | contains(b, :b) | contains(ns, :one)
        | contains(l, m.x) | attribute_type(m.l[1], :N) | attribute_not_exists(l[3]) | NOT n < :s | (n) = (:five)
        | t = :t OR n = :one AND n = :four | not n = :one and not not t = :t";
    let false_ones = "absent = other_one | n > :s | l < m | size(n) = :one | begins_with(b, :s) | contains(s, :b)
        | attribute_exists(m[0]) | (t = :t OR n = :one) AND n = :four | absent IN (:one)";
    for (conditions, expected) in [(true_ones, true), (false_ones, false)] {
        for condition in conditions.split('|') {
            assert_eq!(holds(condition).unwrap(), expected, "{condition}");
        }
    }
}

#[test]
fn invalid_conditions_are_rejected() {
    for (condition, part) in [
        ("n < :t", "Incorrect operand type"),
        ("begins_with(n, :one)", "Incorrect operand type"),
        ("n BETWEEN :five AND :one", "upper bound"),
        ("n BETWEEN :one AND :s", "same data type"),
        ("((n = :one))", "redundant parentheses"),
        ("n = n", "distinct"),
        ("status = :one", "reserved keyword"),
        ("n != :one", "Syntax error"),
        ("n + :one = :five", "Syntax error"),
        ("n = 5", "Syntax error"),
        ("n", "Syntax error"),
        ("size(n)", "not allowed"),
        ("SIZE(s) = :one", "Invalid function name"),
        ("attribute_exists(:one)", "document path"),
        ("attribute_type(n, :s)", "Invalid attribute type"),
        ("#absent = :one", "not defined"),
    ] {
        assert_invalid(holds(condition), part, condition);
    }
}

#[test]
fn updates_read_the_old_item_and_its_indexes() {
    for (text, attribute, expected) in [
        ("SET n = n - :one, z = n", "z", n(5)),
        ("SET z = if_not_exists(z, :one) + n", "z", n(6)),
        (
            "SET l = list_append(:l, if_not_exists(l, :l))",
            "l",
            list(&[9, 0, 1, 2]),
        ),
        (
            "REMOVE l[0], l[2], l[3] SET l[9] = :five, l[8] = :four",
            "l",
            list(&[1, 4, 5]),
        ),
        ("ADD ns :more", "ns", json!({ "NS": ["1", "2", "3"] })),
        ("DELETE ns :more", "ns", json!({ "NS": ["1"] })),
        ("DELETE ns :ns", "ns", Value::Null),
        (
            "add m.x :one remove m.l",
            "m",
            json!({ "M": { "x": n(2) } }),
        ),
    ] {
        assert_eq!(
            update(text, &item()).unwrap()[attribute],
            expected,
            "{text}"
        );
    }
}

#[test]
fn invalid_updates_are_rejected() {
    for (text, part) in [
        ("SET m.x = :one REMOVE m", "overlap"),
        ("SET m.x = :one, m[0] = :one", "conflict"),
        ("SET a = :one SET b = :one", "only be used once"),
        ("SET a = n + n + n", "Syntax error"),
        ("SET l = list_append(l, list_append(l, l))", "not allowed"),
        ("SET a = absent", "does not exist"),
        ("SET absent.a = :one", "invalid for update"),
        ("REMOVE n.a", "invalid for update"),
        ("SET a = s + :one", "incorrect data type"),
        ("ADD s :one", "incorrect data type"),
        ("ADD l :l", "Incorrect operand type"),
        ("SET id = :s", "part of the key"),
    ] {
        assert_invalid(update(text, &item()), part, text);
    }
}

#[test]
fn only_an_update_that_can_add_something_creates_an_item() {
    for text in ["REMOVE note", "REMOVE m.note", "DELETE ns :ns"] {
        assert_eq!(update(text, &Value::Null).unwrap(), Value::Null, "{text}");
    }
    let key = json!({ "id": { "S": "k" } });
    assert_eq!(
        run("UpdateItem", json!({}), &Value::Null).unwrap().item,
        key
    );
}

#[test]
fn updated_values_have_only_the_changed_paths() {
    for (requested, expected) in [("UPDATED_OLD", 8), ("UPDATED_NEW", 1)] {
        let mut input = with_expression("UpdateExpression", "SET m.l[1] = :one");
        input["ReturnValues"] = requested.into();
        let response = run("UpdateItem", input, &item()).unwrap().response;
        assert_eq!(
            response,
            json!({ "Attributes": { "m": { "M": { "l": list(&[expected]) } } } })
        );
    }
}

#[test]
fn legacy_parameters_take_dots_as_parts_of_names() {
    let input = json!({
        "AttributeUpdates": { "m.x": { "Value": n(3) }, "l": { "Action": "ADD", "Value": list(&[3]) } },
        "Expected": { "m.x": { "Exists": false }, "n": { "ComparisonOperator": "GT", "AttributeValueList": [n(4)] } },
    });
    let new = run("UpdateItem", input, &item()).unwrap().item;
    assert_eq!(
        [&new["m.x"], &new["l"], &new["m"]],
        [&n(3), &list(&[0, 1, 2, 3]), &item()["m"]]
    );
}

#[test]
fn statements_are_actions_on_the_item_that_their_condition_names() {
    let execute =
        |text: &str, item: &Value| run("ExecuteStatement", json!({ "Statement": text }), item);
    let text = "update \"tab\" set n = n -1 /* a comment */ SET ns = set_add(ns, <<3>>), q = {'it''s': [true, null]}
        REMOVE m['x'] WHERE 'k' = id AND absent IS MISSING AND n NOT IN [1, -2.5] RETURNING MODIFIED NEW *;";
    let expected = json!({ "Items": [{
        "n": n(4), "ns": { "NS": ["1", "2", "3"] },
        "q": { "M": { "it's": { "L": [{ "BOOL": true }, { "NULL": true }] } } },
    }]});
    assert_eq!(execute(text, &item()).unwrap().response, expected);

    let missing = execute("UPDATE tab SET n = 1 WHERE id = 'k'", &Value::Null);
    assert!(matches!(
        missing,
        Err(RequestError::ConditionalCheckFailed(None))
    ));
    assert!(execute("DELETE FROM tab WHERE id = 'k' AND n = 1", &Value::Null).is_ok());
    let duplicate = execute("INSERT INTO tab VALUE {'id': 'k'}", &item());
    assert!(matches!(duplicate, Err(RequestError::DuplicateItem)));
    for (text, part) in [
        (
            "DELETE FROM tab WHERE id = 'k' OR n = 1",
            "mandatory equality",
        ),
        (
            "DELETE FROM tab WHERE id = 'k' AND id = 'l'",
            "Multiple conditions",
        ),
        (
            "UPDATE tab SET m['$serde_json::private::RawValue'] = 1 WHERE id = 'k'",
            "reserved",
        ),
        ("DELETE FROM tab WHERE id = ?", "Number of parameters"),
        ("DELETE FROM tab WHERE id = 'k' AND add = 1", "well formed"),
        ("DELETE FROM tab WHERE n = 1AND id = 'k'", "well formed"),
        ("DELETE FROM tab WHERE id = 'k", "well formed"),
        (
            "DELETE FROM tab WHERE id = 'k'; DELETE FROM tab",
            "well formed",
        ),
    ] {
        assert_invalid(execute(text, &item()), part, text);
    }
}

#[test]
fn the_deepest_expressions_fit_half_of_a_servers_stack() {
    let thread = std::thread::Builder::new().stack_size(4 << 20);
    thread
        .spawn(run_deepest_expressions)
        .unwrap()
        .join()
        .unwrap();
}

fn run_deepest_expressions() {
    let nested =
        |open: &str, count: usize, inner: &str| open.repeat(count) + inner + &")".repeat(count);
    assert!(holds(&nested("n<l or(", 149, "t = :t")).unwrap());
    assert!(!holds(&nested("not(", 299, "t = :t")).unwrap());
    let fallbacks = format!("SET z = {}", nested("if_not_exists(z,", 240, "n"));
    assert_eq!(update(&fallbacks, &item()).unwrap()["z"], n(5));

    for text in [
        nested("(", 2_000, "t = :t"),
        nested("size(", 600, "s"),
        "NOT ".repeat(1_000),
        "a.".repeat(2_000),
    ] {
        assert_invalid(holds(&text), "too many", &text);
    }
    for open in ["size(", "n IN(", "NOT(", "n BETWEEN (", "contains(l,"] {
        for count in [150, 280, 300, 400] {
            let text = nested(open, count, "s");
            assert!(holds(&format!("{text} = :s")).is_err(), "{text}");
            let input = json!({ "Statement": format!("DELETE FROM tab WHERE {text} = 1") });
            assert!(run("ExecuteStatement", input, &item()).is_err(), "{text}");
        }
    }
    for text in [
        nested("(", 4_000, "1"),
        "[".repeat(8_000),
        "<<".repeat(4_000),
        "{'':".repeat(2_000),
    ] {
        let input = json!({ "Statement": format!("DELETE FROM tab WHERE id = {text}") });
        assert_invalid(run("ExecuteStatement", input, &item()), "evels", &text);
    }
}

#[test]
fn an_update_stops_before_it_copies_more_than_an_item_holds() {
    let mut large = item();
    large["l"] = json!({ "L": [{ "S": "x".repeat(100_000) }] });
    let assignments = |value: &str| {
        let all: Vec<_> = (0..100)
            .map(|number| format!("a{number} = {value}"))
            .collect();
        format!("SET {}", all.join(", "))
    };
    for value in [
        "l",
        "l[0]",
        "list_append(l, m.l)",
        "if_not_exists(absent, l)",
    ] {
        // The last assignment would fail for another reason, if it were reached.
        let text = assignments(value) + ", z = absent";
        assert_invalid(update(&text, &large), "size to update", value);
    }
    assert!(update(&assignments("if_not_exists(n, l)"), &large).is_ok());
}

#[test]
fn items_are_limited_by_their_size_and_depth_and_not_by_their_values() {
    let put = |value: Value| {
        run(
            "PutItem",
            json!({ "Item": { "id": { "S": "k" }, "v": value } }),
            &Value::Null,
        )
    };
    let point = |at| json!({ "M": { "x": n(at), "y": { "N": "0.25" } } });
    let polygon =
        json!({ "M": { "rings": { "L": [{ "L": (0..2_000).map(point).collect::<Value>() }] } } });
    assert_eq!(put(polygon.clone()).unwrap().item["v"], polygon);

    let text = |bytes: usize| json!({ "S": "x".repeat(bytes) });
    assert!(put(text(409_600 - 4)).is_ok());
    assert_invalid(
        put(text(409_600 - 3)),
        "maximum allowed size",
        "one byte more",
    );
    let nested = |levels| (1..levels).fold(n(1), |inner, _| json!({ "L": [inner] }));
    assert!(put(nested(32)).is_ok());
    for levels in [33, 200] {
        assert_invalid(put(nested(levels)), "Nesting Levels", "too deep");
    }
}

#[test]
fn a_wrong_json_type_is_a_serialization_error_and_a_wrong_value_a_validation_error() {
    let get = |key: Value| json!({ "TableName": "tab", "Key": { "id": key } });
    let many = json!({ "TableName": "tab", "Key": {}, "AttributesToGet": vec!["a"; 100_000] });
    for (input, expected) in [
        (json!(["tab", {}]), "Serialization"),
        (json!(null), "Serialization"),
        (json!({ "TableName": 7 }), "Serialization"),
        (get(json!({ "BOOL": 7 })), "Serialization"),
        (get(json!({ "B": "*" })), "Serialization"),
        (json!({ "Key": {} }), "Validation"),
        (json!({ "TableName": "a b", "Key": {} }), "Validation"),
        (get(json!({})), "Validation"),
        (get(json!({ "S": "a", "N": "1" })), "Validation"),
        (get(json!({ "N": "one" })), "Validation"),
        (get(json!({ "NS": ["1", "1.0"] })), "Validation"),
        (get(json!({ "NULL": false })), "Validation"),
        (many, "Validation"),
    ] {
        let error = DataRequest::parse("GetItem", input.to_string().as_bytes()).unwrap_err();
        assert!(
            error.to_json().contains(&format!("#{expected}Exception")),
            "{input:.200}: {error}"
        );
    }
    let twice = br#"{"TableName": "a.b", "TableName": "c.d", "Key": {}}"#;
    assert!(DataRequest::parse("GetItem", twice).is_err());
}

/// Returns a search of a table with the keys `p` and `s`, with the keys.
fn search(operation: &str, input: &Value) -> (SearchRequest, KeySchema) {
    let Ok(Some(DataRequest::Search(search))) =
        DataRequest::parse(operation, input.to_string().as_bytes())
    else {
        panic!("{input:.200} is not a valid search");
    };
    let key = |name: &str| {
        vec![KeyAttribute {
            name: name.to_owned(),
            kind: ScalarType::Number,
        }]
    };
    (
        *search,
        KeySchema {
            partition: key("p"),
            sort: key("s"),
        },
    )
}

fn schema(keys: &KeySchema) -> TableSchema<'_> {
    TableSchema {
        name: "tab",
        keys,
        indexes: &[],
    }
}

/// A policy with `dynamodb:LeadingKeys` allows these statements. A scan would put the keys of other
/// partitions into their `NextToken`.
#[test]
fn a_statement_that_names_its_partitions_reads_no_other() {
    let numbers = (0..60)
        .map(|number| number.to_string())
        .collect::<Vec<_>>()
        .join(",");
    let branches = (0..51).map(|number| format!("(p = 1 AND s IN [{number}, -1])"));
    for (condition, expected) in [
        (format!("s IN [{numbers}] AND p = 1"), Some(60)),
        (format!("s IN [{numbers}] AND p IN [1, 2]"), Some(2)),
        (branches.collect::<Vec<_>>().join(" OR "), Some(1)),
        (
            "p = 1 AND (s = 1 OR x = 2) AND NOT s = 3".to_owned(),
            Some(1),
        ),
        (format!("p IN [{numbers}] OR p IN [{numbers}]"), None),
    ] {
        let input = json!({ "Statement": format!("SELECT * FROM tab WHERE {condition}") });
        let (search, keys) = search("ExecuteStatement", &input);
        match search.plan(schema(&keys)) {
            Ok(plan) => {
                assert_eq!(Some(plan.ranges.len()), expected, "{condition}");
                assert!(!plan.ranges.contains(&Range::all()), "{condition}");
            }
            Err(error) => assert_eq!(None, expected, "{condition}: {error}"),
        }
    }
}

#[test]
fn a_page_is_short_if_each_item_costs_much_whatever_its_size() {
    let filter = |text: &str| {
        let (values, text) = (
            json!({ ":v": { "S": "a".repeat(1 << 20) } }),
            vec![text; 64].join(" OR "),
        );
        json!({ "TableName": "tab", "FilterExpression": text, "ExpressionAttributeValues": values })
    };
    let names: Vec<String> = (0..90_000).map(|number| number.to_string()).collect();
    for (input, expected) in [
        (filter("size(:v) = a"), 1),
        (filter("contains(:v, a)"), 1),
        (filter("a = :v"), 10_923),
        (json!({ "TableName": "tab", "AttributesToGet": names }), 24),
    ] {
        let (search, keys) = search("Scan", &input);
        let plan = search.plan(schema(&keys)).unwrap();
        assert_eq!(ResultPage::new(&search, &plan).room().unwrap().0, expected);
    }
}
