//! ARNs of topics and subscriptions.

use hearth_core::Arn;
use hearth_core::ids::AccountId;
use hearth_kit::{Context, Error};

use crate::invalid;

/// The topic that a request names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicArn {
    /// The account that owns the topic.
    pub(crate) account: AccountId,
    pub(crate) name: String,
}

/// Parses an SNS ARN in a member of a request. Returns the owner and the resource.
fn read<'a>(cx: &Context, member: &str, arn: &'a str) -> Result<(AccountId, &'a str), Error> {
    let parts = Arn::parse(arn).ok_or_else(|| {
        let count = (arn.matches(':').count() + 1).min(6);
        let text = format!("{member} Reason: An ARN must have at least 6 elements, not {count}");
        invalid(text)
    })?;
    let account = parts.account.parse();
    match account {
        Ok(account) if parts.service == "sns" && parts.region == &*cx.region => {
            Ok((account, parts.resource))
        }
        _ => Err(invalid(member)),
    }
}

/// Returns the request member that names the topic, and the ARN in it. `Publish` accepts the topic
/// in either of two members.
///
/// # Errors
/// The request has both members, which could name different topics.
pub(crate) fn topic_member<'a>(
    topic: Option<&'a str>,
    target: Option<&'a str>,
) -> Result<Option<(&'static str, &'a str)>, Error> {
    match (topic, target) {
        (Some(_), Some(_)) => Err(invalid(
            "TopicArn or TargetArn Reason: only one of them may have a value",
        )),
        (Some(arn), None) => Ok(Some(("TopicArn", arn))),
        (None, Some(arn)) => Ok(Some(("TargetArn", arn))),
        (None, None) => Ok(None),
    }
}

/// Parses the ARN of a topic in a member of a request.
///
/// # Errors
/// The text is not the ARN of a topic in this region.
pub(crate) fn topic(cx: &Context, member: &str, arn: &str) -> Result<TopicArn, Error> {
    let (account, name) = read(cx, member, arn)?;
    Ok(TopicArn {
        account,
        name: name.to_owned(),
    })
}

/// Parses the ARN of a subscription. Returns the topic and the subscription's id.
///
/// # Errors
/// The text is not the ARN of a subscription in this region.
pub(crate) fn subscription(cx: &Context, arn: &str) -> Result<(TopicArn, String), Error> {
    let (account, resource) = read(cx, "SubscriptionArn", arn)?;
    let (name, id) = resource
        .split_once(':')
        .ok_or_else(|| invalid("SubscriptionId"))?;
    let name = name.to_owned();
    Ok((TopicArn { account, name }, id.to_owned()))
}

impl TopicArn {
    /// Returns the context for acting as the topic's owner. The caller's permission must already be
    /// checked.
    pub(crate) fn owner_context(&self, cx: &Context) -> Context {
        cx.in_account(&self.account)
    }
}
