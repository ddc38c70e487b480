//! The permissions and condition keys of requests to DynamoDB, Kinesis and SQS.

use hearth_kit::ArnScope;
use serde_json::{Value, json};

use super::*;
use crate::outside::lookup::ResourceDescription;

/// Returns the permissions of a request. The partition key is `id`, and `owner` in the index `i`.
fn required_permissions(
    service: Service,
    operation: &str,
    input: &Value,
) -> Result<Vec<RequiredPermission>, ApiError> {
    let account = "123456789012".parse().unwrap();
    let scope = ArnScope {
        region: "r",
        account: &account,
    };
    let input = Json::parse(input.to_string().as_bytes())?;
    let call = JsonCall::new(service, operation, input);
    let table = ResourceDescription {
        partition_keys: [(None, "id".into()), (Some("i".into()), "owner".into())].into(),
        ..ResourceDescription::default()
    };
    match service {
        Service::Kinesis => kinesis::needed(scope, &call, None),
        Service::Sqs => sqs::needed(scope, &call),
        _ => {
            let all = dynamodb::accesses(scope, &call, None)?.into_iter();
            Ok(all.map(|one| one.into_permission(Some(&table))).collect())
        }
    }
}

/// Returns the actions and resources of a request as one string. It is empty for a rejected
/// request.
fn summary(service: Service, operation: &str, input: &Value) -> String {
    let all = required_permissions(service, operation, input).unwrap_or_default();
    let all = all.iter().map(|one| {
        let (_, action) = one.action.split_once(':').unwrap();
        format!(
            "{action} {}",
            one.resource.rsplit("123456789012:").next().unwrap()
        )
    });
    all.collect::<Vec<_>>().join(", ")
}

/// Returns the values of a condition key, or `?` if it is unknown.
fn values(operation: &str, input: &Value, key: &str) -> String {
    let context = required_permissions(Service::DynamoDb, operation, input)
        .unwrap()
        .remove(0)
        .context;
    if !context.contains(&("hearth:known".to_owned(), key.to_owned())) {
        return "?".to_owned();
    }
    let values = context.into_iter().filter(|(name, _)| name == key);
    values.map(|(_, value)| value).collect::<Vec<_>>().join(" ")
}

#[test]
fn an_operation_decides_which_members_name_its_tables() {
    let other = "arn:aws:dynamodb:elsewhere:0:table/a";
    let writes = json!([{"Put": {"TableName": "a"}}, {"Delete": {"TableName": "b"}}]);
    let two = json!([{"Put": {"TableName": "a"}, "Delete": {"TableName": "b"}}]);
    for (operation, input, expected) in [
        (
            "GetItem",
            json!({"TableName": "a", "IndexName": "i"}),
            "GetItem table/a",
        ),
        (
            "Query",
            json!({"TableName": "a", "IndexName": "i"}),
            "Query table/a/index/i",
        ),
        ("Scan", json!({"TableName": other}), "Scan table/a"),
        ("Scan", json!({"TableName": format!("{other}/index/i")}), ""),
        ("Scan", json!({"TableName": "a", "IndexName": ""}), ""),
        ("Scan", json!({}), ""),
        ("Unknown", json!({"TableName": "a"}), ""),
        ("ListTables", json!({"TableName": "a"}), "ListTables *"),
        (
            "GetRecords",
            json!({"StreamArn": format!("{other}/stream/T")}),
            "",
        ),
        (
            "DescribeStream",
            json!({"StreamArn": format!("{other}/stream/1.2")}),
            "",
        ),
        (
            "TagResource",
            json!({"ResourceArn": format!("{other}/x")}),
            "",
        ),
        (
            "TransactWriteItems",
            json!({"TransactItems": writes}),
            "PutItem table/a, DeleteItem table/b",
        ),
        ("TransactWriteItems", json!({"TransactItems": two}), ""),
        (
            "TransactWriteItems",
            json!({"TransactItems": [{"Delete": ["b"]}]}),
            "",
        ),
    ] {
        assert_eq!(
            summary(Service::DynamoDb, operation, &input),
            expected,
            "{input}"
        );
    }
}

#[test]
fn a_statement_has_exactly_one_table() {
    for (statement, expected) in [
        ("select * from a", "PartiQLSelect table/a"),
        (
            r#"SELECT x FROM "a"."i" WHERE y = ' FROM b';"#,
            "PartiQLSelect table/a/index/i",
        ),
        (
            "SELECT * /* FROM a */ -- FROM a\nFROM b",
            "PartiQLSelect table/b",
        ),
        (
            "EXISTS(SELECT * FROM a WHERE id = 1)",
            "PartiQLSelect table/a",
        ),
        (
            "INSERT INTO a VALUE {'id': 1, 's': <<1, 2>>}",
            "PartiQLInsert table/a",
        ),
        (
            "UPDATE a SET x.value = 1 REMOVE y WHERE id = 1",
            "PartiQLUpdate table/a",
        ),
        ("FROM a WHERE id = 1 SET x = 1", "PartiQLUpdate table/a"),
        (
            "DELETE FROM a WHERE id = 1 RETURNING ALL OLD *",
            "PartiQLDelete table/a",
        ),
        ("SELECT 1FROM b WHERE x.FROM a", ""),
        ("SELECT x, FROM FROM b", ""),
        ("SELECT * FROM a, b", ""),
        ("SELECT * FROM 'b'", ""),
        ("SELECT * FROM a; SELECT * FROM b", ""),
        ("DELETE FROM a.i WHERE id = 1", ""),
    ] {
        let input = json!({"Statement": statement, "TableName": "spare"});
        let found = summary(Service::DynamoDb, "ExecuteStatement", &input);
        assert_eq!(found, expected, "{statement}");
    }
}

