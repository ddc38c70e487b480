//! The ARNs that policies are evaluated for.

use hearth_kit::ArnScope;
use serde_json::{Map, Value};

use crate::names::ParameterRef;

/// Returns the ARNs of the parameters or of the path of a request. DescribeParameters applies to
/// all parameters, regardless of the members of the request.
pub(crate) fn resources(
    scope: ArnScope<'_>,
    operation: &str,
    members: &Map<String, Value>,
) -> Vec<String> {
    // A malformed name still gets an ARN here and is rejected later by the handler. So a caller
    // whose policy covers all parameters gets the validation error instead of an access denial.
    let as_sent = |text: &str| {
        let text = text.trim().trim_start_matches('/');
        scope.arn("ssm", &format!("parameter/{text}"))
    };
    if operation == "DescribeParameters" {
        return Vec::new();
    }
    if operation == "GetParametersByPath" {
        let path = members.get("Path").and_then(Value::as_str);
        // As on AWS, the ARN keeps a slash at the end, so that `parameter/app/*` allows `/app/`.
        return path.map(as_sent).into_iter().collect();
    }
    let arn = |text| {
        let reference = ParameterRef::new(scope, text);
        reference.map_or_else(|_| as_sent(text), |reference| reference.name.arn(scope))
    };
    let one = ["Name", "ResourceId"]
        .into_iter()
        .filter_map(|member| members.get(member));
    let many = members.get("Names").and_then(Value::as_array);
    let names = one.chain(many.into_iter().flatten());
    names.filter_map(Value::as_str).map(arn).collect()
}

#[cfg(test)]
mod tests {
    use hearth_core::ids::AccountId;
    use serde_json::json;

    use super::*;

    #[test]
    fn requests_are_about_parameters_paths_or_everything() {
        let account: AccountId = "123456789012".parse().unwrap();
        let scope = ArnScope {
            region: "us-east-1",
            account: &account,
        };
        let prefix = "arn:aws:ssm:us-east-1:123456789012:parameter";
        for (operation, members, expected) in [
            ("PutParameter", json!({"Name": "a"}), vec!["/a"]),
            ("GetParameter", json!({"Name": "/a/b:3"}), vec!["/a/b"]),
            (
                "GetParameter",
                json!({"Name": format!("{prefix}/a")}),
                vec!["/a"],
            ),
            (
                "GetParameters",
                json!({"Names": ["/b", "a b"]}),
                vec!["/b", "/a b"],
            ),
            ("GetParametersByPath", json!({"Path": "/"}), vec!["/"]),
            (
                "GetParametersByPath",
                json!({"Path": "/a/b/"}),
                vec!["/a/b/"],
            ),
            ("GetParametersByPath", json!({"Path": "a"}), vec!["/a"]),
            (
                "ListTagsForResource",
                json!({"ResourceType": "Parameter", "ResourceId": "/a"}),
                vec!["/a"],
            ),
            ("DescribeParameters", json!({"Name": "/a"}), vec![]),
        ] {
            let expected: Vec<_> = expected
                .iter()
                .map(|name| format!("{prefix}{name}"))
                .collect();
            let arns = resources(scope, operation, members.as_object().unwrap());
            assert_eq!(arns, expected, "{operation}");
        }
    }
}
