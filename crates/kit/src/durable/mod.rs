//! The engine of durable executions, on which durable functions and workflows run.
//!
//! An execution is a document and a journal. Any gateway may change it, in one transaction that a
//! concurrent change rejects. Jobs in the message log make it progress.
//!
//! - [`Execution`], [`change`]: the cycle of reading, deciding and committing.
//! - [`journal`]: the entries of an execution, in pages.
//! - [`Content`], [`EncryptedBlob`]: values that are too large for a document.
//! - [`jobs`]: leased work, which another gateway takes over if its own fails.

mod content;
pub mod jobs;
pub mod journal;
mod store;

pub use content::{Content, EncryptedBlob, INLINE_MAX_BYTES};
pub use store::{ChangeError, Execution, ExecutionStore, change, create};
