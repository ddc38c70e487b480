//! Limits for a validator of JSON Schema draft 4.
//!
//! References let a small schema take exponential time or unbounded stack, and the validator has no
//! limit of its own. So a dry run first visits each pair of subschema and value that the validator
//! could visit, and stops at a limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::java::JavaRegex;
use crate::{Allowance, LimitExceeded, json};

/// Maximum depth of a schema with its references followed, and maximum recursion depth of a
/// validation.
const DEPTH_MAX: usize = 200;
/// The maximum number of steps in a validation. A step takes about 100 ns, in the dry run and the
/// real one.
const WORK_MAX: usize = 4_000_000;
/// This many bytes of text, or steps of a regular expression search, count as one validation step.
const STEP_BYTES: usize = 16;
/// Maximum number of regular expressions in a schema. `POSITIONS_MAX` limits their total size.
const PATTERNS_MAX: usize = 256;
const POSITIONS_MAX: usize = 20_000;

/// A JSON Schema whose depth, patterns and references were checked, so that the validator can
/// safely compile it.
#[derive(Debug)]
pub struct Schema {
    root: Value,
    patterns: BTreeMap<String, Arc<JavaRegex>>,
}

impl Schema {
    /// Checks a schema whose references are JSON pointers into itself.
    ///
    /// # Errors
    /// The schema is too deep, has too large patterns, or has another kind of reference.
    pub fn new(root: Value) -> Result<Self, LimitExceeded> {
        let mut survey = SchemaWalker {
            root: &root,
            heights: BTreeMap::new(),
            patterns: BTreeMap::new(),
            work: Allowance::new(WORK_MAX),
        };
        survey.height(&root, 0)?;
        let patterns = survey.patterns;
        Ok(Self { root, patterns })
    }

    #[must_use]
    pub fn root(&self) -> &Value {
        &self.root
    }

    /// Returns the compiled patterns by their source.
    #[must_use]
    pub fn patterns(&self) -> &BTreeMap<String, Arc<JavaRegex>> {
        &self.patterns
    }

    /// Checks that the validation of a value stays within the limits.
    ///
    /// # Errors
    /// It may take too many steps or levels.
    pub fn check_work(&self, value: &Value) -> Result<(), LimitExceeded> {
        self.visit(&self.root, value, 0, &Allowance::new(WORK_MAX))
    }

    fn visit(
        &self,
        schema: &Value,
        value: &Value,
        depth: usize,
        work: &Allowance,
    ) -> Result<(), LimitExceeded> {
        let Value::Object(keywords) = schema else {
            return work.spend(1);
        };
        work.spend(1 + keywords.len() / 4)?;
        if depth > DEPTH_MAX {
            return Err(LimitExceeded);
        }
        let visit = |schema: &Value, value: &Value| self.visit(schema, value, depth + 1, work);
        let search = |pattern: &str, text: &str| {
            let regex = self.patterns.get(pattern).ok_or(LimitExceeded)?;
            work.spend(1 + (regex.work(text.len()) + pattern.len()) / STEP_BYTES)?;
            if regex.backtracks() {
                let mut search = regex.search(text);
                search.next_match()?;
                work.spend(search.steps() / 4)?;
            }
            Ok(())
        };
        if let Some(Value::String(reference)) = keywords.get("$ref") {
            work.spend(2 + reference.len() / STEP_BYTES)?;
            return visit(resolve(&self.root, reference)?, value);
        }
        for (keyword, of) in keywords {
            match (keyword.as_str(), of, value) {
                ("allOf" | "anyOf" | "oneOf", Value::Array(all), _) => {
                    all.iter().try_for_each(|one| visit(one, value))?;
                }
                ("not", _, _) => visit(of, value)?,
                ("dependencies", Value::Object(all), Value::Object(_)) => {
                    work.spend(json::size_of(of) / STEP_BYTES)?;
                    all.values().try_for_each(|one| visit(one, value))?;
                }
                ("items", Value::Array(all), Value::Array(items)) => {
                    let mut pairs = all.iter().zip(items);
                    pairs.try_for_each(|(one, item)| visit(one, item))?;
                }
                ("items" | "additionalItems", _, Value::Array(items)) => {
                    items.iter().try_for_each(|item| visit(of, item))?;
                }
                ("pattern", Value::String(pattern), Value::String(text)) => search(pattern, text)?,
                ("minLength" | "maxLength" | "format", _, Value::String(text)) => {
                    work.spend(text.len() / STEP_BYTES)?;
                }
                ("enum" | "required", _, _) => work.spend(json::size_of(of) / 256)?,
                ("uniqueItems", _, _) => work.spend(json::size_of(value) / 64)?,
                _ => {}
            }
        }
        for (name, member) in value.as_object().into_iter().flatten() {
            work.spend(1 + name.len() / STEP_BYTES)?;
            let own = keywords.get("properties").and_then(|all| all.get(name));
            if let Some(schema) = own.or_else(|| keywords.get("additionalProperties")) {
                visit(schema, member)?;
            }
            for (pattern, schema) in members(keywords, "patternProperties") {
                search(pattern, name)?;
                visit(schema, member)?;
            }
        }
        Ok(())
    }
}

