//! Intrinsic functions, such as `Ref` and `Fn::Sub`. The code is pure: it gets all its inputs as
//! arguments. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/TemplateReference/intrinsic-function-reference.html>

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hearth_core::bounded::{Allowance, json};
pub(crate) use hearth_kit::cloudformation::{boolean, text};
use serde_json::{Map, Value};

pub(crate) const GET_STACK_OUTPUT: &str = "Fn::GetStackOutput";

/// The maximum nesting depth of functions. The limit is Hearth's own.
const DEPTH_MAX: usize = 100;

/// The maximum length of an `Fn::Sub` result, equal to the maximum template size. The limit is
/// Hearth's own.
const TEXT_MAX_BYTES: usize = 1 << 20;

/// The maximum total bytes of all results of functions, loops and includes in one pass over a
/// template. The limit is Hearth's own. "The maximum size of a processed template is 1 MB."
const OUTPUT_MAX_BYTES: usize = 10 << 20;

/// The remaining memory budget for the results of a template's functions.
#[derive(Debug)]
pub(crate) struct OutputBudget(Allowance);

impl Default for OutputBudget {
    fn default() -> Self {
        Self(Allowance::new(OUTPUT_MAX_BYTES))
    }
}

impl OutputBudget {
    /// Charges bytes that are about to be allocated.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(), ResolveError> {
        let spent = self.0.spend(bytes);
        spent.map_err(|_| wrong("Template error: the results of the functions are too large"))
    }

    /// Charges a value that exists already.
    pub(crate) fn add(&self, value: &Value) -> Result<(), ResolveError> {
        self.reserve(json::size_of(value))
    }
}

/// A value, or `None` for `AWS::NoValue`: the member or item is left out.
type ResolveResult = Result<Option<Value>, ResolveError>;

/// The reason why a value cannot be resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResolveError {
    /// The value refers to the named resource, which does not exist yet.
    Waits(String),
    /// The template is invalid. The message is for the user.
    Wrong(String),
}

/// The argument of `Fn::GetStackOutput`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OutputReference {
    /// The name or the id of the stack.
    pub(crate) stack: String,
    pub(crate) output: String,
    /// `None` is the region of the stack that has the reference.
    pub(crate) region: Option<String>,
}

impl OutputReference {
    /// Parses an argument whose own functions are resolved.
    ///
    /// # Errors
    /// A member is missing, unknown or not supported.
    pub(crate) fn parse(argument: &Value) -> Result<Self, ResolveError> {
        let malformed = |cause: &str| wrong(format!("Template error: {GET_STACK_OUTPUT} {cause}"));
        let names = argument.as_object().into_iter().flat_map(|all| all.keys());
        for name in names {
            match name.as_str() {
                "StackName" | "OutputName" | "Region" => {}
                "RoleArn" => {
                    return Err(malformed(
                        "with RoleArn is not supported by Hearth. Pass a value from another account as a parameter.",
                    ));
                }
                other => return Err(malformed(&format!("has the unknown member {other}"))),
            }
        }

        let member = |name: &str| argument.get(name).map(text).filter(|one| !one.is_empty());
        let required = |name| member(name).ok_or_else(|| malformed(&format!("requires {name}")));
        Ok(Self {
            stack: required("StackName")?,
            output: required("OutputName")?,
            region: member("Region"),
        })
    }
}

impl fmt::Display for OutputReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "output {} of the stack {}", self.output, self.stack)
    }
}

