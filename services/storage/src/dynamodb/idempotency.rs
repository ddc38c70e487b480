//! The `ClientRequestToken` of a transaction. It commits with the transaction, so a retry has no
//! effect on any server, also after a restart or a failover. Source:
//! <https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/transaction-apis.html>

use hearth_dynamodb::{Execution, ItemRequest, ReadUnits, RequestError};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::digest::JsonDigest;
use super::{Request, Result};
use crate::store::{Lock, Transaction, from_stored, params};

/// "A client request token is valid for 10 minutes after the first request that uses it."
const VALID_MS: u64 = 600_000;
/// The most tokens that one transaction deletes.
const DELETED_MAX: usize = 1_000;

pub(super) struct Token {
    token: Vec<u8>,
    /// The digest of the transaction's actions.
    digest: String,
}

/// The result of a transaction.
#[derive(Serialize, Deserialize)]
struct Outcome {
    digest: String,
    response: Value,
    /// The capacity that a retry consumes, by table.
    read_units: ReadUnits,
}

/// The member of a transaction that has its actions.
#[derive(Deserialize)]
struct TransactionActions {
    #[serde(rename = "TransactItems", alias = "TransactStatements")]
    digest: JsonDigest,
}

impl Token {
    /// Returns the token of a request that writes. `body` is the text from which it was decoded.
    pub(super) fn new(input: &ItemRequest, body: &[u8]) -> Result<Option<Self>> {
        let Some(token) = input.token.clone().filter(|_| !input.is_read()) else {
            return Ok(None);
        };
        let actions: TransactionActions = serde_json::from_slice(body)
            .map_err(|error| RequestError::Serialization(error.to_string()))?;
        Ok(Some(Self {
            token: token.into_bytes(),
            digest: hex::encode(actions.digest.0),
        }))
    }

    /// Locks the token, and returns the response if the transaction has already committed.
    pub(super) fn replay(
        &self,
        request: &Request,
        tx: &Transaction<'_>,
        input: &ItemRequest,
    ) -> Result<Option<String>> {
        let name = [
            b"dynamodb token/",
            request.owner.account().as_bytes(),
            b"/",
            &self.token,
        ];
        tx.lock([Lock::exclusive(name.concat())]);
        let sql = "SELECT expires, outcome FROM dynamodb_tokens WHERE owner = $1 AND token = $2";
        let found = tx.first::<(u64, String)>(sql, params![request.owner.account(), self.token])?;
        let Some((_, outcome)) = found.filter(|(expires, _)| *expires > request.now_ms) else {
            return Ok(None);
        };
        let mut outcome: Outcome = from_stored(&outcome)?;
        if outcome.digest != self.digest {
            return Err(RequestError::IdempotentParameterMismatch.into());
        }
        let capacity = Execution::retry_capacity(input, &outcome.read_units);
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
        &self,
        request: &Request,
        tx: &Transaction<'_>,
        response: &str,
        read_units: ReadUnits,
    ) -> Result<()> {
        let outcome = serde_json::to_string(&Outcome {
            digest: self.digest.clone(),
            response: from_stored(response)?,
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
pub(super) fn expire(tx: &Transaction<'_>, now_ms: u64) -> Result<bool> {
    // The outer condition is checked again if a request has just renewed the token.
    let sql = "DELETE FROM dynamodb_tokens WHERE (owner, token) IN
        (SELECT owner, token FROM dynamodb_tokens WHERE expires < $1 ORDER BY expires LIMIT $2)
        AND expires + 0 < $1 RETURNING expires";
    Ok(tx
        .modify::<(i64,)>(sql, params![now_ms, DELETED_MAX])?
        .len()
        == DELETED_MAX)
}
