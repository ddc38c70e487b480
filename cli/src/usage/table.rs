//! The bill as a table for people: grouped, sorted, and with the cost before the free tier.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use hearth_core::usage::decimal;

use super::{Bill, UsageRow, split_arn};

/// A column by which usage is summed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Dimension {
    Account,
    Service,
    Resource,
    UsageType,
}

impl Dimension {
    fn heading(self) -> &'static str {
        match self {
            Self::Account => "ACCOUNT",
            Self::Service => "SERVICE",
            Self::Resource => "RESOURCE",
            Self::UsageType => "USAGE TYPE",
        }
    }

    fn value(self, row: &UsageRow) -> String {
        match self {
            Self::Account => split_arn(&row.arn).0.to_owned(),
            Self::Service => row.service.clone(),
            Self::Resource => split_arn(&row.arn).1,
            Self::UsageType => row.usage_type.clone(),
        }
    }
}

/// The order of the lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum SortKey {
    /// The highest cost before the free tier first.
    ListCost,
    /// The highest billed cost first.
    Cost,
    /// Alphabetical.
    Name,
}

/// The sums of one line, with the decimals of [`UsageRow`].
#[derive(Clone, Debug, Default)]
struct Totals {
    quantity: u128,
    unit: String,
    list_cost: ListCost,
    cost: u128,
}

/// A sum of costs before the free tier. An unknown sum ranks highest, so that it hides no consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct ListCost {
    lacks_price: bool,
    known: u128,
}

impl ListCost {
    fn include(&mut self, cost: Option<u128>) {
        self.lacks_price |= cost.is_none();
        self.known += cost.unwrap_or(0);
    }

    fn text(self) -> String {
        if self.lacks_price {
            "unknown".to_owned()
        } else {
            money(self.known)
        }
    }
}

fn money(cost: u128) -> String {
    decimal::rounded(cost, decimal::SHOWN, 6)
}

/// Returns the table. It has quantities only if it is grouped by usage type, because units differ.
pub(super) fn render(bill: &Bill, dimensions: &[Dimension], sort: SortKey) -> String {
    let has_quantity = dimensions.contains(&Dimension::UsageType);
    let mut groups: BTreeMap<(Vec<String>, &str), Totals> = BTreeMap::new();
    let (mut list_cost, mut cost) = (ListCost::default(), 0);
    for row in &bill.rows {
        let names = dimensions.iter().map(|by| by.value(row)).collect();
        let unit = if has_quantity { row.unit.as_str() } else { "" };
        let totals = groups.entry((names, unit)).or_default();
        totals.quantity += row.quantity;
        unit.clone_into(&mut totals.unit);
        totals.list_cost.include(bill.list_cost(row));
        totals.cost += row.cost;
        list_cost.include(bill.list_cost(row));
        cost += row.cost;
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    match sort {
        SortKey::ListCost => groups.sort_by_key(|(_, totals)| Reverse(totals.list_cost)),
        SortKey::Cost => groups.sort_by_key(|(_, totals)| Reverse(totals.cost)),
        SortKey::Name => {}
    }
    let mut headings: Vec<&str> = dimensions.iter().map(|by| by.heading()).collect();
    if has_quantity {
        headings.extend(["QUANTITY", "UNIT"]);
    }
    headings.extend(["BEFORE FREE TIER", "COST"]);
    let mut lines: Vec<Vec<String>> = vec![headings.into_iter().map(str::to_owned).collect()];
    for ((mut cells, _), totals) in groups {
        if has_quantity {
            let quantity = decimal::rounded(totals.quantity, decimal::QUANTITY, 3);
            cells.extend([quantity, totals.unit]);
        }
        cells.extend([totals.list_cost.text(), money(totals.cost)]);
        lines.push(cells);
    }
    let currency = bill.rows.first().map_or("", |row| row.currency.as_str());
    let note = if bill.is_estimated {
        "The sum may still rise: the month is not over, or a worker does not respond.\n"
    } else {
        ""
    };
    format!(
        "{}total {} {currency} ({} before the free tier)\n{note}",
        align(&lines, dimensions.len()),
        money(cost),
        list_cost.text()
    )
}

/// Aligns the first `name_columns` columns to the left, and the others to the right.
fn align(lines: &[Vec<String>], name_columns: usize) -> String {
    let widths: Vec<usize> = (0..lines.first().map_or(0, Vec::len))
        .map(|at| lines.iter().map(|line| line[at].len()).max().unwrap_or(0))
        .collect();
    let mut text = String::new();
    for line in lines {
        let cells = line.iter().zip(widths.iter().copied()).enumerate();
        let cells = cells.map(|(at, (cell, width))| {
            if at < name_columns {
                format!("{cell:<width$}")
            } else {
                format!("{cell:>width$}")
            }
        });
        text.push_str(&cells.collect::<Vec<_>>().join("  "));
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_summed_and_sorted() {
        let mut bill = super::super::tests::bill();
        let mut free = bill.rows[0].clone();
        free.arn = free.arn.replace("123456789012", "999999999999");
        free.cost = 0;
        bill.rows.extend([free.clone(), free]);
        let lines = |sort| -> Vec<String> {
            let table = render(&bill, &[Dimension::Account], sort);
            let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
            table.lines().skip(1).take(3).map(words).collect()
        };
        let billed = "123456789012 0.300000 0.100000";
        let free = "999999999999 0.600000 0.000000";
        let total = "total 0.100000 USD (0.900000 before the free tier)";
        assert_eq!(lines(SortKey::ListCost), [free, billed, total]);
        assert_eq!(lines(SortKey::Cost), [billed, free, total]);
        assert_eq!(lines(SortKey::Name), [billed, free, total]);
    }

    #[test]
    fn the_default_table_has_quantities_and_a_missing_price_is_unknown() {
        #[derive(clap::Parser)]
        struct Command {
            #[command(flatten)]
            args: super::super::UsageArgs,
        }
        let args = <Command as clap::Parser>::parse_from(["usage"]).args;
        let mut bill = super::super::tests::bill();
        let mut unpriced = bill.rows[0].clone();
        unpriced.usage_type = "Unpriced".to_owned();
        bill.rows.push(unpriced);
        let table = render(&bill, &args.group_by, args.sort);
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(
            table.lines().take(4).map(words).collect::<Vec<_>>(),
            [
                "ACCOUNT RESOURCE USAGE TYPE QUANTITY UNIT BEFORE FREE TIER COST",
                "123456789012 lambda:function:f Unpriced 1500000.000 Requests unknown 0.100000",
                "123456789012 lambda:function:f Request 1500000.000 Requests 0.300000 0.100000",
                "total 0.200000 USD (unknown before the free tier)",
            ]
        );
    }
}