/// The values that functions refer to.
pub(crate) trait ResolveContext {
    /// Returns the value of `Ref` for a parameter, a pseudo parameter or a resource.
    fn reference(&self, name: &str) -> ResolveResult;
    /// Returns an attribute of a resource.
    fn attribute(&self, resource: &str, attribute: &str) -> Result<Value, ResolveError>;
    /// Whether a condition holds.
    /// `left` is how many functions may still be nested.
    fn condition(&self, name: &str, left: usize) -> Result<bool, ResolveError>;
    /// Returns the value that another stack exports.
    fn import(&self, name: &str) -> Result<Value, ResolveError>;
    /// Returns the value of an output of another stack.
    fn stack_output(&self, reference: &OutputReference) -> Result<Value, ResolveError>;
    /// Returns the mappings of the template.
    fn mappings(&self) -> &Map<String, Value>;
    /// Returns the names of the region's zones.
    fn zones(&self) -> Vec<String>;
    /// Returns the limit on the results, which all functions of the template share.
    fn output(&self) -> &OutputBudget;
}

pub(crate) fn wrong(text: impl Into<String>) -> ResolveError {
    ResolveError::Wrong(text.into())
}

/// Resolves all functions in a value.
pub(crate) fn resolve(value: &Value, known: &dyn ResolveContext) -> ResolveResult {
    at(value, known, DEPTH_MAX)
}

/// Resolves the functions in the members of a map.
pub(crate) fn members(
    members: &Map<String, Value>,
    known: &dyn ResolveContext,
) -> Result<Map<String, Value>, ResolveError> {
    let mut out = Map::new();
    for (name, value) in members {
        if let Some(value) = resolve(value, known)? {
            out.insert(name.clone(), value);
        }
    }
    Ok(out)
}

fn at(value: &Value, known: &dyn ResolveContext, left: usize) -> ResolveResult {
    let left = left.checked_sub(1);
    let left = left.ok_or_else(|| wrong("Template error: functions are nested too deeply"))?;
    match value {
        Value::Array(items) => {
            let items = items.iter().map(|item| at(item, known, left));
            let items: Vec<Option<Value>> = items.collect::<Result<_, _>>()?;
            Ok(Some(Value::Array(items.into_iter().flatten().collect())))
        }
        Value::Object(members) => {
            if let Some((name, argument)) = function(members) {
                known.output().reserve(1)?;
                let result = match name {
                    "Condition" | "Fn::And" | "Fn::Or" | "Fn::Not" | "Fn::Equals" => {
                        Some(Value::Bool(evaluate_condition(value, known, left)?))
                    }
                    _ => call(name, argument, known, left)?,
                };
                // Do not charge the result of `Fn::If` to the output budget, because it is either a
                // literal part of the template or was already charged.
                if let Some(result) = result.as_ref().filter(|_| name != "Fn::If") {
                    known.output().add(result)?;
                }
                return Ok(result);
            }
            let mut out = Map::new();
            for (name, value) in members {
                if let Some(value) = at(value, known, left)? {
                    out.insert(name.clone(), value);
                }
            }
            Ok(Some(Value::Object(out)))
        }
        other => Ok(Some(other.clone())),
    }
}

/// Returns the intrinsic function call, if it is the object's only member.
pub(crate) fn function(members: &Map<String, Value>) -> Option<(&str, &Value)> {
    let (name, argument) = members.iter().next().filter(|_| members.len() == 1)?;
    let is_condition = name == "Condition" && argument.is_string();
    (name == "Ref" || is_condition || name.starts_with("Fn::")).then_some((name, argument))
}

