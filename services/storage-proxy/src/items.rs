//! DynamoDB's operations on items. A request is decoded once. Its permissions come from the decoded
//! value, and the gateway's own storage executes that same value. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/transaction-apis-iam.html>

use bytes::Bytes;
use hearth_aws_client::{Body, ItemsRequest, Service, ServiceError};
use hearth_aws_protocol::ApiError;
use hearth_dynamodb::{DataRequest, RequestError, TableAccess};
use hearth_kit::Context;
use hearth_routing::BudgetShare;
use hearth_storage::{Storage, TableOwner};
use http::{HeaderMap, Request, Response, StatusCode};

use super::document::{self, Json, invalid};
use super::json::{self, Encoding, JsonCall, offload_if_large};
use super::namespace::{self, Namespace};
use super::resource::name;
use super::{ProxyHost, RequiredPermission, dynamodb, lookup, quotas};

/// A larger request is decoded on another thread, because its expressions can take milliseconds.
const INLINE_MAX_BYTES: usize = 16 << 10;
/// The maximum number of attributes that policies evaluate. With more, `dynamodb:Attributes` is
/// unknown.
const ATTRIBUTES_MAX: usize = 1_000;

/// A decoded request, and the text of its operation and its body.
struct ItemCall {
    operation: &'static str,
    request: DataRequest,
    body: Bytes,
}

/// Authorizes and executes one of [`DataRequest::OPERATIONS`].
pub(super) async fn send(
    app: &dyn ProxyHost,
    cx: &Context,
    operation: &'static str,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response<Body>, ApiError> {
    let _reserved = app.take_memory(Some(cx.account()), hearth_dynamodb::decoded_size(&body))?;
    let text = body.clone();
    let decode = move || DataRequest::parse(operation, &text);
    let decoded = match body.len() {
        ..=INLINE_MAX_BYTES => decode(),
        _ => json::offload(decode).await?,
    };
    let request = match decoded {
        Ok(request) => request.ok_or_else(json::unknown_operation)?,
        Err(error) => return Ok(rejection(&error)),
    };
    let call = ItemCall {
        operation,
        request,
        body,
    };

    let accesses = match call.request.accesses() {
        Ok(accesses) => accesses,
        Err(error) => return Ok(rejection(&error)),
    };
    let foreign_owner = authorize(app, cx, &call, &accesses).await?;
    let owner = foreign_owner.as_ref().unwrap_or(cx);

    if let Some(storage) = app.local_storage(Service::DynamoDb) {
        return execute(app, cx, owner, storage, call).await;
    }
    if app.is_embedded(Service::DynamoDb)
        && let Some(response) = Box::pin(send_to_node(app, owner, &call)).await?
    {
        return Ok(response);
    }
    Box::pin(forward(app, cx, owner, headers, &call, &accesses)).await
}

fn rejection(error: &RequestError) -> Response<Body> {
    let status = StatusCode::from_u16(error.status()).unwrap_or(StatusCode::BAD_REQUEST);
    response(status, error.to_json().into())
}

fn response(status: StatusCode, body: Bytes) -> Response<Body> {
    json::response(Service::DynamoDb, Encoding::Json, status, body)
}

