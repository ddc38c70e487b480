//! Evaluates references and expressions.

use std::sync::Arc;

use super::render::Renderer;
use super::syntax::{Expression, Operator, Reference, Step};
use super::value::{Key, Value};
use super::{VtlError, methods};

impl Renderer<'_> {
    /// Returns the value of an expression. Only invalid arithmetic yields null.
    pub(super) fn value(&mut self, expression: &Expression) -> Result<Value, VtlError> {
        self.heap.spend(1)?;
        self.deeper()?;
        let value = match expression {
            Expression::Null => Value::Null,
            Expression::Text(text) => Value::Text(text.clone()),
            Expression::Template(block) => Value::Text(self.block_text(block)?),
            Expression::Int(value) => Value::Int(*value),
            Expression::Float(value) => Value::Float(*value),
            Expression::Bool(value) => Value::Bool(*value),
            Expression::Reference(reference) => self.reference(reference)?,
            Expression::List(items) => {
                let items = self.evaluate_all(items)?;
                self.heap.new_list(items)?
            }
            Expression::Range(bounds) => {
                let (first, last) = (self.value(&bounds.0)?, self.value(&bounds.1)?);
                self.range(&first, &last)?
            }
            Expression::Map(entries) => self.map(entries)?,
            Expression::Not(_) => Value::Bool(self.is_true(expression)?),
            Expression::Chain(first, others) => self.chain(first, others)?,
        };
        self.depth -= 1;
        Ok(value)
    }

    /// Whether a condition holds. Every value but `false` is true, even an empty string. Velocity
    /// never treats a literal or a sum as true.
    pub(super) fn is_true(&mut self, condition: &Expression) -> Result<bool, VtlError> {
        self.heap.spend(1)?;
        Ok(match condition {
            Expression::Bool(value) => *value,
            Expression::Reference(reference) => {
                !matches!(self.reference(reference)?, Value::Bool(false))
            }
            Expression::Not(inner) => {
                self.deeper()?;
                let is_true = self.is_true(inner)?;
                self.depth -= 1;
                !is_true
            }
            Expression::Chain(..) => matches!(self.value(condition)?, Value::Bool(true)),
            Expression::Null
            | Expression::Text(_)
            | Expression::Template(_)
            | Expression::Int(_)
            | Expression::Float(_)
            | Expression::List(_)
            | Expression::Range(_)
            | Expression::Map(_) => false,
        })
    }

    /// Returns the value of a reference. AWS treats a missing value as the empty string: `$missing`
    /// prints nothing, is equal to `""`, and is true in `#if`.
    /// <https://github.com/dherault/serverless-offline/issues/50>
    pub(super) fn reference(&mut self, reference: &Reference) -> Result<Value, VtlError> {
        let value = self.walk(reference, &reference.steps)?;
        Ok(match value {
            Value::Null => Value::text(""),
            value => value,
        })
    }

    /// Follows the steps of a reference, and stops at a missing value.
    fn walk(&mut self, reference: &Reference, steps: &[Step]) -> Result<Value, VtlError> {
        self.at = reference.at;
        let mut value = self.variable(&reference.name);
        for step in steps {
            if matches!(value, Value::Null) {
                break;
            }
            let next = self.step(&value, step);
            value = next.map_err(|error| error.at(reference.at))?;
        }
        Ok(value)
    }

    fn step(&mut self, value: &Value, step: &Step) -> Result<Value, VtlError> {
        self.heap.spend(1)?;
        match step {
            Step::Field(name) => match value {
                Value::Input => Ok(if &**name == "body" {
                    self.input.body(&self.heap)?
                } else {
                    Value::Null
                }),
                Value::Loop(depth) => Ok(self.loop_value(*depth, name)),
                value => methods::property(&mut self.heap, value, name),
            },
            Step::Index(index) => {
                let index = self.value(index)?;
                methods::index(&self.heap, value, &index)
            }
            Step::Method(name, arguments) => {
                let arguments = self.evaluate_all(arguments)?;
                self.call(value, name, &arguments)
            }
        }
    }

    /// Sets the value of a variable, or of an entry in a map or a list.
    pub(super) fn assign(&mut self, target: &Reference, value: Value) -> Result<(), VtlError> {
        let Some((last, steps)) = target.steps.split_last() else {
            self.variables.insert(target.name.clone(), value);
            return Ok(());
        };
        let owner = self.walk(target, steps)?;
        let value = self.settle(value)?;
        match (last, &owner) {
            (Step::Field(name), Value::Map(map)) => {
                methods::put(&mut self.heap, *map, Key::Text(name.clone()), value).map(drop)
            }
            (Step::Index(index), owner) => {
                let index = self.value(index)?;
                methods::set_index(&mut self.heap, owner, &index, value)
            }
            (Step::Field(_) | Step::Method(..), _) => Ok(()),
        }
    }

    /// Evaluates arguments and collection elements. Blocks are rendered to text.
    pub(super) fn evaluate_all(
        &mut self,
        expressions: &[Expression],
    ) -> Result<Vec<Value>, VtlError> {
        self.heap
            .memory
            .check(self.depth * expressions.len() * size_of::<Value>())?;
        let mut values = Vec::with_capacity(expressions.len());
        for expression in expressions {
            let value = self.value(expression)?;
            values.push(self.settle(value)?);
        }
        Ok(values)
    }

    fn settle(&mut self, value: Value) -> Result<Value, VtlError> {
        match value {
            Value::Block(block) => self.block_text(&block).map(Value::Text),
            value => Ok(value),
        }
    }

    /// Returns the text that a value prints.
    pub(super) fn text(&mut self, value: &Value) -> Result<Arc<str>, VtlError> {
        match value {
            Value::Block(block) => self.block_text(block),
            value => self.heap.print(value),
        }
    }

    fn map(&mut self, entries: &[(Expression, Expression)]) -> Result<Value, VtlError> {
        let map = self.heap.new_map(Default::default())?;
        for (key, value) in entries {
            let key = self.value(key)?;
            let key = self.settle(key)?;
            let value = self.value(value)?;
            let value = self.settle(value)?;
            methods::set_index(&mut self.heap, &Value::Map(map), &key, value)?;
        }
        Ok(Value::Map(map))
    }

    /// Returns the integers between two bounds, ascending or descending.
    fn range(&mut self, first: &Value, last: &Value) -> Result<Value, VtlError> {
        let (Value::Int(first), Value::Int(last)) = (first, last) else {
            return Ok(Value::Null);
        };
        let length = first.abs_diff(*last).saturating_add(1);
        // A larger range exceeds the work budget anyway, so its length need not be exact.
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        self.heap.spend_copies(length as usize)?;
        let items = if first <= last {
            (*first..=*last).map(Value::Int).collect()
        } else {
            (*last..=*first).rev().map(Value::Int).collect()
        };
        self.heap.new_list(items)
    }

    /// Applies the operators of one precedence level from left to right.
    fn chain(
        &mut self,
        first: &Expression,
        others: &[(Operator, Expression)],
    ) -> Result<Value, VtlError> {
        self.heap.spend(others.len() / 4)?;
        let is_logic = others
            .iter()
            .all(|(operator, _)| matches!(operator, Operator::And | Operator::Or));
        if is_logic {
            let mut is_true = self.is_true(first)?;
            for (operator, other) in others {
                // Short-circuit: the right side is evaluated only if it can change the result.
                if is_true == (*operator == Operator::And) {
                    is_true = self.is_true(other)?;
                }
            }
            return Ok(Value::Bool(is_true));
        }
        let mut left = self.value(first)?;
        for (operator, other) in others {
            let right = self.value(other)?;
            left = self.operate(&left, *operator, &right)?;
        }
        Ok(left)
    }

    fn operate(
        &mut self,
        left: &Value,
        operator: Operator,
        right: &Value,
    ) -> Result<Value, VtlError> {
        let is_text = |value: &Value| matches!(value, Value::Text(_));
        let order = order(left, right);
        Ok(match operator {
            Operator::Equal => Value::Bool(self.is_same(left, right)?),
            Operator::NotEqual => Value::Bool(!self.is_same(left, right)?),
            Operator::Less => Value::Bool(order.is_some_and(|order| order.is_lt())),
            Operator::LessOrEqual => Value::Bool(order.is_some_and(|order| order.is_le())),
            Operator::Greater => Value::Bool(order.is_some_and(|order| order.is_gt())),
            Operator::GreaterOrEqual => Value::Bool(order.is_some_and(|order| order.is_ge())),
            Operator::Add if is_text(left) || is_text(right) => {
                let (left, right) = (self.text(left)?, self.text(right)?);
                self.heap.grow("", left.len() + right.len())?;
                self.heap.new_text(&format!("{left}{right}"))?
            }
            _ => calculate(left, operator, right)?,
        })
    }

    /// Whether two values are the same for `==`. Values of different kinds are compared as text.
    fn is_same(&mut self, left: &Value, right: &Value) -> Result<bool, VtlError> {
        if let Some(order) = order(left, right) {
            return Ok(order.is_eq());
        }
        if std::mem::discriminant(left) == std::mem::discriminant(right) {
            return self.heap.is_equal(left, right);
        }
        let is_null = |value: &Value| matches!(value, Value::Null);
        Ok(!is_null(left) && !is_null(right) && self.text(left)? == self.text(right)?)
    }
}

