//! The tables, keys and attributes that a request uses, as IAM's actions and condition keys describe
//! them. They come from the value that is executed, so a policy sees what the request does. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/specifying-conditions.html>

use std::collections::BTreeSet;
use std::ops::Range;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use crate::action::{ActionKind, ReturnValues};
use crate::capacity::CapacityDetail;
use crate::expression::{Condition, Projection};
use crate::keys::PARTITION_KEY_MAX_BYTES;
use crate::requests::RequestKind;
use crate::search::{SearchKind, Selection, partition_values};
use crate::tables::check_table_name;
use crate::{
    AttributeValue, DataRequest, Item, ItemAction, ItemRequest, Result, Scalar, SearchRequest,
};

/// A use of a table or an index that needs a permission.
#[derive(Debug)]
pub struct TableAccess<'a> {
    /// The IAM action without its service, such as `PartiQLSelect`.
    pub action: &'static str,
    /// The name or the ARN of the table.
    pub table: &'a str,
    pub index: Option<&'a str>,
    /// The bytes of a PartiQL statement that name the table.
    pub table_span: Option<Range<usize>>,
    /// The values of `dynamodb:Select` and `dynamodb:ReturnValues`, if the action has these keys.
    pub select: Option<&'static str>,
    pub return_values: Option<&'static str>,
    source: AccessSource<'a>,
}

#[derive(Debug)]
enum AccessSource<'a> {
    /// One action, or all that a batch has for the table.
    Actions(Vec<&'a ItemAction>),
    Search(&'a SearchRequest),
}

impl DataRequest {
    /// Returns the uses of tables. Statements have one each, in their order, unless they are
    /// [invalid](Self::has_invalid_statement).
    ///
    /// # Errors
    /// The name of a table is invalid.
    pub fn accesses(&self) -> Result<Vec<TableAccess<'_>>> {
        let all = match self {
            Self::Items(request) => item_accesses(request),
            Self::Search(search) => vec![search_access(search)],
        };
        let mut names = all.iter().filter(|one| !one.table.starts_with("arn:"));
        names.try_for_each(|one| check_table_name(one.table))?;
        Ok(all)
    }

    /// Whether a batch has a statement that cannot be parsed. It fails alone, and uses no table.
    pub fn has_invalid_statement(&self) -> bool {
        matches!(self, Self::Items(request) if request.actions.iter().any(Result::is_err))
    }

    /// Whether the request changes nothing.
    pub fn is_read(&self) -> bool {
        !matches!(self, Self::Items(request) if !request.is_read())
    }

    /// Whether the request is a read that may miss recent writes.
    pub fn is_eventually_consistent(&self) -> bool {
        match self {
            Self::Search(search) => !search.is_consistent,
            Self::Items(request) => {
                !matches!(
                    request.kind,
                    RequestKind::Transaction | RequestKind::StatementTransaction
                ) && request
                    .actions()
                    .all(|one| one.is_read() && !one.is_consistent)
            }
        }
    }

    /// Returns the value of `dynamodb:ReturnConsumedCapacity`.
    pub fn capacity_detail(&self) -> &'static str {
        let detail = match self {
            Self::Items(request) => request.capacity,
            Self::Search(search) => search.capacity,
        };
        match detail {
            CapacityDetail::None => "NONE",
            CapacityDetail::Total => "TOTAL",
            CapacityDetail::Indexes => "INDEXES",
        }
    }
}

fn item_accesses(request: &ItemRequest) -> Vec<TableAccess<'_>> {
    let batch_action = match request.kind {
        RequestKind::BatchGet(_) => "BatchGetItem",
        RequestKind::BatchWrite => "BatchWriteItem",
        _ => return request.actions().map(item_access).collect(),
    };
    let actions: Vec<&ItemAction> = request.actions().collect();
    let tables = actions.chunk_by(|one, next| one.table == next.table);
    let tables = tables.map(|actions| TableAccess {
        action: batch_action,
        return_values: None,
        source: AccessSource::Actions(actions.to_vec()),
        ..item_access(actions[0])
    });
    tables.collect()
}

