//! The semantics of Amazon DynamoDB, as pure functions. A request is decoded and validated here, and
//! evaluated on typed items. The caller reads and writes the rows (`services/storage`).
//!
//! - `decode` reads a request into the types of `model`. `value` and `number` have its data.
//! - `expression` parses and evaluates expressions, the legacy parameters and PartiQL.
//! - `requests` turns the operations on items into `action`s, and `execution` runs them.
//! - `access` reports what a request uses, for its authorization.
//! - `search` plans `Query`, `Scan` and `SELECT`, and `page` builds their responses.
//! - `keys` gives items their positions, and `schema` their entries in indexes.
//! - `tables` has the operations on the definition of a table.
//! - `formats` has the files of exports and imports, and `transfers` the requests that run them.
//! - `capacity` counts capacity units, and `response` and `error` have what clients get.
//!
//! Source: <https://docs.aws.amazon.com/amazondynamodb/latest/APIReference/>

mod access;
mod action;
mod capacity;
mod decode;
mod error;
mod execution;
mod expression;
pub mod formats;
pub mod keys;
pub mod model;
mod number;
mod page;
mod requests;
mod response;
mod schema;
mod search;
pub mod tables;
#[cfg(test)]
mod tests;
pub mod transfers;
mod value;

pub use self::access::TableAccess;
pub use self::action::{ItemAction, ItemChange};
pub use self::capacity::index_write_units;
pub use self::decode::{decode, decode_members, decode_unmodeled, decoded_size, input_shape};
pub use self::error::RequestError;
pub use self::execution::{Execution, ReadUnits, Step};
pub use self::number::Number;
pub use self::page::ResultPage;
pub use self::requests::{DataRequest, ItemRequest};
pub use self::schema::{Index, IndexDefinition, IndexEntry, IndexKind, TableSchema};
pub use self::search::{SearchPlan, SearchRequest};
pub use self::value::{AttributeValue, Item, Scalar, ScalarType, StoredItem};

type Result<T, E = RequestError> = std::result::Result<T, E>;