fn members<'s>(
    keywords: &'s Map<String, Value>,
    keyword: &str,
) -> impl Iterator<Item = (&'s String, &'s Value)> + use<'s> {
    let members = keywords.get(keyword).and_then(Value::as_object);
    members.into_iter().flatten()
}

/// Resolves a `$ref` within the schema. Percent-encoded references are rejected, because the
/// validator would decode them and reach a different subschema than the one checked here.
fn resolve<'s>(root: &'s Value, reference: &str) -> Result<&'s Value, LimitExceeded> {
    let pointer = reference.strip_prefix('#').filter(|to| !to.contains('%'));
    pointer.and_then(|to| root.pointer(to)).ok_or(LimitExceeded)
}

/// A walk over all subschemas that the root reaches.
struct SchemaWalker<'s> {
    root: &'s Value,
    /// The memoized depth of the subschema behind each `$ref`. A reference that is still being
    /// visited counts as having no depth, which breaks cycles.
    heights: BTreeMap<&'s str, usize>,
    patterns: BTreeMap<String, Arc<JavaRegex>>,
    work: Allowance,
}

impl<'s> SchemaWalker<'s> {
    /// Returns the depth of a subschema.
    fn height(&mut self, schema: &'s Value, depth: usize) -> Result<usize, LimitExceeded> {
        self.work.spend(16)?;
        let mut below: Vec<&Value> = Vec::new();
        let mut height = 0;
        if depth > DEPTH_MAX {
            return Err(LimitExceeded);
        }
        for (keyword, of) in schema.as_object().into_iter().flatten() {
            match (keyword.as_str(), of) {
                ("$ref", Value::String(reference)) => height = self.follow(reference, depth)?,
                ("pattern", Value::String(pattern)) => self.add_pattern(pattern)?,
                ("patternProperties", Value::Object(all)) => {
                    all.keys().try_for_each(|one| self.add_pattern(one))?;
                    below.extend(all.values());
                }
                ("properties" | "dependencies", Value::Object(all)) => below.extend(all.values()),
                ("allOf" | "anyOf" | "oneOf" | "items", Value::Array(all)) => below.extend(all),
                ("not" | "items" | "additionalItems" | "additionalProperties", _) => below.push(of),
                _ => {}
            }
        }
        for one in below {
            height = height.max(self.height(one, depth + 1)?);
        }
        if depth + height <= DEPTH_MAX {
            Ok(height + 1)
        } else {
            Err(LimitExceeded)
        }
    }

    fn follow(&mut self, reference: &'s str, depth: usize) -> Result<usize, LimitExceeded> {
        if let Some(height) = self.heights.get(reference) {
            return Ok(*height);
        }
        self.heights.insert(reference, 0);
        let height = self.height(resolve(self.root, reference)?, depth + 1)?;
        self.heights.insert(reference, height);
        Ok(height)
    }

    fn add_pattern(&mut self, pattern: &str) -> Result<(), LimitExceeded> {
        if self.patterns.contains_key(pattern) {
            return Ok(());
        }
        let regex = JavaRegex::new(pattern).map_err(|_| LimitExceeded)?;
        self.patterns.insert(pattern.to_owned(), Arc::new(regex));
        let positions: usize = self.patterns.values().map(|regex| regex.work(0)).sum();
        if self.patterns.len() <= PATTERNS_MAX && positions <= POSITIONS_MAX {
            Ok(())
        } else {
            Err(LimitExceeded)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a schema with a chain of `length` definitions. `link` builds each definition from a
    /// reference to the next one.
    fn chain(length: usize, link: impl Fn(Value) -> Value) -> Value {
        let to = |n: usize| json!({"$ref": format!("#/definitions/{n}")});
        let links = (0..length).map(|n| (n.to_string(), link(to(n + 1))));
        let mut definitions: Map<String, Value> = links.collect();
        definitions.insert(length.to_string(), json!({}));
        json!({"allOf": [to(0)], "definitions": definitions})
    }

    #[test]
    fn a_recursive_schema_accepts_a_tree() {
        let schema = json!({"properties": {"a": {"items": {"$ref": "#"}}, "b": {"pattern": "x"}}});
        let value = json!({"a": [{"a": [{"b": "x"}]}]});
        assert!(Schema::new(schema).unwrap().check_work(&value).is_ok());
    }

    #[test]
    fn exponential_and_endless_validations_are_rejected() {
        let doubled = chain(40, |next| json!({"allOf": [next, next]}));
        for schema in [doubled, json!({"not": {"$ref": "#"}})] {
            assert!(Schema::new(schema).unwrap().check_work(&json!(1)).is_err());
        }
    }

    #[test]
    fn a_long_chain_of_references_is_rejected() {
        let schema = chain(3_000, |next| json!({"properties": {"a": next}}));
        assert!(Schema::new(schema).is_err());
    }
}
