//! Billing tests on an in-memory platform, with a fake service that returns the tags of one
//! function.

use hearth_core::ids::AccountId;
use hearth_core::usage::items::{DURATION, QUEUE_MESSAGES, REQUESTS};
use hearth_kit::testing::{call, fake_service, merged};
use hearth_kit::{Context, InMemoryPlatform, Service};
use serde_json::{Value, json};

/// 2023-11-14T22:13:20Z
const NOW_MS: u64 = 1_700_000_000_000;

/// Creates a fake Lambda with the operation that reads tags.
fn lambda() -> Service {
    fake_service("lambda", "ListTags", &["Resource"], |input| {
        let arn = input["Resource"].as_str().unwrap_or_default();
        let tags = if arn.ends_with(":function:f") {
            json!({"team": "blue"})
        } else {
            json!({})
        };
        Ok(json!({"Tags": tags}))
    })
}

/// Returns a context in which 2 million requests and 3 messages were counted.
fn context_with_usage() -> Context {
    let services = vec![crate::service(), lambda()];
    let memory = InMemoryPlatform::with_services(NOW_MS, services);
    let account: AccountId = "123456789012".parse().unwrap();
    let cx = memory.context(&account);
    cx.record_usage(&account, REQUESTS[0], "lambda:function:f", 1_500_000);
    cx.record_usage(&account, REQUESTS[0], "lambda:function:g", 500_000);
    cx.record_usage(&account, DURATION[0], "lambda:function:f", 2_048_000);
    cx.record_usage(&account, QUEUE_MESSAGES, "sqs:q", 3);
    let other: AccountId = "000000000000".parse().unwrap();
    cx.record_usage(&other, QUEUE_MESSAGES, "sqs:q", 5);
    cx
}

fn query(cx: &Context, operation: &str, more: Value) -> Result<Value, String> {
    let input = json!({"TimePeriod": {"Start": "2023-11-01", "End": "2023-12-01"}});
    let response = call(&crate::service(), cx, operation, merged(&input, more));
    response.map_err(|(_, message)| message)
}

fn costs(cx: &Context, more: Value) -> Result<Value, String> {
    let input = json!({"Granularity": "MONTHLY", "Metrics": ["UnblendedCost", "UsageQuantity"]});
    query(cx, "GetCostAndUsage", merged(&input, more))
}

#[test]
fn costs_are_those_of_the_callers_account_without_the_free_usage() {
    let cx = context_with_usage();
    let response = costs(&cx, json!({})).unwrap();
    let result = &response["ResultsByTime"][0];
    let period = json!({"Start": "2023-11-01", "End": "2023-12-01"});
    assert_eq!(result["TimePeriod"], period);
    assert_eq!(result["Estimated"], true);
    // The free tier covers one million of the two million requests.
    let cost = json!({"Amount": "0.2", "Unit": "USD"});
    assert_eq!(result["Total"]["UnblendedCost"], cost);
    assert_eq!(result["Total"]["UsageQuantity"]["Unit"], "N/A");
}

#[test]
fn costs_are_grouped_by_dimensions_and_tags() {
    let cx = context_with_usage();
    let lambda = json!({"Dimensions": {"Key": "SERVICE", "Values": ["AWS Lambda"]}});
    let requests = json!({"Dimensions": {"Key": "USAGE_TYPE", "Values": ["Request"]}});
    let groups = |kind: &str, key: &str| {
        let input = json!({
            "GroupBy": [{"Type": kind, "Key": key}], "Filter": {"And": [lambda, requests]},
        });
        let response = costs(&cx, input).unwrap();
        let groups = response["ResultsByTime"][0]["Groups"]
            .as_array()
            .unwrap()
            .clone();
        let shown = groups.iter().map(|group| {
            let metrics = &group["Metrics"];
            let [cost, quantity] =
                ["UnblendedCost", "UsageQuantity"].map(|metric| &metrics[metric]["Amount"]);
            json!([group["Keys"][0], cost, quantity])
        });
        Value::Array(shown.collect())
    };
    let arn = |name: &str| format!("arn:aws:lambda:us-east-1:123456789012:function:{name}");
    let expected = json!([[arn("f"), "0.15", "1500000"], [arn("g"), "0.05", "500000"]]);
    assert_eq!(groups("DIMENSION", "RESOURCE_ID"), expected);
    let expected = json!([
        ["team$", "0.05", "500000"],
        ["team$blue", "0.15", "1500000"]
    ]);
    assert_eq!(groups("TAG", "team"), expected);
}

#[test]
fn filters_contain_filters() {
    let cx = context_with_usage();
    let mut filter = json!({"Dimensions": {"Key": "SERVICE", "Values": ["AWS Lambda"]}});
    for _ in 0..6 {
        filter = json!({"Not": {"Or": [filter]}});
    }
    let response = costs(&cx, json!({"Filter": filter})).unwrap();
    let total = &response["ResultsByTime"][0]["Total"];
    assert_eq!(total["UnblendedCost"]["Amount"], "0.2");
    let rejected = costs(&cx, json!({"Filter": {"Not": {}}})).unwrap_err();
    assert!(
        rejected.starts_with("An expression must have exactly one of"),
        "{rejected}"
    );
}

#[test]
fn dimensions_and_tags_have_values() {
    let cx = context_with_usage();
    let services = query(&cx, "GetDimensionValues", json!({"Dimension": "SERVICE"})).unwrap();
    let values = services["DimensionValues"].as_array().unwrap().iter();
    let values: Vec<&Value> = values.map(|one| &one["Value"]).collect();
    assert_eq!(values, ["AWS Lambda", "Amazon Simple Queue Service"]);
    let tags = |more| query(&cx, "GetTags", more).unwrap()["Tags"].clone();
    assert_eq!(tags(json!({})), json!(["team"]));
    assert_eq!(tags(json!({"TagKey": "team"})), json!(["blue"]));
}

#[test]
fn price_tables_are_checked() {
    let account: AccountId = "123456789012".parse().unwrap();
    let read = |text| crate::Billing::new(text, account.clone()).map(drop);
    assert_eq!(read(None), Ok(()));
    assert_eq!(read(Some("currency = \"EUR\"\n[prices]\n")), Ok(()));
    assert!(read(Some("currency = 5")).is_err());
    assert!(
        read(Some(
            "currency = \"EUR\"\n[prices.AWSLambda]\nX = { price = 1 }\n"
        ))
        .is_err()
    );
}
