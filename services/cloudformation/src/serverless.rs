//! The transform of SAM. AWS's own translator does the work, as a function of the account: the Python
//! runtime of Hearth has the translator in a directory that no other function sees.

use std::time::Duration;

use hearth_core::iam::aws_policies;
use hearth_kit::{Context, Error, Failure};
use serde_json::{Map, Value, json};

use crate::functions::text;
use crate::{invalid, macros};

/// The name of the function and of its role.
const NAME: &str = "hearth-serverless-transform";
const RUNTIME: &str = "python3.11";
/// The looks at the new function until it is ready, and the pause between them: 20 seconds.
const LOOKS_MAX: u32 = 400;
const LOOK_EVERY: Duration = Duration::from_millis(50);
const CODE: &str = include_str!("serverless.py");

/// Translates a template of SAM.
///
/// # Errors
/// The translator finds mistakes, or it cannot run.
pub(crate) async fn translate(
    cx: &Context,
    fragment: Value,
    parameters: &Map<String, Value>,
) -> Result<Value, Error> {
    // The function belongs to the platform, so that callers need no permission for it.
    let cx = &cx.resume_as(None);
    let policies: Map<String, Value> = aws_policies()
        .map(|(arn, policy)| (policy.name, arn.into()))
        .collect();
    let event = json!({ "fragment": fragment, "parameters": parameters, "policies": policies });
    let answer = match macros::invoke(cx, NAME, &event).await {
        Err(failure) if failure.is_missing() => {
            install(cx).await.map_err(unavailable)?;
            macros::invoke(cx, NAME, &event).await
        }
        answer => answer,
    };
    let answer = answer.map_err(unavailable)?;
    match answer.get("error").map(text) {
        Some(error) => {
            let text = format!("Transform {} failed with: {error}", macros::SERVERLESS);
            Err(invalid(text))
        }
        None => Ok(answer.get("fragment").cloned().unwrap_or_default()),
    }
}

fn unavailable(failure: Failure) -> Error {
    let text = format!(
        "Transform {} cannot run: {failure}. The transform is the function {NAME}, which needs the runtime {RUNTIME}.",
        macros::SERVERLESS
    );
    invalid(text)
}

/// Makes the function in the account.
async fn install(cx: &Context) -> Result<(), Failure> {
    let trust = json!({ "Version": "2012-10-17", "Statement": [{ "Effect": "Allow", "Principal": { "Service": "lambda.amazonaws.com" }, "Action": "sts:AssumeRole" }] });
    let role = json!({ "RoleName": NAME, "AssumeRolePolicyDocument": trust.to_string() });
    match cx.call("iam", "CreateRole", role).await {
        Err(failure) if failure.is_taken() => {}
        made => drop(made?),
    }
    let archive = crate::types::inline_archive(CODE)?;
    let function = json!({
        "FunctionName": NAME,
        "Description": "Translates templates of the Serverless Application Model for CloudFormation",
        "Runtime": RUNTIME,
        "Handler": "index.handler",
        "Role": format!("arn:aws:iam::{}:role/{NAME}", cx.account()),
        "MemorySize": 512,
        "Timeout": 60,
        "Code": { "ZipFile": archive },
    });
    match cx.call("lambda", "CreateFunction", function).await {
        Err(failure) if failure.is_taken() => {}
        made => drop(made?),
    }
    for _ in 0..LOOKS_MAX {
        let found = json!({ "FunctionName": NAME });
        let found = cx.call("lambda", "GetFunctionConfiguration", found).await?;
        if found.get("State").map(text).as_deref() != Some("Pending") {
            break;
        }
        cx.platform.wait(LOOK_EVERY).await;
    }
    Ok(())
}