fn call(name: &str, argument: &Value, known: &dyn ResolveContext, left: usize) -> ResolveResult {
    let resolved = |value: &Value| {
        let value = at(value, known, left)?;
        Ok::<_, ResolveError>(value.unwrap_or(Value::Null))
    };
    let malformed = |text: &str| wrong(format!("Template error: {text}"));
    let value = match name {
        "Ref" => {
            let name = argument.as_str();
            let name =
                name.ok_or_else(|| malformed("every Ref object must have a single String value."))?;
            return known.reference(name);
        }
        "Fn::If" => {
            let [condition, yes, no] = arguments(argument)
                .ok_or_else(|| malformed("Fn::If requires a list argument with 3 elements"))?;
            let chosen = if evaluate_condition(condition, known, left)? {
                yes
            } else {
                no
            };
            return at(chosen, known, left);
        }
        "Fn::GetAtt" => attribute(argument, known, left)?,
        "Fn::Sub" => Value::String(substitute(argument, known, left)?),
        "Fn::Join" => {
            let [separator, items] = arguments(argument).ok_or_else(|| {
                malformed("every Fn::Join object requires two parameters, (1) a string delimiter and (2) a list of strings to be joined or a function that returns a list of strings (such as Fn::GetAZs) to be joined.")
            })?;
            let items = list(resolved(items)?);
            let separator = text(&resolved(separator)?);
            let items: Vec<String> = items.iter().map(text).collect();
            known
                .output()
                .reserve(separator.len().saturating_mul(items.len()))?;
            Value::String(items.join(&separator))
        }
        "Fn::Split" => {
            let [separator, whole] = arguments(argument).ok_or_else(|| {
                malformed("every Fn::Split object requires two parameters, (1) a string delimiter and (2) a string to be split or a function that returns a string to be split.")
            })?;
            let (separator, whole) = (text(&resolved(separator)?), text(&resolved(whole)?));
            let parts = whole.split(separator.as_str()).count();
            known.output().reserve(parts * json::ELEMENT_BYTES)?;
            Value::from_iter(whole.split(separator.as_str()))
        }
        "Fn::Select" => select(argument, known, left)?,
        "Fn::Base64" => Value::String(STANDARD.encode(text(&resolved(argument)?))),
        "Fn::FindInMap" => return find_in_map(argument, known, left),
        "Fn::ImportValue" => known.import(&text(&resolved(argument)?))?,
        GET_STACK_OUTPUT => known.stack_output(&OutputReference::parse(&resolved(argument)?)?)?,
        "Fn::GetAZs" => Value::from(known.zones()),
        "Fn::Cidr" => crate::cidr::blocks(&list(resolved(argument)?)).map_err(wrong)?,
        // Sorted, so that reordering members does not update the resource.
        "Fn::ToJsonString" => Value::String(json::sorted_text(&resolved(argument)?)),
        "Fn::Length" => Value::from(list(resolved(argument)?).len()),
        other => {
            return Err(malformed(&format!(
                "Encountered unsupported function: {other} Supported functions are: [Fn::Base64, \
                 Fn::GetAtt, Fn::GetAZs, Fn::ImportValue, Fn::Join, Fn::Split, Fn::FindInMap, \
                 Fn::Select, Ref, Fn::Equals, Fn::If, Fn::Not, Condition, Fn::And, Fn::Or, \
                 Fn::Contains, Fn::EachMemberEquals, Fn::EachMemberIn, Fn::ValueOf, Fn::ValueOfAll, \
                 Fn::RefAll, Fn::Sub, Fn::Cidr, Fn::GetStackOutput]"
            )));
        }
    };
    Ok(Some(value))
}

fn select(
    argument: &Value,
    known: &dyn ResolveContext,
    left: usize,
) -> Result<Value, ResolveError> {
    let malformed = |text: &str| wrong(format!("Template error: {text}"));
    let resolved =
        |value: &Value| Ok::<_, ResolveError>(at(value, known, left)?.unwrap_or_default());
    let [index, items] = arguments(argument).ok_or_else(|| {
        malformed(
            "Fn::Select requires a list argument with two elements: an integer index and a list",
        )
    })?;
    let index = text(&resolved(index)?);
    let items = list(resolved(items)?);
    let item = index
        .parse()
        .ok()
        .and_then(|index: usize| items.get(index).cloned());
    item.ok_or_else(|| {
        malformed(&format!(
            "Fn::Select cannot select nonexistent value at index {index}"
        ))
    })
}

/// Returns a function's arguments if they are a list of exactly `N` values.
fn arguments<const N: usize>(argument: &Value) -> Option<&[Value; N]> {
    argument.as_array()?.as_slice().try_into().ok()
}

/// Returns the items of a list. A single value is a list of one.
fn list(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        one => vec![one],
    }
}