fn item_access(action: &ItemAction) -> TableAccess<'_> {
    let is_statement = action.table_span.is_some();
    let name = match (&action.kind, is_statement) {
        (ActionKind::Get(_), false) => "GetItem",
        (ActionKind::Check, false) => "ConditionCheckItem",
        (ActionKind::Get(_) | ActionKind::Check, true) => "PartiQLSelect",
        (ActionKind::Put(_), _) => "PutItem",
        (ActionKind::Insert(_), _) => "PartiQLInsert",
        (ActionKind::Update(_), false) => "UpdateItem",
        (ActionKind::Update(_), true) => "PartiQLUpdate",
        (ActionKind::Delete, false) => "DeleteItem",
        (ActionKind::Delete, true) => "PartiQLDelete",
    };

    // A failed condition can return the whole item too.
    let return_values = match action.return_values {
        ReturnValues::AllNew => "ALL_NEW",
        ReturnValues::AllOld => "ALL_OLD",
        _ if action.returns_item_on_failure => "ALL_OLD",
        ReturnValues::UpdatedNew => "UPDATED_NEW",
        ReturnValues::UpdatedOld => "UPDATED_OLD",
        ReturnValues::None => "NONE",
    };
    let (select, return_values) = match &action.kind {
        ActionKind::Get(projection) => (Some(select(projection.is_some(), None)), None),
        ActionKind::Check if is_statement && action.returns_item_on_failure => {
            (Some(select(false, None)), Some(return_values))
        }
        ActionKind::Check if is_statement => (Some(select(true, None)), None),
        _ => (None, Some(return_values)),
    };

    TableAccess {
        action: name,
        table: &action.table,
        index: None,
        table_span: action.table_span.clone(),
        select,
        return_values,
        source: AccessSource::Actions(vec![action]),
    }
}

fn search_access(search: &SearchRequest) -> TableAccess<'_> {
    let index = search.index.as_deref();
    let (action, table_span) = match &search.kind {
        SearchKind::Query { .. } => ("Query", None),
        SearchKind::Scan(_) => ("Scan", None),
        SearchKind::Select { table_span, .. } => ("PartiQLSelect", Some(table_span.clone())),
    };
    TableAccess {
        action,
        table: &search.table,
        index,
        table_span,
        select: Some(match search.selection {
            Selection::Default => select(search.projection.is_some(), index),
            Selection::AllAttributes => "ALL_ATTRIBUTES",
            Selection::Count => "COUNT",
        }),
        return_values: None,
        source: AccessSource::Search(search),
    }
}

/// Returns the value of `dynamodb:Select` for a read without the member `Select`.
fn select(has_projection: bool, index: Option<&str>) -> &'static str {
    match (has_projection, index) {
        (true, _) => "SPECIFIC_ATTRIBUTES",
        (false, Some(_)) => "ALL_PROJECTED_ATTRIBUTES",
        (false, None) => "ALL_ATTRIBUTES",
    }
}

impl ItemAction {
    /// Returns the key or the new item, unless the key is in the condition of a statement.
    fn item_with_key(&self) -> Option<&Item> {
        match &self.kind {
            ActionKind::Put(item) | ActionKind::Insert(item) => Some(item),
            _ => self.key.as_ref(),
        }
    }
}

impl SearchRequest {
    /// Returns the condition that selects the partitions, if there is one.
    fn key_condition(&self) -> Option<&Condition> {
        match &self.kind {
            SearchKind::Query { key_condition, .. } => Some(key_condition),
            SearchKind::Scan(_) => None,
            SearchKind::Select { .. } => self.filter.as_ref(),
        }
    }
}

