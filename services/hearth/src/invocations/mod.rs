//! ListInvocations and GetInvocation. Stored records already have the shapes of the API, so the
//! responses contain them without conversion.

mod advice;
mod get;
mod list;
mod log;
mod waterfall;

use std::collections::HashMap;

pub(crate) use get::get;
use hearth_core::attached::LATEST;
use hearth_kit::{Context, Error};
use hearth_records::FunctionInfo;
use hearth_routing::{FunctionContext, FunctionKey};
pub(crate) use list::list;

use crate::access::{allows_function, check_function};

/// The decisions about one action on the functions of a response.
struct FunctionAccess<'a> {
    cx: &'a Context,
    action: &'static str,
    decisions: HashMap<(String, String), bool>,
}

impl<'a> FunctionAccess<'a> {
    fn new(cx: &'a Context, action: &'static str) -> Self {
        let decisions = HashMap::new();
        Self {
            cx,
            action,
            decisions,
        }
    }

    /// Whether the action is allowed on a record. If the function's tags have changed since, or it
    /// was deleted, they count as unknown. So a later function with the same name opens no record.
    async fn allows(&mut self, function: &FunctionInfo) -> Result<bool, Error> {
        let (cx, name) = (self.cx, &function.function_name);
        let key = (name.clone(), function.tags_digest.clone());
        if let Some(is_allowed) = self.decisions.get(&key) {
            return Ok(*is_allowed);
        }
        let catalog = &cx.part::<FunctionContext>().catalog;
        let present = name.parse().ok().and_then(|name| {
            catalog
                .find(&FunctionKey::new(cx.account(), &name))?
                .find(Some(&LATEST), 0)
        });
        let has_same_tags =
            present.is_some_and(|one| one.telemetry.tags_digest == function.tags_digest);
        let is_allowed = self.allows_with_any_tags(name)
            || (has_same_tags && allows_function(cx, self.action, name).await?);
        self.decisions.insert(key, is_allowed);
        Ok(is_allowed)
    }

    fn allows_with_any_tags(&self, name: &str) -> bool {
        let arn = self.cx.arn("lambda", &format!("function:{name}"));
        self.cx.permissions.check(self.action, &arn).is_ok()
    }

    /// Denies a caller that may see no function at all.
    async fn check_any(&self) -> Result<(), Error> {
        let Err(denial) = check_function(self.cx, self.action, "*").await else {
            return Ok(());
        };
        let catalog = &self.cx.part::<FunctionContext>().catalog;
        for name in catalog.function_names(self.cx.account()) {
            if allows_function(self.cx, self.action, name.as_str()).await? {
                return Ok(());
            }
        }
        Err(denial)
    }
}

/// Converts a time in a request to milliseconds.
fn milliseconds(time_us: i64) -> u64 {
    u64::try_from(time_us).unwrap_or(0) / 1_000
}

/// Whether a text is a whole request id or trace id, which a caller cannot guess.
fn is_id(text: &str) -> bool {
    matches!(text.len(), 35 | 36) && text.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit())
}
