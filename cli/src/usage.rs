//! `hearth usage`: shows the usage of a month and what it costs, as a table or as CSV.
//!
//! The command queries a gateway through the Cost Explorer API, so it shows what other clients see.

mod focus;
mod table;

use std::collections::BTreeMap;

use anyhow::{Context as _, bail};
use hearth_core::Arn;
use hearth_core::usage::{DAY_S, decimal, month_of};
use serde_json::{Value, json};
use time::macros::format_description;
use time::{Date, OffsetDateTime};

use self::table::{Dimension, SortKey};
use crate::aws_client::{AwsClient, json_body};
use crate::connection::Trust;
use crate::show;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UsageArgs {
    /// Month to show. [default: the current one]
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<String>,
    /// Show this function only.
    #[arg(long)]
    function: Option<String>,
    /// Show only the account with this id.
    #[arg(long)]
    account: Option<hearth_core::ids::AccountId>,
    /// Sum the usage by these columns, such as `account` or `account,resource`.
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["account", "resource", "usage-type"], conflicts_with = "csv")]
    group_by: Vec<Dimension>,
    /// The order of the lines.
    #[arg(long, value_enum, default_value = "list-cost", conflicts_with = "csv")]
    sort: SortKey,
    /// Print CSV with the columns of FOCUS 1.2, and a line for each day.
    #[arg(long)]
    csv: bool,
    /// Address of a gateway or a load balancer. [default: AWS_ENDPOINT_URL, then the cluster of
    /// `hearth context show`, then 127.0.0.1:9100]
    #[arg(long, value_name = "HOST:PORT")]
    gateway: Option<String>,
}

/// A calendar month as two dates such as `2026-12-01`: its first day, and the first day of the next
/// month.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Month {
    start: String,
    end: String,
}

impl Month {
    /// Returns the month that contains a time, given in seconds since 1970.
    fn containing(at_s: u64) -> anyhow::Result<Self> {
        let start_s = month_of(at_s);
        // The 32nd day after the first is always in the next month.
        let end_s = month_of(start_s + 32 * DAY_S);
        let date = |at_s: u64| -> anyhow::Result<String> {
            let time = OffsetDateTime::from_unix_timestamp(i64::try_from(at_s)?)?;
            Ok(time.date().to_string())
        };
        Ok(Self {
            start: date(start_s)?,
            end: date(end_s)?,
        })
    }

    fn read(text: &str) -> anyhow::Result<Self> {
        let day = format!("{text}-01");
        let date = Date::parse(&day, format_description!("[year]-[month]-[day]"));
        let date = date
            .ok()
            .with_context(|| format!("{text} is not a month; write for example 2026-12"))?;
        Self::containing(u64::try_from(
            date.midnight().assume_utc().unix_timestamp(),
        )?)
    }
}

/// The usage of a resource in a span of time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct UsageRow {
    start: String,
    end: String,
    service: String,
    arn: String,
    usage_type: String,
    /// The quantity, with [`decimal::QUANTITY`] decimals.
    quantity: u128,
    unit: String,
    /// The costs, with [`decimal::SHOWN`] decimals.
    cost: u128,
    currency: String,
}

/// The usage and cost data from a gateway's responses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Bill {
    rows: Vec<UsageRow>,
    /// The tags of resources by ARN, and the details of usage types by service and name.
    attributes: BTreeMap<String, BTreeMap<String, String>>,
    is_estimated: bool,
}

