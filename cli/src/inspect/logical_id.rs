//! Finds a function by its logical id in a CloudFormation stack.

use anyhow::bail;
use hearth_aws_protocol::xml;
use http::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::text::escape;
use crate::aws_client::AwsClient;

/// The pages of one list.
const PAGES_MAX: usize = 100;
/// The digits that CDK appends to the id of a construct.
const CDK_HASH_DIGITS: usize = 8;

/// A function of a stack.
#[derive(Debug)]
struct StackFunction {
    stack: String,
    logical_id: String,
    name: String,
}

/// The meaning of the value of `--function`.
#[derive(Debug)]
pub(super) enum FunctionLookup {
    /// It is a name. The function may not exist, because the records of a deleted one remain.
    Name,
    /// It is the logical id of the function with this name.
    LogicalId(String),
    /// It is a name, or a logical id in a stack that the caller may not read.
    Ambiguous,
}

/// Finds the function that has `text` as its name, or else as its logical id.
pub(super) async fn look_up(client: &AwsClient, text: &str) -> anyhow::Result<FunctionLookup> {
    if text.contains('/') && !text.starts_with("arn:") {
        bail!(
            "{text:?} is not the name or the logical id of a function. For a construct of CDK, join the parts of its path after the stack, as in ApiHandler for Shop/Api/Handler"
        );
    }
    if !text.chars().all(|c| c.is_ascii_alphanumeric()) {
        return Ok(FunctionLookup::Name);
    }
    let path = format!("/2015-03-31/functions/{text}/configuration");
    let response = client.lambda(Method::GET, &path, String::new()).await?;
    if response.status().is_success() {
        return Ok(FunctionLookup::Name);
    }
    let (mut found, is_complete) = stack_functions(client).await?;
    found.retain(|function| has_id(&function.logical_id, text));
    match found.as_slice() {
        [] if is_complete => Ok(FunctionLookup::Name),
        [] => Ok(FunctionLookup::Ambiguous),
        [function] => Ok(FunctionLookup::LogicalId(function.name.clone())),
        several => {
            let choices = several.iter().map(|StackFunction { stack, name, .. }| {
                let (stack, name) = (escape(stack), escape(name));
                format!("\n  hearth why --function {name}   # in the stack {stack}")
            });
            let choices: String = choices.collect();
            bail!("several functions have the logical id {text}. Choose one by its name:{choices}")
        }
    }
}

/// Whether a logical id is `id`, or the one that CDK derives from it.
fn has_id(logical_id: &str, id: &str) -> bool {
    let is_digit = |c| matches!(c, '0'..='9' | 'A'..='F');
    logical_id.strip_prefix(id).is_some_and(|hash| {
        hash.is_empty() || (hash.len() == CDK_HASH_DIGITS && hash.chars().all(is_digit))
    })
}

/// Returns the functions of all stacks that the caller may read, and whether it may read them all.
async fn stack_functions(client: &AwsClient) -> anyhow::Result<(Vec<StackFunction>, bool)> {
    let mut functions = Vec::new();
    let stacks = list(client, "Action=DescribeStacks").await?;
    let mut is_complete = stacks.is_some();
    for stack in stacks.into_iter().flatten() {
        let Some(stack) = stack.member("StackName")? else {
            continue;
        };
        let query = format!("Action=ListStackResources&StackName={stack}");
        let resources = list(client, &query).await?;
        is_complete &= resources.is_some();
        for resource in resources.into_iter().flatten() {
            if resource.member("ResourceType")? == Some("AWS::Lambda::Function")
                && let Some(logical_id) = resource.member("LogicalResourceId")?
                && let Some(name) = resource.member("PhysicalResourceId")?
            {
                functions.push(StackFunction {
                    stack: stack.to_owned(),
                    logical_id: logical_id.to_owned(),
                    name: name.to_owned(),
                });
            }
        }
    }
    Ok((functions, is_complete))
}

/// Returns the items of a list of CloudFormation, or `None` if access is denied. The list of a stack
/// that has just been deleted is empty.
async fn list(client: &AwsClient, query: &str) -> anyhow::Result<Option<Vec<xml::Element>>> {
    let headers = [("content-type", "application/x-www-form-urlencoded")];
    let (mut items, mut next) = (Vec::new(), String::new());
    for _ in 0..PAGES_MAX {
        let form = format!("{query}&Version=2010-05-15{next}");
        let (status, body) = client.post("cloudformation", &headers, form).await?;
        let code = xml::first_text(&body, "Code").unwrap_or_default();
        match status {
            StatusCode::OK => {}
            StatusCode::FORBIDDEN => return Ok(None),
            _ if code == "ValidationError" => return Ok(Some(Vec::new())),
            _ => bail!("CloudFormation responded with {status} {}", escape(&code)),
        }
        // The elements are the response, its result, the list and the items.
        let results = xml::Element::parse_up_to(body.as_bytes(), body.len())?.children;
        let lists = results.into_iter().flat_map(|result| result.children);
        items.extend(lists.flat_map(|list| list.children));
        let Some(token) = xml::first_text(&body, "NextToken") else {
            return Ok(Some(items));
        };
        let token = utf8_percent_encode(&token, NON_ALPHANUMERIC);
        next = format!("&NextToken={token}");
    }
    bail!(
        "there are too many stacks or resources to search for a logical id. Use the function's name"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_matches_itself_and_what_cdk_derives_from_it() {
        assert!(has_id("Handler", "Handler") && has_id("Handler886CB40B", "Handler"));
        assert!(!has_id("HandlerFunction", "Handler") && !has_id("Handler2", "Handler"));
    }
}
