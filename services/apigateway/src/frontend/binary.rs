//! Binary media types.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-payload-encodings.html>

use serde_json::Value;

/// The binary media types of an API.
#[derive(Clone, Debug, Default)]
pub(super) struct BinaryMediaTypes(Vec<String>);

impl BinaryMediaTypes {
    /// Parses the types from AWS's response format.
    pub(super) fn new(shown: Option<&Value>) -> Self {
        let types = shown.and_then(Value::as_array).into_iter().flatten();
        Self(
            types
                .filter_map(Value::as_str)
                .map(str::to_ascii_lowercase)
                .collect(),
        )
    }

    /// Whether a header names a binary type. Only its first type counts. `image/*` stands for all
    /// images, and `*/*` for everything.
    pub(super) fn is_binary_type(&self, header: Option<&str>) -> bool {
        if self.0.iter().any(|one| one == "*/*") {
            return true;
        }
        let first = header.and_then(|header| header.split([',', ';']).next());
        let request = first.map(|first| first.trim().to_ascii_lowercase());
        let Some((kind, rest)) = request
            .as_deref()
            .and_then(|request| request.split_once('/'))
        else {
            return false;
        };
        self.0.iter().filter_map(|one| one.split_once('/')).any(
            |(configured_type, configured_subtype)| {
                configured_type != "*"
                    && configured_type == kind
                    && (configured_subtype == "*" || configured_subtype == rest)
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The expected results were recorded on AWS by LocalStack's tests.
    #[test]
    fn only_the_first_accepted_type_counts() {
        let types = BinaryMediaTypes::new(Some(&json!(["image/png", "*/test", "application/*"])));
        for (accept, is_binary) in [
            (Some("image/png"), true),
            (Some("image/png,image/*,*/*;q=0.8"), true),
            (Some("image/webp,image/png,*/*;q=0.8"), false),
            (Some("image/*"), false),
            (Some("*/test"), false),
            (Some("random/test"), false),
            (Some("*/*"), false),
            (Some("application/whatever"), true),
            (Some("application/*"), true),
            (Some("application"), false),
            (None, false),
        ] {
            assert_eq!(types.is_binary_type(accept), is_binary, "{accept:?}");
        }
        assert!(BinaryMediaTypes::new(Some(&json!(["*/*"]))).is_binary_type(None));
    }
}
