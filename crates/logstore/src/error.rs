//! The errors of opening a store. Errors after that never reach the callers that append events:
//! events that cannot be written are counted and logged instead.

use std::io;
use std::path::PathBuf;

use crate::options::StoreOptionsError;

/// The reason why a store cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The options are not valid.
    #[error("the options of the log store are not valid")]
    Options(#[source] StoreOptionsError),
    /// The file system returned an error.
    #[error("cannot {operation} {}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The path that the operation was for.
        path: PathBuf,
        /// The system's error.
        #[source]
        source: io::Error,
    },
}