fn not_boolean() -> ResolveError {
    wrong(
        "Template format error: Conditions can only be boolean operations on parameters and other conditions",
    )
}

pub(crate) fn evaluate_condition(
    value: &Value,
    known: &dyn ResolveContext,
    left: usize,
) -> Result<bool, ResolveError> {
    let left = left.checked_sub(1);
    let left = left.ok_or_else(|| wrong("Template error: conditions are nested too deeply"))?;
    if let Value::String(name) = value {
        return known.condition(name, left);
    }
    let found = value.as_object().and_then(function);
    let Some((name, argument)) = found else {
        return boolean(value).ok_or_else(not_boolean);
    };
    let all = || {
        let parts = argument.as_array().filter(|parts| !parts.is_empty());
        let parts = parts.ok_or_else(|| {
            wrong(format!(
                "Template error: {name} requires a list of conditions"
            ))
        })?;
        let parts = parts
            .iter()
            .map(|part| evaluate_condition(part, known, left));
        parts.collect::<Result<Vec<bool>, _>>()
    };
    match name {
        "Condition" => known.condition(&text(argument), left),
        "Fn::And" => Ok(all()?.into_iter().all(|one| one)),
        "Fn::Or" => Ok(all()?.into_iter().any(|one| one)),
        "Fn::Not" => match all()?.as_slice() {
            [one] => Ok(!one),
            _ => Err(wrong(
                "Template error: Fn::Not requires a list argument with one element",
            )),
        },
        "Fn::Contains" | "Fn::EachMemberEquals" | "Fn::EachMemberIn" => {
            compare(name, at(argument, known, left)?.as_ref())
        }
        "Fn::Equals" => {
            let text =
                "Template error: every Fn::Equals object requires a list of 2 string parameters.";
            let [one, other] = arguments(argument).ok_or_else(|| wrong(text))?;
            let (one, other) = (at(one, known, left)?, at(other, known, left)?);
            Ok(one.as_ref().map(self::text) == other.as_ref().map(self::text))
        }
        _ => {
            let value = at(value, known, left)?;
            value.as_ref().and_then(boolean).ok_or_else(not_boolean)
        }
    }
}

fn attribute(
    argument: &Value,
    known: &dyn ResolveContext,
    left: usize,
) -> Result<Value, ResolveError> {
    let text = "Template error: every Fn::GetAtt object requires two non-empty parameters, the \
                resource name and the resource attribute";
    let (resource, attribute) = match argument {
        Value::String(both) => {
            let (resource, attribute) = both.split_once('.').ok_or_else(|| wrong(text))?;
            (resource.to_owned(), attribute.to_owned())
        }
        _ => {
            let [resource, attribute] = arguments(argument).ok_or_else(|| wrong(text))?;
            let attribute = at(attribute, known, left)?.unwrap_or_default();
            (self::text(resource), self::text(&attribute))
        }
    };
    known.attribute(&resource, &attribute)
}

fn substitute(
    argument: &Value,
    known: &dyn ResolveContext,
    left: usize,
) -> Result<String, ResolveError> {
    let malformed = "Template error: One or more Fn::Sub intrinsic functions don't specify expected \
                     arguments. Specify a string as first argument, and an optional second argument \
                     to specify a mapping of values to replace in the string";
    let (pattern, variables) = match argument {
        Value::String(pattern) => (pattern.as_str(), None),
        Value::Array(parts) => match parts.as_slice() {
            [Value::String(pattern)] => (pattern.as_str(), None),
            [Value::String(pattern), Value::Object(variables)] => {
                (pattern.as_str(), Some(variables))
            }
            _ => return Err(wrong(malformed)),
        },
        _ => return Err(wrong(malformed)),
    };
    let (mut out, mut rest) = (String::new(), pattern);
    // Each value is resolved once, however often the text names it.
    let mut texts: BTreeMap<&str, String> = BTreeMap::new();
    while let Some((before, after)) = rest.split_once("${") {
        out += before;
        let Some((name, after)) = after.split_once('}') else {
            out += "${";
            rest = after;
            break;
        };
        rest = after;
        // `${!Literal}` is the text `${Literal}`.
        if let Some(literal) = name.strip_prefix('!') {
            out += &format!("${{{literal}}}");
            continue;
        }
        let name = name.trim();
        if let Some(text) = texts.get(name) {
            out += text;
            check_length(&out)?;
            continue;
        }
        let value = match variables.and_then(|variables| variables.get(name)) {
            Some(value) => at(value, known, left)?,
            None => match name.split_once('.') {
                Some((resource, attribute)) => Some(known.attribute(resource, attribute)?),
                None => known.reference(name)?,
            },
        };
        let text = text(&value.unwrap_or_default());
        known.output().reserve(text.len())?;
        out += &text;
        check_length(&out)?;
        texts.insert(name, text);
    }
    Ok(out + rest)
}