impl TableAccess<'_> {
    /// Returns the value of `dynamodb:Attributes`: each top-level attribute that the request names.
    pub fn attributes(&self) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        match &self.source {
            AccessSource::Actions(actions) => {
                for action in actions {
                    let item = action.item_with_key().into_iter().flat_map(Item::iter);
                    names.extend(item.map(|(name, _)| name));
                    names.extend(action.condition.iter().flat_map(Condition::attributes));
                    match &action.kind {
                        ActionKind::Get(Some(projection)) => names.extend(projection.attributes()),
                        ActionKind::Update(update) => names.extend(update.named_attributes()),
                        _ => {}
                    }
                }
            }
            AccessSource::Search(search) => {
                let conditions = search.filter.iter().chain(search.key_condition());
                names.extend(conditions.flat_map(Condition::attributes));
                names.extend(search.projection.iter().flat_map(Projection::attributes));
                if let SearchKind::Select { order, .. } = &search.kind {
                    names.extend(order.iter().map(|term| &*term.attribute));
                }
            }
        }
        names
    }

    /// Returns the value of `dynamodb:LeadingKeys`, given the partition key of the table or the
    /// index. `None` if the request can reach any partition, or names a value that no key can have.
    /// Binary values are in base64.
    pub fn leading_keys(&self, partition_key: &str) -> Option<Vec<String>> {
        // A condition can use one value thousands of times, so only distinct keys are copied.
        let mut keys = BTreeSet::new();
        let mut add = |values: Vec<_>| {
            for value in values {
                let key = AttributeValue::as_scalar(value);
                keys.insert(key.filter(|key| key.size() <= PARTITION_KEY_MAX_BYTES)?);
            }
            Some(())
        };
        match &self.source {
            AccessSource::Actions(actions) => {
                for action in actions {
                    add(match action.item_with_key() {
                        Some(item) => vec![item.get(partition_key)?],
                        None => partition_values(action.condition.as_ref()?, partition_key)?,
                    })?;
                }
            }
            AccessSource::Search(search) => {
                add(partition_values(search.key_condition()?, partition_key)?)?;
            }
        }
        Some(keys.into_iter().map(key_text).collect())
    }
}