/// Checks the caller's permissions. Returns a context of the account that owns the tables, if that
/// is not the caller's.
async fn authorize(
    app: &dyn ProxyHost,
    cx: &Context,
    call: &ItemCall,
    accesses: &[TableAccess<'_>],
) -> Result<Option<Context>, ApiError> {
    let permissions = |owner: &Context| -> Result<Vec<_>, ApiError> {
        accesses.iter().map(|one| permission(owner, one)).collect()
    };
    let mut needed = permissions(cx)?;
    let owner = namespace::foreign_owner(app, cx, Service::DynamoDb, &needed);
    let owner = owner.map(|owner| cx.in_account(&owner));
    if let Some(owner) = &owner {
        needed = permissions(owner)?;
    }

    if owner.is_some() || json::has_conditions(app, cx) {
        for (needed, access) in needed.iter_mut().zip(accesses) {
            let table = needed.tagged.as_ref().ok_or_else(|| invalid("TableName"))?;
            let table = lookup::describe(app, owner.as_ref().unwrap_or(cx), table).await?;
            set_condition_keys(needed, call, access, table.partition_key(access.index));
        }
    }
    super::authorize(app, cx, needed).await?;
    Ok(owner)
}

/// Returns the permission for a use of a table of `owner`, without its condition keys.
fn permission(owner: &Context, access: &TableAccess<'_>) -> Result<RequiredPermission, ApiError> {
    let mut target = dynamodb::table(owner.scope(), access.table)?;
    if let Some(index) = access.index {
        target = target.part("index", name("IndexName", index)?);
    }
    Ok(target.permission(["dynamodb:", access.action].concat()))
}

/// Sets the condition keys of a use of a table. Without a partition key, its keys stay unknown.
fn set_condition_keys(
    needed: &mut RequiredPermission,
    call: &ItemCall,
    access: &TableAccess<'_>,
    partition_key: Option<&str>,
) {
    let attributes = access.attributes();
    if attributes.len() <= ATTRIBUTES_MAX {
        needed.set("dynamodb:attributes", attributes);
    }
    needed.set("dynamodb:select", access.select);
    needed.set("dynamodb:returnvalues", access.return_values);
    let capacity = call.request.capacity_detail();
    needed.set("dynamodb:returnconsumedcapacity", [capacity]);
    let enclosing = Some(call.operation).filter(|name| name.contains("Transact"));
    needed.set("dynamodb:enclosingoperation", enclosing);

    let Some(partition_key) = partition_key else {
        return;
    };
    let keys = access.leading_keys(partition_key);
    if access.action == "PartiQLSelect" {
        needed.set("dynamodb:fulltablescan", [keys.is_none().to_string()]);
    }
    if let Some(keys) = keys {
        needed.set("dynamodb:leadingkeys", keys);
    }
}

/// The text of a response, which counts for the caller until it is sent.
struct CountedText {
    text: String,
    _memory: BudgetShare,
}

impl AsRef<[u8]> for CountedText {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

async fn execute(
    app: &dyn ProxyHost,
    cx: &Context,
    owner: &Context,
    storage: &Storage,
    call: ItemCall,
) -> Result<Response<Body>, ApiError> {
    let record = app.mirror().account(owner.account());
    let owner = TableOwner {
        account: owner.account().clone(),
        quota: record.and_then(|record| record.storage_bytes),
    };
    let is_read = call.request.is_read();
    let (status, text) = storage.execute(&owner, call.request, call.body).await;

    let _memory = match app.take_memory(Some(cx.account()), text.len()) {
        // Harmless: a write that has happened must get its response, also above the budget.
        Err(_) if !is_read && status.is_success() => app.hold_memory(text.len()),
        reserved => reserved?,
    };
    let body = Bytes::from_owner(CountedText { text, _memory });
    Ok(response(status, body))
}

/// Sends the text of an authorized request to a storage node, which has the same decoder. Returns
/// `None` if the node is of an earlier build, and so may have another.
async fn send_to_node(
    app: &dyn ProxyHost,
    owner: &Context,
    call: &ItemCall,
) -> Result<Option<Response<Body>>, ApiError> {
    let request = Request::post("/")
        .header(
            "x-amz-target",
            ["DynamoDB_20120810.", call.operation].concat(),
        )
        .extension(ItemsRequest)
        .extension(quotas::ResourceOwner(owner.account().clone()))
        .body(Body::from(call.body.clone()));
    let mut request = request.map_err(|error| ApiError::internal_failure(error.to_string()))?;
    quotas::name_owner(app, Service::DynamoDb, &mut request).await?;
    match app.servers().pass(Service::DynamoDb, request).await {
        Ok(response) => Ok(Some(response)),
        Err(ServiceError::EarlierNode) => Ok(None),
        Err(error) => Err(super::unavailable(&error)),
    }
}

/// Sends an authorized request to another implementation. It gets only the members that were
/// decoded, with the names that the tables have there.
async fn forward(
    app: &dyn ProxyHost,
    cx: &Context,
    owner: &Context,
    headers: HeaderMap,
    call: &ItemCall,
    accesses: &[TableAccess<'_>],
) -> Result<Response<Body>, ApiError> {
    let (operation, body) = (call.operation, call.body.clone());
    let _reserved = app.take_memory(Some(cx.account()), document::memory_for(body.len()))?;
    let parse =
        move || JsonCall::new(Service::DynamoDb, operation, Json::parse(&body)?).normalize();
    let mut forwarded = offload_if_large(call.body.len(), parse).await?;

    // The server might understand such a statement, which was not authorized.
    if call.request.has_invalid_statement() {
        namespace::check_unparsed(&forwarded)?;
        let malformed = ApiError::validation("Statement wasn't well formed, can't be processed.");
        super::unless_owner(json::has_conditions(app, cx), Err(malformed))?;
    }

    let namespace = Namespace::new(app, owner);
    if !namespace.prefix.is_empty() {
        for (statement, access) in statements(&mut forwarded.input).iter_mut().zip(accesses) {
            if let Some(span) = access.table_span.clone() {
                let mut text = statement.required("Statement")?.to_owned();
                let name = namespace.server_name(access.table).await?;
                text.replace_range(span, &format!("\"{name}\""));
                statement.replace("Statement", &text);
            }
        }
    }
    let batch_arns = namespace::take_batch_arns(&mut forwarded)?;
    namespace.map_request(&mut forwarded).await?;

    let response = json::forward(&namespace, forwarded, headers, call.body.len()).await?;
    let mapped = namespace.map_response(call.operation, Encoding::Json, batch_arns, response);
    mapped.await
}

/// Returns the objects of a request that have a member `Statement`, if it is one of PartiQL.
fn statements(input: &mut Json) -> &mut [Json] {
    let mut members = ["Statements", "TransactStatements"].into_iter();
    let Some(member) = members.find(|member| input.has(member)) else {
        return std::slice::from_mut(input);
    };
    match input.get_mut(member) {
        Some(Json::List(all)) => all,
        _ => &mut [],
    }
}