/// Rejects a string that nested functions made too long.
fn check_length(text: &str) -> Result<(), ResolveError> {
    if text.len() > TEXT_MAX_BYTES {
        Err(wrong("Template error: the result of Fn::Sub is too long"))
    } else {
        Ok(())
    }
}

fn find_in_map(argument: &Value, known: &dyn ResolveContext, left: usize) -> ResolveResult {
    let malformed = "Template error: every Fn::FindInMap object requires three parameters, the map \
                     name, map key and the attribute for return value";
    let parts = argument.as_array().map(Vec::as_slice).unwrap_or_default();
    let (path, default) = match parts {
        [map, first, second] => ([map, first, second], None),
        [map, first, second, options] => ([map, first, second], options.get("DefaultValue")),
        _ => return Err(wrong(malformed)),
    };
    let mut names = Vec::new();
    for part in path {
        names.push(text(&at(part, known, left)?.unwrap_or_default()));
    }
    let found = known.mappings().get(&names[0]);
    let found = found.and_then(|map| map.get(&names[1])?.get(&names[2]));
    match (found, default) {
        (Some(value), _) => Ok(Some(value.clone())),
        (None, Some(default)) => at(default, known, left),
        (None, None) => Err(wrong(format!(
            "Template error: Unable to get mapping for {}::{}::{}",
            names[0], names[1], names[2]
        ))),
    }
}

/// Converts the numbers and booleans in properties to strings, which is the form that custom
/// resources receive and change sets show.
pub(crate) fn strings(properties: &Map<String, Value>) -> Map<String, Value> {
    fn one(value: &Value) -> Value {
        match value {
            Value::Object(members) => Value::Object(strings(members)),
            Value::Array(items) => items.iter().map(one).collect(),
            Value::Null => Value::Null,
            other => text(other).into(),
        }
    }
    properties
        .iter()
        .map(|(name, value)| (name.clone(), one(value)))
        .collect()
}

/// Returns the names of the resources and parameters that the intrinsic functions in a value refer
/// to, each with the requested attribute, if any.
pub(crate) fn references(value: &Value) -> Vec<(String, Option<String>)> {
    let mut found = Vec::new();
    collect(value, &mut found);
    found
}

fn collect(value: &Value, found: &mut Vec<(String, Option<String>)>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect(item, found)),
        Value::Object(members) => match function(members) {
            Some(("Ref", Value::String(name))) => found.push((name.clone(), None)),
            Some(("Fn::GetAtt", Value::String(both))) => {
                let (resource, attribute) = both.split_once('.').unwrap_or((both, ""));
                found.push((resource.to_owned(), Some(attribute.to_owned())));
            }
            Some(("Fn::GetAtt", Value::Array(parts))) => {
                if let Some(Value::String(resource)) = parts.first() {
                    let attribute = parts.get(1).and_then(Value::as_str);
                    found.push((resource.clone(), attribute.map(str::to_owned)));
                }
            }
            Some(("Fn::Sub", argument)) => substituted(argument, found),
            _ => members.values().for_each(|value| collect(value, found)),
        },
        _ => {}
    }
}