#[test]
fn leading_keys_are_known_only_if_no_other_key_can_be_selected() {
    for (condition, expected) in [
        ("id = 'alice'", "alice"),
        ("x = ? AND (\"id\" = ? AND y BETWEEN 1 AND 2)", "second"),
        ("id IN ['a', 'b''c'] OR 7 = id", "a b'c 7"),
        ("id = 'alice' AND 'bob' = id", "alice bob"),
        ("id = 'alice' OR x = 1", "?"),
        ("NOT id = 'alice'", "?"),
        ("id = 'alice' AND id = `bob`", "?"),
        ("x BETWEEN 1 AND id = 'alice'", "?"),
        ("(id = 'alice') = (x = 1)", "?"),
        ("id = 07", "?"),
    ] {
        let input = json!({
            "Statement": format!("SELECT * FROM a WHERE {condition}"),
            "Parameters": [{"S": "first"}, {"S": "second"}],
        });
        let found = values("ExecuteStatement", &input, "dynamodb:leadingkeys");
        assert_eq!(found, expected, "{condition}");
        let is_scan = values("ExecuteStatement", &input, "dynamodb:fulltablescan");
        assert_eq!(is_scan, (expected == "?").to_string());
    }
}

#[test]
fn a_query_has_the_keys_of_its_index() {
    let input = json!({
        "TableName": "a", "IndexName": "i",
        "KeyConditionExpression": "#o = :o AND begins_with(id, :i)",
        "ProjectionExpression": "address.city, #s[0]",
        "ExpressionAttributeNames": {"#o": "owner", "#s": "set"},
        "ExpressionAttributeValues": {":o": {"S": "alice"}, ":i": {"S": "b"}},
    });
    for (key, expected) in [
        ("dynamodb:leadingkeys", "alice"),
        ("dynamodb:attributes", "address id owner set"),
        ("dynamodb:select", "SPECIFIC_ATTRIBUTES"),
        ("dynamodb:enclosingoperation", ""),
    ] {
        assert_eq!(values("Query", &input, key), expected, "{key}");
    }
}

#[test]
fn all_members_name_the_same_stream_or_queue() {
    let arn = "arn:aws:kinesis:r:123456789012:stream/a";
    for (operation, input, expected) in [
        (
            "PutRecord",
            json!({"StreamARN": arn, "StreamName": "a"}),
            "PutRecord stream/a",
        ),
        (
            "PutRecord",
            json!({"StreamARN": arn, "StreamName": "b"}),
            "",
        ),
        ("PutRecord", json!({"StreamARN": format!("{arn}/x")}), ""),
        (
            "PutRecord",
            json!({"ConsumerARN": format!("{arn}/consumer/c:1")}),
            "",
        ),
        ("GetRecords", json!({"StreamARN": arn}), ""),
    ] {
        assert_eq!(
            summary(Service::Kinesis, operation, &input),
            expected,
            "{input}"
        );
    }
    for (url, expected) in [
        ("http://h/1/a", "SendMessage a"),
        ("http://h/1/a/", ""),
        ("http://h/1/a?/b", ""),
        ("http://h/1/a/b", ""),
    ] {
        let input = json!({"QueueUrl": url});
        assert_eq!(
            summary(Service::Sqs, "SendMessageBatch", &input),
            expected,
            "{url}"
        );
    }
}

#[test]
fn only_a_services_own_protocols_are_parsed() {
    let parse = |service, content_type: &str, target: &str, body: &[u8]| {
        let mut request = Request::post("/1/q").header(CONTENT_TYPE, content_type);
        if !target.is_empty() {
            request = request.header(TARGET, target);
        }
        JsonCall::parse(service, &request.body(()).unwrap().into_parts().0, body)
    };
    let (json, scan) = ("application/x-amz-json-1.0", "DynamoDB_20120810.Scan");
    let (binary, table) = (cbor::write(&json!({"a": 1}), ""), Service::DynamoDb);
    assert!(parse(table, json, scan, b"{}").is_ok());
    assert!(parse(table, cbor::CONTENT_TYPE, scan, b"{}").is_err());
    assert!(parse(table, json, "DynamoDB_20120810.Scan.ListTables", b"{}").is_err());
    assert!(parse(table, json, scan, br#"{"TableName":"a","tablename":"b"}"#).is_err());
    let list = "Kinesis_20131202.ListStreams";
    assert!(parse(Service::Kinesis, cbor::CONTENT_TYPE, list, &binary).is_ok());
    let form = parse(Service::Sqs, FORM, "", b"Action=PurgeQueue").unwrap();
    assert_eq!(form.input.text("QueueUrl"), Some("http://localhost/1/q"));
    assert!(
        parse(
            Service::Sqs,
            FORM,
            "",
            b"Action=ListQueues&Action=PurgeQueue"
        )
        .is_err()
    );
}
