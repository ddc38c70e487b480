//! The bill as CSV in the format of the FinOps Foundation, which cost management tools read.
//! Source: <https://focus.finops.org/focus-specification/v1-2/>

use hearth_core::Arn;
use hearth_core::usage::decimal;

use super::{Bill, Month, UsageRow, split_arn, type_key};

/// The name of the provider, the publisher and the issuer of the bill.
const PROVIDER: &str = "Hearth";

/// Returns the service's category in FOCUS.
fn category(service: &str) -> &'static str {
    match service {
        "AWS Lambda" => "Compute",
        _ => "Integration",
    }
}

/// Returns a field of CSV. Texts with special characters are quoted.
fn quoted(text: &str) -> String {
    if text.contains([',', '"', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text.to_owned()
    }
}

/// Returns the columns of a row, by name. Columns that FOCUS allows to be null are empty.
fn columns(bill: &Bill, row: &UsageRow, month: &Month) -> Vec<(&'static str, String)> {
    let (account, resource) = split_arn(&row.arn);
    let region = Arn::parts(&row.arn).region;
    let parts: Vec<&str> = resource.split([':', '/']).collect();
    let (kind, name) = match parts.as_slice() {
        [_, kind, name, ..] => (*kind, *name),
        // Some ARNs, such as those of queues, have no resource type. The service name is used as
        // the type then.
        [service, name] => (*service, *name),
        _ => ("", resource.as_str()),
    };
    let sku = type_key(&row.service, &row.usage_type);
    let price = bill.price(row).cloned().unwrap_or_default();
    let cost = decimal::text(row.cost, decimal::SHOWN, decimal::SHOWN);
    let list_cost = bill.list_cost(row).map_or_else(String::new, |cost| {
        decimal::text(cost, decimal::SHOWN, decimal::SHOWN)
    });
    let tags = bill.attributes.get(&row.arn).cloned().unwrap_or_default();
    let tags = serde_json::json!(tags).to_string();
    let time = |date: &str| format!("{date}T00:00:00Z");
    let quantity = decimal::text(row.quantity, decimal::QUANTITY, decimal::QUANTITY);
    vec![
        ("BilledCost", cost.clone()),
        ("BillingAccountId", account.to_owned()),
        ("BillingAccountName", String::new()),
        ("BillingCurrency", row.currency.clone()),
        ("BillingPeriodEnd", time(&month.end)),
        ("BillingPeriodStart", time(&month.start)),
        ("ChargeCategory", "Usage".to_owned()),
        ("ChargeClass", String::new()),
        (
            "ChargeDescription",
            format!("{} of {resource}", row.usage_type),
        ),
        ("ChargeFrequency", "Usage-Based".to_owned()),
        ("ChargePeriodEnd", time(&row.end)),
        ("ChargePeriodStart", time(&row.start)),
        ("ConsumedQuantity", quantity.clone()),
        ("ConsumedUnit", row.unit.clone()),
        ("ContractedCost", list_cost.clone()),
        ("ContractedUnitPrice", price.clone()),
        ("EffectiveCost", cost),
        ("InvoiceIssuerName", PROVIDER.to_owned()),
        ("ListCost", list_cost),
        ("ListUnitPrice", price),
        ("PricingCategory", "Standard".to_owned()),
        ("PricingQuantity", quantity),
        ("PricingUnit", row.unit.clone()),
        ("ProviderName", PROVIDER.to_owned()),
        ("PublisherName", PROVIDER.to_owned()),
        ("RegionId", region.to_owned()),
        ("RegionName", region.to_owned()),
        ("ResourceId", row.arn.clone()),
        ("ResourceName", name.to_owned()),
        ("ResourceType", kind.to_owned()),
        ("ServiceCategory", category(&row.service).to_owned()),
        ("ServiceName", row.service.clone()),
        ("SkuId", sku.clone()),
        ("SkuPriceId", sku),
        ("SubAccountId", account.to_owned()),
        ("SubAccountName", String::new()),
        ("Tags", tags),
    ]
}

/// Returns the bill of a month as CSV, with the names of the columns first.
pub(super) fn csv(bill: &Bill, month: &Month) -> String {
    let names = columns(bill, &UsageRow::default(), month).into_iter();
    let names: Vec<&str> = names.map(|(name, _)| name).collect();
    let mut text = names.join(",") + "\n";
    for row in &bill.rows {
        let columns = columns(bill, row, month).into_iter();
        let values: Vec<String> = columns.map(|(_, value)| quoted(&value)).collect();
        text += &(values.join(",") + "\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::tests::bill;
    use super::*;

    #[test]
    fn a_line_has_the_list_price_and_what_is_paid() {
        let (bill, month) = (bill(), Month::read("2026-12").unwrap());
        let columns = columns(&bill, &bill.rows[0], &month);
        let value = |name: &str| {
            let found = columns.iter().find(|(column, _)| *column == name);
            found.unwrap().1.as_str()
        };
        assert_eq!((value("BilledCost"), value("ListCost")), ("0.1", "0.3"));
        assert_eq!(value("BillingPeriodEnd"), "2027-01-01T00:00:00Z");
        assert_eq!(
            (value("ResourceType"), value("ResourceName")),
            ("function", "f")
        );
        assert!(columns.is_sorted_by_key(|(name, _)| *name));
        let text = csv(&bill, &month);
        assert!(text.starts_with("BilledCost,BillingAccountId,"));
        assert!(
            text.ends_with(",\"{\"\"team\"\":\"\"a \\\"\"b\\\"\"\"\"}\"\n"),
            "{text}"
        );
    }

    #[test]
    fn a_line_without_a_price_has_no_list_cost() {
        let (mut bill, month) = (bill(), Month::read("2026-12").unwrap());
        bill.attributes.clear();
        let columns = columns(&bill, &bill.rows[0], &month);
        assert!(columns.contains(&("ListCost", String::new())));
        assert!(columns.contains(&("BilledCost", "0.1".to_owned())));
    }
}
