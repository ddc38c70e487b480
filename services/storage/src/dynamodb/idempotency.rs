//! The `ClientRequestToken` of a transaction. It commits with the transaction, so a retry has no
//! effect on any server, also after a restart or a failover. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/transaction-apis.html>

use std::collections::HashMap;

use dynoxide::DynoxideError;
use dynoxide::types::{build_transactional_capacity, transactional_read_capacity};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::digest::JsonDigest;
use super::{Request, Result};
use crate::store::{Lock, StoreError, Transaction, params};

/// "A client request token is valid for 10 minutes after the first request that uses it."
const VALID_MS: u64 = 600_000;
const TOKEN_MAX_BYTES: usize = 36;
/// The most tokens that one transaction deletes.
const DELETED_MAX: usize = 1_000;

pub(super) struct Token<'a> {
    token: &'a [u8],
    /// The digest of the transaction's actions.
    digest: String,
}

/// The result of a transaction.
#[derive(Serialize, Deserialize)]
struct Outcome {
    digest: String,
    response: Value,
    /// The capacity that a retry consumes, by table.
    read_units: HashMap<String, f64>,
}

impl<'a> Token<'a> {
    pub(super) fn of(request: &'a Request) -> Result<Option<Self>> {
        let actions = match request.operation.as_str() {
            "TransactWriteItems" => "TransactItems",
            "ExecuteTransaction" => "TransactStatements",
            _ => return Ok(None),
        };
        let Some(token) = request.input["ClientRequestToken"].as_str() else {
            return Ok(None);
        };
        let mut members: HashMap<String, JsonDigest> = super::parse(&request.text)?;
        Ok(Some(Self {
            token: token.as_bytes(),
            digest: hex::encode(members.remove(actions).unwrap_or_default().0),
        }))
    }

    /// Locks the token, and returns the response if the transaction has already committed.
    pub(super) fn replay(&self, request: &Request, tx: &Transaction<'_>) -> Result<Option<String>> {
        if self.token.len() > TOKEN_MAX_BYTES {
            return Err(super::invalid(format!(
                "1 validation error detected: Value '{}' at 'clientRequestToken' failed to satisfy \
                 constraint: Member must have length less than or equal to {TOKEN_MAX_BYTES}",
                String::from_utf8_lossy(self.token)
            )));
        }
        let name = [
            b"dynamodb token/",
            request.owner.account().as_bytes(),
            b"/",
            self.token,
        ];
        tx.lock([Lock::exclusive(name.concat())]);
        let sql = "SELECT expires, outcome FROM dynamodb_tokens WHERE owner = $1 AND token = $2";
        let found = tx.first::<(u64, String)>(sql, params![request.owner.account(), self.token])?;
        let Some((_, outcome)) = found.filter(|(expires, _)| *expires > request.now_ms) else {
            return Ok(None);
        };
        let mut outcome: Outcome = serde_json::from_str(&outcome)?;
        if outcome.digest != self.digest {
            let text = "The ClientRequestToken was used for a transaction with other parameters.";
            return Err(
                DynoxideError::IdempotentParameterMismatchException(text.to_owned()).into(),
            );
        }
        let mode = request.input["ReturnConsumedCapacity"]
            .as_str()
            .map(str::to_owned);
        let capacity =
            build_transactional_capacity(&outcome.read_units, &mode, transactional_read_capacity);
        if let Some(members) = outcome.response.as_object_mut() {
            members.remove("ConsumedCapacity");
            if let Some(capacity) = capacity {
                members.insert(
                    "ConsumedCapacity".to_owned(),
                    serde_json::to_value(capacity)?,
                );
            }
        }
        Ok(Some(outcome.response.to_string()))
    }

    pub(super) fn record(
        self,
        request: &Request,
        tx: &Transaction<'_>,
        response: &str,
        read_units: HashMap<String, f64>,
    ) -> Result<()> {
        let outcome = serde_json::to_string(&Outcome {
            digest: self.digest,
            response: serde_json::from_str(response)?,
            read_units,
        })?;
        Ok(tx.execute(
            "INSERT INTO dynamodb_tokens VALUES ($1, $2, $3, $4)
            ON CONFLICT (owner, token) DO UPDATE SET expires = $3, outcome = $4",
            params![
                request.owner.account(),
                self.token,
                request.now_ms + VALID_MS,
                outcome
            ],
        )?)
    }
}

/// Deletes some expired tokens. Returns whether there may be more.
pub(super) fn expire(tx: &Transaction<'_>, now_ms: u64) -> Result<bool, StoreError> {
    // The outer condition is checked again if a request has just renewed the token.
    let sql = "DELETE FROM dynamodb_tokens WHERE (owner, token) IN
        (SELECT owner, token FROM dynamodb_tokens WHERE expires < $1 ORDER BY expires LIMIT $2)
        AND expires + 0 < $1 RETURNING expires";
    Ok(tx
        .modify::<(i64,)>(sql, params![now_ms, DELETED_MAX])?
        .len()
        == DELETED_MAX)
}
