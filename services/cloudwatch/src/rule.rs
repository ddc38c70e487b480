//! The rules of composite alarms: `ALARM("a") AND NOT OK(b)`. Source:
//! <https://docs.aws.amazon.com/AmazonCloudWatch/latest/APIReference/API_PutCompositeAlarm.html>

use std::collections::BTreeSet;

use hearth_core::Arn;

use crate::documents::{ALARM, INSUFFICIENT, OK};

/// The maximum nesting depth of a rule. The limit is Hearth's own.
const DEPTH_MAX: usize = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Constant(bool),
    /// A test that an alarm is in a state, such as `ALARM("a")`. The fields are the state and the
    /// alarm's name.
    Is(&'static str, String),
    Not(Box<Rule>),
    All(Vec<Rule>),
    Any(Vec<Rule>),
}

impl Rule {
    /// Parses a rule. `None`: the text is not a valid rule.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parser = Parser {
            rest: text,
            depth: 0,
        };
        let rule = parser.any()?;
        parser.rest.trim_start().is_empty().then_some(rule)
    }

    /// Adds the names of the alarms that the rule refers to.
    pub(crate) fn names<'a>(&'a self, names: &mut BTreeSet<&'a str>) {
        match self {
            Self::Constant(_) => {}
            Self::Is(_, name) => {
                names.insert(name);
            }
            Self::Not(inner) => inner.names(names),
            Self::All(rules) | Self::Any(rules) => {
                rules.iter().for_each(|rule| rule.names(names));
            }
        }
    }

    /// Whether the rule holds. `state` returns the state of an alarm.
    pub(crate) fn holds(&self, state: &dyn Fn(&str) -> Option<String>) -> bool {
        match self {
            Self::Constant(value) => *value,
            Self::Is(requested, name) => state(name).is_some_and(|state| state == *requested),
            Self::Not(inner) => !inner.holds(state),
            Self::All(rules) => rules.iter().all(|rule| rule.holds(state)),
            Self::Any(rules) => rules.iter().any(|rule| rule.holds(state)),
        }
    }
}

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
}

impl Parser<'_> {
    /// Consumes a token if it comes next, ignoring case.
    fn take(&mut self, text: &str) -> bool {
        self.rest = self.rest.trim_start();
        let Some((first, rest)) = self.rest.split_at_checked(text.len()) else {
            return false;
        };
        let goes_on = text.ends_with(char::is_alphabetic)
            && rest.starts_with(|c: char| c.is_alphanumeric() || c == '_');
        if goes_on || !first.eq_ignore_ascii_case(text) {
            return false;
        }
        self.rest = rest;
        true
    }

    fn any(&mut self) -> Option<Rule> {
        let mut rules = vec![self.all()?];
        while self.take("OR") {
            rules.push(self.all()?);
        }
        Some(one_or(rules, Rule::Any))
    }

    fn all(&mut self) -> Option<Rule> {
        let mut rules = vec![self.single()?];
        while self.take("AND") {
            rules.push(self.single()?);
        }
        Some(one_or(rules, Rule::All))
    }

    fn single(&mut self) -> Option<Rule> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return None;
        }
        let rule = self.primary();
        self.depth -= 1;
        rule
    }

    fn primary(&mut self) -> Option<Rule> {
        if self.take("NOT") {
            return Some(Rule::Not(Box::new(self.single()?)));
        }
        if self.take("(") {
            let inner = self.any()?;
            return self.take(")").then_some(inner);
        }
        for (word, value) in [("TRUE", true), ("FALSE", false)] {
            if self.take(word) {
                return Some(Rule::Constant(value));
            }
        }
        for state in [ALARM, OK, INSUFFICIENT] {
            if self.take(state) {
                return Some(Rule::Is(state, self.name()?));
            }
        }
        None
    }

    /// Parses the name or the ARN of an alarm in parentheses.
    fn name(&mut self) -> Option<String> {
        if !self.take("(") {
            return None;
        }
        self.rest = self.rest.trim_start();
        let name = match self.rest.strip_prefix('"') {
            Some(quoted) => {
                let (name, rest) = quoted.split_once('"')?;
                self.rest = rest;
                name
            }
            None => {
                let end = self.rest.find(')')?;
                let (name, rest) = self.rest.split_at(end);
                self.rest = rest;
                name.trim_end()
            }
        };
        let name = if name.starts_with("arn:") {
            Arn::parse(name)?.id("alarm")?
        } else {
            name
        };
        let name = name.to_owned();
        (self.take(")") && !name.is_empty()).then_some(name)
    }
}

fn one_or(mut rules: Vec<Rule>, many: fn(Vec<Rule>) -> Rule) -> Rule {
    match rules.len() {
        1 => rules.remove(0),
        _ => many(rules),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_combine_the_states_of_alarms() {
        let state = |name: &str| match name {
            "a b" => Some(ALARM.to_owned()),
            "c" => Some(OK.to_owned()),
            _ => None,
        };
        for (text, expected) in [
            ("ALARM(\"a b\")", true),
            (
                "ALARM(a b) AND OK(arn:aws:cloudwatch:us-east-1:123456789012:alarm:c)",
                true,
            ),
            ("ALARM(c) OR NOT (OK(c) OR FALSE)", false),
            ("INSUFFICIENT_DATA(c) or TRUE and ALARM(\"a b\")", true),
            ("ALARM(none)", false),
        ] {
            let rule = Rule::parse(text).unwrap();
            assert_eq!(rule.holds(&state), expected, "{text}");
        }
        for wrong in [
            "",
            "ALARM",
            "ALARM()",
            "ALARM(a) OK(b)",
            "ALARMS(a)",
            "(TRUE",
            "é",
        ] {
            assert_eq!(Rule::parse(wrong), None, "{wrong}");
        }
        assert_eq!(Rule::parse(&"(".repeat(100_000)), None);
        let rule = Rule::parse("ALARM(x) AND (OK(y) OR NOT ALARM(x))").unwrap();
        let mut names = BTreeSet::new();
        rule.names(&mut names);
        assert_eq!(names, ["x", "y"].into());
    }
}