fn substituted(argument: &Value, found: &mut Vec<(String, Option<String>)>) {
    let (pattern, variables) = match argument {
        Value::Array(parts) => (parts.first(), parts.get(1).and_then(Value::as_object)),
        other => (Some(other), None),
    };
    let pattern = pattern.and_then(Value::as_str).unwrap_or_default();
    for part in pattern.split("${").skip(1) {
        let name = part.split('}').next().unwrap_or_default().trim();
        let is_own = variables.is_some_and(|variables| variables.contains_key(name));
        if name.starts_with('!') || is_own {
            continue;
        }
        let (resource, attribute) = match name.split_once('.') {
            Some((resource, attribute)) => (resource, Some(attribute.to_owned())),
            None => (name, None),
        };
        found.push((resource.to_owned(), attribute));
    }
    variables
        .into_iter()
        .flat_map(Map::values)
        .for_each(|value| collect(value, found));
}

/// Evaluates `Fn::Contains`, `Fn::EachMemberEquals` or `Fn::EachMemberIn` with resolved arguments.
fn compare(function: &str, arguments: Option<&Value>) -> Result<bool, ResolveError> {
    let set = |items: &[Value]| items.iter().map(text).collect::<BTreeSet<_>>();
    let arguments = arguments.and_then(Value::as_array).map(Vec::as_slice);
    match (function, arguments) {
        ("Fn::Contains", Some([Value::Array(items), one])) => Ok(set(items).contains(&text(one))),
        ("Fn::EachMemberEquals", Some([Value::Array(items), one])) => {
            Ok(set(items).is_subset(&BTreeSet::from([text(one)])))
        }
        ("Fn::EachMemberIn", Some([Value::Array(items), Value::Array(permitted)])) => {
            Ok(set(items).is_subset(&set(permitted)))
        }
        _ => Err(wrong(format!(
            "Template error: {function} has invalid arguments"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    struct FakeResolveContext(Map<String, Value>, OutputBudget);

    impl ResolveContext for FakeResolveContext {
        fn reference(&self, name: &str) -> ResolveResult {
            match name {
                "AWS::NoValue" => Ok(None),
                "Names" => Ok(Some(json!(["a", "b"]))),
                "Later" => Err(ResolveError::Waits(name.to_owned())),
                _ => Ok(Some(json!(format!("<{name}>")))),
            }
        }
        fn attribute(&self, resource: &str, attribute: &str) -> Result<Value, ResolveError> {
            Ok(json!(format!("<{resource}.{attribute}>")))
        }
        fn condition(&self, name: &str, _: usize) -> Result<bool, ResolveError> {
            Ok(name == "Yes")
        }
        fn import(&self, name: &str) -> Result<Value, ResolveError> {
            Ok(json!(format!("imported {name}")))
        }
        fn stack_output(&self, reference: &OutputReference) -> Result<Value, ResolveError> {
            Ok(json!(reference.to_string()))
        }
        fn mappings(&self) -> &Map<String, Value> {
            &self.0
        }
        fn output(&self) -> &OutputBudget {
            &self.1
        }
        fn zones(&self) -> Vec<String> {
            vec!["r-a".to_owned()]
        }
    }

    fn example() -> FakeResolveContext {
        let mappings = json!({"M": {"one": {"two": 2}}});
        FakeResolveContext(
            mappings.as_object().unwrap().clone(),
            OutputBudget::default(),
        )
    }

    #[test]
    fn functions_have_the_documented_values() {
        for (provided, expected) in [
            (
                json!({"Fn::Join": ["-", ["a", {"Ref": "P"}, 3]]}),
                json!("a-<P>-3"),
            ),
            (
                json!({"Fn::Sub": "${P} ${R.Arn} ${!x} $ ${AWS::Region}"}),
                json!("<P> <R.Arn> ${x} $ <AWS::Region>"),
            ),
            (
                json!({"Fn::Sub": ["${v}-${P}", {"v": {"Ref": "Q"}}]}),
                json!("<Q>-<P>"),
            ),
            (
                json!({"Fn::Select": ["1", {"Fn::Split": ["/", "a/b"]}]}),
                json!("b"),
            ),
            (json!({"Fn::If": ["Yes", 1, 2]}), json!(1)),
            (
                json!({"a": {"Fn::If": ["No", 1, {"Ref": "AWS::NoValue"}]}, "b": [{"Ref": "AWS::NoValue"}, 1]}),
                json!({"b": [1]}),
            ),
            (json!({"Fn::FindInMap": ["M", "one", "two"]}), json!(2)),
            (
                json!({"Fn::FindInMap": ["M", "x", "two", {"DefaultValue": 7}]}),
                json!(7),
            ),
            (json!({"Fn::Base64": "a"}), json!("YQ==")),
            (json!({"Fn::Length": {"Ref": "Names"}}), json!(2)),
            (
                json!({"Fn::ToJsonString": {"a": {"Ref": "P"}}}),
                json!("{\"a\":\"<P>\"}"),
            ),
            (
                json!({"Fn::ImportValue": {"Fn::Sub": "${P}"}}),
                json!("imported <P>"),
            ),
            (
                json!({"Fn::GetStackOutput": {"StackName": {"Ref": "P"}, "OutputName": "O"}}),
                json!("output O of the stack <P>"),
            ),
            (
                json!({"Fn::And": [{"Condition": "Yes"}, {"Fn::Not": [{"Fn::Equals": ["a", "b"]}]}]}),
                json!(true),
            ),
            // The `Condition` block of an IAM policy must not be mistaken for the `Condition`
            // function.
            (
                json!({"Condition": {"StringEquals": {"a": "b"}}}),
                json!({"Condition": {"StringEquals": {"a": "b"}}}),
            ),
        ] {
            assert_eq!(
                resolve(&provided, &example()).unwrap(),
                Some(expected),
                "{provided}"
            );
        }
    }

    #[test]
    fn wrong_arguments_are_named() {
        for provided in [
            json!({"Fn::Join": "a"}),
            json!({"Fn::Select": [5, ["a"]]}),
            json!({"Fn::FindInMap": ["M", "x", "y"]}),
            json!({"Fn::Nothing": 1}),
            json!({"Ref": ["a"]}),
            json!({"Fn::GetAtt": "a"}),
        ] {
            let error = resolve(&provided, &example()).unwrap_err();
            assert!(
                matches!(error, ResolveError::Wrong(text) if text.starts_with("Template error")),
                "{provided}"
            );
        }
        let waits = resolve(&json!([{"Ref": "Later"}]), &example());
        assert_eq!(waits, Err(ResolveError::Waits("Later".to_owned())));
    }

    #[test]
    fn references_are_found_in_all_functions() {
        let value = json!({"a": {"Ref": "A"}, "b": [{"Fn::GetAtt": ["B", "Arn"]}, {"Fn::GetAtt": "C.x.y"}],
            "c": {"Fn::Sub": ["${D.z} ${own} ${!E}", {"own": {"Ref": "F"}}]}});
        let found: Vec<String> = references(&value)
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        assert_eq!(found, ["A", "B", "C", "D", "F"]);
    }

    #[test]
    fn functions_that_multiply_text_end_with_an_error() {
        let nest =
            |levels, wrap: fn(Value) -> Value| (0..levels).fold(json!("ab"), |one, _| wrap(one));
        for bomb in [
            nest(20, |inner| json!({"Fn::Join": [inner, vec!["a"; 100]]})),
            nest(90, |inner| json!({"Fn::Base64": inner})),
            nest(60, |inner| json!({"Fn::ToJsonString": inner})),
            json!({"Fn::Split": ["", "a".repeat(1_000_000)]}),
        ] {
            let error = resolve(&bomb, &example()).unwrap_err();
            assert!(matches!(error, ResolveError::Wrong(text) if text.ends_with("too large")));
        }
    }
}
