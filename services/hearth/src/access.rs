//! Authorization. Most actions apply to a function, so a list has only the allowed functions.

use hearth_aws_protocol::model::Operation;
use hearth_core::policy::{KNOWN, RESOURCE_TAGS};
use hearth_kit::{AccessQuery, AuthorizeFuture, Context, Error, InputMembers};
use hearth_organizations::ManagementAccount;

use crate::codes;

/// The operations whose handlers authorize each function.
const PER_FUNCTION: [&str; 4] = [
    "GetInvocation",
    "ListInvocations",
    "ListSandboxes",
    "ListUnbackedReservations",
];

/// Authorizes all other operations, which are for the operator's account.
pub(crate) fn authorize<'a>(
    cx: &'a Context,
    operation: &'static Operation,
    _: &'a InputMembers,
) -> AuthorizeFuture<'a> {
    Box::pin(async move {
        if PER_FUNCTION.contains(&operation.name) {
            return Ok(());
        }
        if *cx.account() != cx.part::<ManagementAccount>().0 {
            let text = format!("Only the operator's account may call {}.", operation.name);
            return Err(Error::access_denied(text));
        }
        cx.check_operation("hearth", operation, &[])
    })
}

/// Checks an action on a function of the caller's account. Policies can test the function's tags.
/// The name `*` stands for a function without tags.
pub(crate) async fn check_function(cx: &Context, action: &str, name: &str) -> Result<(), Error> {
    let arn = cx.arn("lambda", &format!("function:{name}"));
    let mut query = AccessQuery::new(action, &arn);
    if name == "*" {
        query.context = &[(KNOWN, RESOURCE_TAGS)];
    }
    cx.authorize(&query).await
}

/// Whether [`check_function`] allows an action. A failure to evaluate the policies is an error.
pub(crate) async fn allows_function(cx: &Context, action: &str, name: &str) -> Result<bool, Error> {
    match check_function(cx, action, name).await {
        Ok(()) => Ok(true),
        Err(error) if error.code() == codes::ACCESS_DENIED => Ok(false),
        Err(error) => Err(error),
    }
}