/// A Cost Explorer client.
struct CostExplorerClient(AwsClient);

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn number(value: &Value, decimals: u32) -> anyhow::Result<u128> {
    let number = value
        .as_str()
        .and_then(|text| decimal::read(text, decimals));
    number.with_context(|| format!("the gateway returned an invalid amount: {value}"))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the key of a usage type in `Bill::attributes`. The key includes the service, because two
/// services may have usage types of the same name.
fn type_key(service: &str, usage_type: &str) -> String {
    format!("{service}/{usage_type}")
}

impl Bill {
    /// Adds the rows of a Cost Explorer response to the bill. The response has one service's usage,
    /// grouped by resource and usage type.
    fn add(&mut self, service: &str, response: &Value) -> anyhow::Result<()> {
        for result in list(&response["ResultsByTime"]) {
            self.is_estimated |= result["Estimated"] == true;
            let period = &result["TimePeriod"];
            for group in list(&result["Groups"]) {
                let (keys, metrics) = (&group["Keys"], &group["Metrics"]);
                let (quantity, cost) = (&metrics["UsageQuantity"], &metrics["UnblendedCost"]);
                self.rows.push(UsageRow {
                    start: text(&period["Start"]),
                    end: text(&period["End"]),
                    service: service.to_owned(),
                    arn: text(&keys[0]),
                    usage_type: text(&keys[1]),
                    quantity: number(&quantity["Amount"], decimal::QUANTITY)?,
                    unit: text(&quantity["Unit"]),
                    cost: number(&cost["Amount"], decimal::SHOWN)?,
                    currency: text(&cost["Unit"]),
                });
            }
        }
        for value in list(&response["DimensionValueAttributes"]) {
            let name = text(&value["Value"]);
            let key = if name.starts_with("arn:") {
                name
            } else {
                type_key(service, &name)
            };
            let attributes: Option<_> = serde_json::from_value(value["Attributes"].clone())?;
            self.attributes.insert(key, attributes.unwrap_or_default());
        }
        Ok(())
    }

    /// Returns the price of one unit of a row's usage, as a decimal number.
    fn price(&self, row: &UsageRow) -> Option<&String> {
        let key = type_key(&row.service, &row.usage_type);
        self.attributes.get(&key)?.get("price")
    }

    /// Returns the cost of a row before the free tier, with [`decimal::SHOWN`] decimals, or `None`
    /// if the gateway gave no price.
    fn list_cost(&self, row: &UsageRow) -> Option<u128> {
        let price = self.price(row);
        let price = price.and_then(|price| decimal::read(price, decimal::PRICE));
        price.map(|price| {
            let unit = 10_u128.pow(decimal::COST - decimal::SHOWN);
            price.saturating_mul(row.quantity).saturating_add(unit / 2) / unit
        })
    }
}

/// Splits an ARN into its account and a short resource name that starts with the service, such as
/// `lambda:function:f`.
fn split_arn(arn: &str) -> (&str, String) {
    match Arn::parse(arn) {
        Some(arn) => (arn.account, format!("{}:{}", arn.service, arn.resource)),
        None => ("", arn.to_owned()),
    }
}

impl CostExplorerClient {
    async fn new(gateway: Option<String>) -> anyhow::Result<Self> {
        let trust = Trust::configured()?;
        AwsClient::as_root(gateway, &trust).await.map(Self)
    }

    async fn call(&self, operation: &str, input: &Value) -> anyhow::Result<Value> {
        let target = format!("AWSInsightsIndexService.{operation}");
        let headers = [
            ("content-type", "application/x-amz-json-1.1"),
            ("x-amz-target", &target),
        ];
        let (status, body) = self.0.post("ce", &headers, input.to_string()).await?;
        let response = json_body(status, &body)?;
        if !status.is_success() {
            let message = [&response["message"], &response["Message"]]
                .map(text)
                .concat();
            bail!("the gateway responded with {status}: {message}");
        }
        Ok(response)
    }

    /// Returns the bill of a month. It covers only usage that matches all of the Cost Explorer
    /// expressions in `filters`.
    async fn bill(&self, month: &Month, by_day: bool, filters: &[Value]) -> anyhow::Result<Bill> {
        let period = json!({"Start": month.start, "End": month.end});
        let equals = |service: &str| json!({"Dimensions": {"Key": "SERVICE", "Values": [service]}});
        let mut input = json!({"TimePeriod": period, "Dimension": "SERVICE"});
        if !filters.is_empty() {
            input["Filter"] = json!({"And": filters});
        }
        let services = self.call("GetDimensionValues", &input).await?;
        let mut bill = Bill::default();
        for service in list(&services["DimensionValues"]) {
            let service = text(&service["Value"]);
            let mut all = filters.to_vec();
            all.push(equals(&service));
            let mut input = json!({
                "TimePeriod": period, "Granularity": if by_day { "DAILY" } else { "MONTHLY" },
                "Metrics": ["UnblendedCost", "UsageQuantity"], "Filter": {"And": all},
                "GroupBy": [{"Type": "DIMENSION", "Key": "RESOURCE_ID"}, {"Type": "DIMENSION", "Key": "USAGE_TYPE"}],
            });
            loop {
                let response = self.call("GetCostAndUsage", &input).await?;
                bill.add(&service, &response)?;
                match &response["NextPageToken"] {
                    Value::String(token) => input["NextPageToken"] = json!(token),
                    _ => break,
                }
            }
        }
        Ok(bill)
    }
}

pub(crate) async fn run(args: UsageArgs) -> anyhow::Result<()> {
    let client = CostExplorerClient::new(args.gateway).await?;
    let month = match &args.month {
        Some(month) => Month::read(month)?,
        None => Month::containing(client.0.node_env.clock.unix_ms() / 1_000)?,
    };
    let mut filters = Vec::new();
    if let Some(function) = &args.function {
        let end = format!(":function:{function}");
        filters.push(json!({
            "Dimensions": {"Key": "RESOURCE_ID", "Values": [end], "MatchOptions": ["ENDS_WITH"]},
        }));
    }
    if let Some(account) = &args.account {
        filters.push(json!({"Dimensions": {"Key": "LINKED_ACCOUNT", "Values": [account]}}));
    }
    let bill = client.bill(&month, args.csv, &filters).await?;
    let text = if args.csv {
        focus::csv(&bill, &month)
    } else {
        table::render(&bill, &args.group_by, args.sort)
    };
    Ok(show(std::io::stdout(), &text)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_amount_is_not_shown_as_zero() {
        assert_eq!(number(&json!("1.5"), 2).unwrap(), 150);
        for amount in [json!("1,5"), json!("-1"), Value::Null] {
            number(&amount, 2).unwrap_err();
        }
    }

    /// Returns a sample bill, built from a Cost Explorer response with the usage of one function.
    pub(super) fn bill() -> Bill {
        let arn = "arn:aws:lambda:eu-west-1:123456789012:function:f";
        let response = json!({
            "ResultsByTime": [{
                "TimePeriod": {"Start": "2026-12-01", "End": "2026-12-02"}, "Estimated": true,
                "Groups": [{"Keys": [arn, "Request"], "Metrics": {
                    "UsageQuantity": {"Amount": "1500000", "Unit": "Requests"},
                    "UnblendedCost": {"Amount": "0.1", "Unit": "USD"},
                }}],
            }],
            "DimensionValueAttributes": [
                {"Value": "Request", "Attributes": {"price": "0.0000002"}},
                {"Value": arn, "Attributes": {"team": "a \"b\""}},
            ],
        });
        let mut bill = Bill::default();
        bill.add("AWS Lambda", &response).unwrap();
        bill
    }

    #[test]
    fn months_have_their_first_and_last_day() {
        let month = Month::read("2024-02").unwrap();
        assert_eq!(
            (month.start.as_str(), month.end.as_str()),
            ("2024-02-01", "2024-03-01")
        );
        assert_eq!(Month::containing(1_709_251_199).unwrap(), month);
        assert!(Month::read("2024-13").is_err());
    }
}
