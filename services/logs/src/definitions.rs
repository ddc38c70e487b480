//! PutQueryDefinition, DescribeQueryDefinitions, DeleteQueryDefinition: saved queries.

use hearth_aws_protocol::{ApiError, codes as shared};
use hearth_core::store::DocumentType;
use hearth_kit::{Context, NewDocument, StoredDocument, page, too_many_writers};
use serde::{Deserialize, Serialize};

use super::errors::invalid;
use super::groups::signed;
use crate::{
    DeleteQueryDefinitionRequest, DeleteQueryDefinitionResponse, DescribeQueryDefinitionsRequest,
    DescribeQueryDefinitionsResponse, PutQueryDefinitionRequest, PutQueryDefinitionResponse,
    QueryDefinition, QueryParameter, codes,
};

/// The maximum number of definitions per account.
const DEFINITIONS_MAX: u32 = 1_000;

/// A saved Logs Insights query. The document's name is the query definition's id.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SavedQuery {
    name: String,
    text: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parameters: Option<Vec<QueryParameter>>,
    modified_ms: u64,
    /// The token of the request that created the definition. Repeating the request does not create
    /// another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl DocumentType for SavedQuery {
    const KIND: &'static str = "logs/query-definition";
}

fn missing() -> ApiError {
    let text = "The specified query definition does not exist.";
    ApiError::new(codes::RESOURCE_NOT_FOUND, text)
}

pub(super) async fn put(
    cx: &Context,
    input: PutQueryDefinitionRequest,
) -> Result<PutQueryDefinitionResponse, ApiError> {
    if input
        .query_language
        .as_deref()
        .is_some_and(|one| one != "CWLI")
    {
        return Err(invalid("Hearth supports only the query language CWLI."));
    }
    let definition = SavedQuery {
        name: input.name,
        text: input.query_string,
        groups: input.log_group_names.unwrap_or_default(),
        parameters: input.parameters,
        modified_ms: cx.platform.unix_ms(),
        token: input.client_token,
    };
    if let Some(id) = input.query_definition_id {
        let changed = cx.update::<SavedQuery, _>(&id, |found| {
            let token = found.value.token.take();
            found.value = SavedQuery {
                token,
                ..definition.clone()
            };
            Ok(())
        });
        changed.await?.ok_or_else(missing)?;
        return Ok(PutQueryDefinitionResponse {
            query_definition_id: Some(id),
        });
    }
    let mut created = None;
    cx.each::<SavedQuery>("", |found| {
        if definition.token.is_some() && found.value.token == definition.token {
            created = Some(found.name);
        }
    })
    .await?;
    let id = match created {
        Some(id) => id,
        None => create(cx, &definition).await?,
    };
    Ok(PutQueryDefinitionResponse {
        query_definition_id: Some(id),
    })
}

async fn create(cx: &Context, definition: &SavedQuery) -> Result<String, ApiError> {
    let id = cx.uuid();
    let mut plan = cx.plan();
    let full = ApiError::new(shared::LIMIT_EXCEEDED, "Resource limit exceeded.");
    plan.require_fewer_than::<SavedQuery>("", DEFINITIONS_MAX, full);
    plan.create(NewDocument::new(&id, definition))?;
    if cx.commit(plan).await? {
        Ok(id)
    } else {
        Err(too_many_writers())
    }
}

pub(super) async fn describe(
    cx: &Context,
    input: DescribeQueryDefinitionsRequest,
) -> Result<DescribeQueryDefinitionsResponse, ApiError> {
    let limit = usize::try_from(input.max_results.unwrap_or(1_000)).unwrap_or(1);
    let page = page::SortedPage::new(input.next_token.as_deref(), false, limit);
    let mut page = page.ok_or_else(|| invalid("The specified nextToken is invalid."))?;
    let prefix = input.query_definition_name_prefix.unwrap_or_default();
    let is_other = input
        .query_language
        .is_some_and(|language| language != "CWLI");
    cx.each::<SavedQuery>("", |found| {
        if !is_other && found.value.name.starts_with(&prefix) {
            let key = format!("{}\n{}", found.value.name, found.name);
            page.push(key, to_output(found));
        }
    })
    .await?;
    let (definitions, next_token) = page.finish();
    Ok(DescribeQueryDefinitionsResponse {
        query_definitions: Some(definitions),
        next_token,
    })
}

fn to_output(found: StoredDocument<SavedQuery>) -> QueryDefinition {
    let definition = found.value;
    QueryDefinition {
        query_language: Some("CWLI".to_owned()),
        query_definition_id: Some(found.name),
        name: Some(definition.name),
        query_string: Some(definition.text),
        last_modified: Some(signed(definition.modified_ms)),
        log_group_names: Some(definition.groups),
        parameters: definition.parameters,
    }
}

pub(super) async fn delete(
    cx: &Context,
    input: DeleteQueryDefinitionRequest,
) -> Result<DeleteQueryDefinitionResponse, ApiError> {
    let id = input.query_definition_id;
    let deleted = cx.delete::<SavedQuery>(&id).await?;
    deleted.ok_or_else(missing)?;
    Ok(DeleteQueryDefinitionResponse {
        success: Some(true),
    })
}