fn key_text(key: &Scalar) -> String {
    match key {
        Scalar::String(text) => text.to_string(),
        Scalar::Number(number) => number.as_str().to_owned(),
        Scalar::Binary(bytes) => BASE64_STANDARD.encode(bytes),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Returns a line for each access, or `None` for a rejected request. The partition key is `id`.
    fn describe(operation: &str, input: &Value) -> Option<Vec<String>> {
        let request = DataRequest::parse(operation, input.to_string().as_bytes());
        let request = request.ok()?.unwrap();
        let line = |one: TableAccess<'_>| {
            let keys = one.leading_keys("id").map(|keys| keys.join(" "));
            let names = Vec::from_iter(one.attributes()).join(" ");
            let resource = [one.table].into_iter().chain(one.index);
            let values = one.select.into_iter().chain(one.return_values);
            format!(
                "{} {} [{}] [{names}] {}",
                one.action,
                Vec::from_iter(resource).join("."),
                keys.as_deref().unwrap_or("?"),
                Vec::from_iter(values).join(" "),
            )
        };
        Some(request.accesses().ok()?.into_iter().map(line).collect())
    }

    #[test]
    fn each_operation_reports_its_tables_keys_and_attributes() {
        let (a, b) = (json!({"id": {"S": "a"}}), json!({"id": {"N": "07.0"}}));
        for (operation, input, expected) in [
            (
                "GetItem",
                json!({"TableName": "one", "Key": a, "IndexName": "i", "AttributesToGet": ["x"]}),
                &["GetItem one [a] [id x] SPECIFIC_ATTRIBUTES"][..],
            ),
            (
                "UpdateItem",
                json!({"TableName": "one", "Key": b, "ReturnValues": "UPDATED_NEW",
                    "UpdateExpression": "SET x = if_not_exists(y, z.a) + w",
                    "ConditionExpression": "size(v) > u OR contains(t, s)"}),
                &["UpdateItem one [7] [id s t u v w x y z] UPDATED_NEW"],
            ),
            (
                "Query",
                json!({"TableName": "one", "IndexName": "idx",
                    "KeyConditionExpression": "id = :a AND begins_with(k, :a)",
                    "ExpressionAttributeValues": {":a": {"B": "AQ=="}}}),
                &["Query one.idx [AQ==] [id k] ALL_PROJECTED_ATTRIBUTES"],
            ),
            (
                "Scan",
                json!({"TableName": "one", "Select": "COUNT", "FilterExpression": "id = :a",
                    "ExpressionAttributeValues": {":a": {"S": "a"}}}),
                &["Scan one [?] [id] COUNT"],
            ),
            (
                "BatchWriteItem",
                json!({"RequestItems": {
                    "one": [{"PutRequest": {"Item": a}}, {"DeleteRequest": {"Key": b}}],
                    "two": [{"PutRequest": {"Item": {"x": {"S": "a"}}}}]}}),
                &[
                    "BatchWriteItem one [a 7] [id] ",
                    "BatchWriteItem two [?] [x] ",
                ],
            ),
            (
                "TransactWriteItems",
                json!({"TransactItems": [{"Put": {"TableName": "one", "Item": a}},
                    {"ConditionCheck": {"TableName": "two", "Key": b, "ConditionExpression": "x = y",
                        "ReturnValuesOnConditionCheckFailure": "ALL_OLD"}}]}),
                &[
                    "PutItem one [a] [id] NONE",
                    "ConditionCheckItem two [7] [id x y] ALL_OLD",
                ],
            ),
            (
                "ExecuteTransaction",
                json!({"TransactStatements": [{"ReturnValuesOnConditionCheckFailure": "ALL_OLD",
                    "Statement": "EXISTS(SELECT id FROM one WHERE id = 'a' AND n = 1)"}]}),
                &["PartiQLSelect one [a] [id n] ALL_ATTRIBUTES ALL_OLD"],
            ),
        ] {
            assert_eq!(describe(operation, &input).unwrap(), expected, "{input}");
        }
    }

    #[test]
    fn a_statement_has_exactly_one_table() {
        for (statement, expected) in [
            ("select * from one", Some("one")),
            (
                r#"SELECT x FROM "one"."i" WHERE y = ' FROM two';"#,
                Some("\"one\""),
            ),
            ("SELECT * /* FROM one */ -- FROM one\nFROM two", Some("two")),
            (
                "INSERT INTO one VALUE {'id': 1, 's': <<1, 2>>}",
                Some("one"),
            ),
            ("UPDATE one SET x = 1 REMOVE y WHERE id = 1", Some("one")),
            (
                "DELETE FROM one WHERE id = 1 RETURNING ALL OLD *",
                Some("one"),
            ),
            ("SELECT 1FROM two WHERE x.FROM one", None),
            ("SELECT * FROM one, two", None),
            ("SELECT * FROM one; SELECT * FROM two", None),
            ("DELETE FROM one.i WHERE id = 1", None),
        ] {
            let input = json!({"Statement": statement, "TableName": "spare"}).to_string();
            let request = DataRequest::parse("ExecuteStatement", input.as_bytes());
            let span = request.map(|one| one.unwrap().accesses().unwrap().remove(0).table_span);
            let table = span.ok().map(|span| &statement[span.unwrap()]);
            assert_eq!(table, expected, "{statement}");
        }
    }

    #[test]
    fn leading_keys_are_known_only_if_no_other_key_can_be_selected() {
        for (condition, expected) in [
            ("id = 'alice'", "[alice]"),
            ("x = 1 AND (\"id\" = 'a' AND y BETWEEN 1 AND 2)", "[a]"),
            ("id IN ['a', 'b''c'] OR 7 = id", "[a b'c 7]"),
            ("id = 'alice' AND 'bob' = id", "[alice bob]"),
            ("id IN ['a', 'a'] AND id = 'a' AND id = 'a'", "[a]"),
            (&format!("id = '{}'", "a".repeat(2_049)), "[?]"),
            ("id = 'alice' OR x = 1", "[?]"),
            ("NOT id = 'alice'", "[?]"),
            ("id.x = 'alice'", "[?]"),
            ("id >= 'alice'", "[?]"),
        ] {
            let input = json!({"Statement": format!("SELECT * FROM one WHERE {condition}")});
            let line = describe("ExecuteStatement", &input).unwrap().remove(0);
            assert!(
                line.contains(&format!("one {expected} ")),
                "{condition}: {line}"
            );
        }
    }
}
