//! AWS Cost Explorer: the usage of all accounts, and what it costs.
//!
//! - `store` accesses the usage, which is stored on the workers.
//! - `period` parses the time intervals of a request, and `lines` builds the bill with filters and
//!   groups.
//! - `costs` returns totals, and `values` returns the values of dimensions and tags.

mod bill;
mod costs;
mod lines;
pub mod model;
mod period;
mod store;
#[cfg(test)]
mod tests;
mod values;

use std::sync::LazyLock;

use hearth_aws_protocol::model::Model;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error, Service, UsageBuffer};
pub use store::write;

use crate::bill::{AWS_PRICES, Prices};
use crate::model::codes;

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// The node component that holds the operator's billing settings.
#[derive(Clone, Debug)]
pub struct Billing {
    prices: Prices,
    /// The payer account, which sees the usage of all other accounts.
    payer: Option<AccountId>,
}

impl Default for Billing {
    /// Returns the prices of AWS. Each account sees its own usage.
    fn default() -> Self {
        let prices = toml::from_str(AWS_PRICES);
        Self {
            prices: prices.expect("a test reads the table"),
            payer: None,
        }
    }
}

impl Billing {
    /// Creates the operator's billing settings. `prices` is the text of a TOML file. Without it,
    /// AWS's prices are used.
    ///
    /// # Errors
    /// The text is invalid; the error describes why.
    pub fn new(prices: Option<&str>, payer: AccountId) -> Result<Self, String> {
        let mut billing = Self::default();
        if let Some(text) = prices {
            billing.prices = toml::from_str(text).map_err(|error| error.to_string())?;
        }
        billing.payer = Some(payer);
        match billing.prices.first_error() {
            Some(mistake) => Err(mistake),
            None => Ok(billing),
        }
    }

    /// Returns the account that a caller may query. `None`: all accounts.
    fn account(&self, cx: &Context) -> Option<AccountId> {
        let is_payer = self.payer.as_ref() == Some(cx.account());
        (!is_payer).then(|| cx.account().clone())
    }
}

/// Returns the service with its operations and their handlers. A node may have its own [`Billing`],
/// and it must have the component `LogReaders` if it has workers.
pub fn service() -> Service {
    Service::new(&MODEL, |_, _, _| Vec::new())
        .with_component::<Billing>()
        .with_component::<UsageBuffer>()
        .on(costs::get_cost_and_usage)
        .on(values::get_dimension_values)
        .on(values::get_tags)
        .with_background_task(store::write_periodically)
}

/// Returns the error for invalid input.
fn invalid(text: impl Into<String>) -> Error {
    Error::new(codes::VALIDATION, text)
}