#[expect(clippy::cast_precision_loss, reason = "Velocity converts to doubles")]
fn floats(left: &Value, right: &Value) -> Option<(f64, f64)> {
    let float = |value: &Value| match value {
        Value::Int(value) => Some(*value as f64),
        Value::Float(value) => Some(*value),
        _ => None,
    };
    float(left).zip(float(right))
}

/// Compares numbers.
fn order(left: &Value, right: &Value) -> Option<std::cmp::Ordering> {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => Some(left.cmp(right)),
        _ => floats(left, right).and_then(|(left, right)| left.partial_cmp(&right)),
    }
}

/// Applies an arithmetic operator. Non-numeric operands and division by zero yield null.
fn calculate(left: &Value, operator: Operator, right: &Value) -> Result<Value, VtlError> {
    if let (Value::Int(left), Value::Int(right)) = (left, right) {
        let divides = matches!(operator, Operator::Divide | Operator::Remainder);
        if divides && *right == 0 {
            return Ok(Value::Null);
        }
        let result = match operator {
            Operator::Add => left.checked_add(*right),
            Operator::Subtract => left.checked_sub(*right),
            Operator::Multiply => left.checked_mul(*right),
            Operator::Divide => left.checked_div(*right),
            _ => left.checked_rem(*right),
        };
        let result = result.ok_or_else(|| VtlError::new("A number is too large"))?;
        return Ok(Value::Int(result));
    }
    let Some((left, right)) = floats(left, right) else {
        return Ok(Value::Null);
    };
    Ok(match operator {
        Operator::Add => Value::Float(left + right),
        Operator::Subtract => Value::Float(left - right),
        Operator::Multiply => Value::Float(left * right),
        _ if right == 0.0 => Value::Null,
        Operator::Divide => Value::Float(left / right),
        _ => Value::Float(left % right),
    })
}
