//! Temporary credentials: the content of a session token, and how it is encrypted. Gateways issue
//! the credentials of AssumeRole, and controllers issue those of functions' roles. Gateways read
//! both.
//!
//! This module also has the keys that sign identity tokens, with which a controller proves a
//! function's identity to services outside the cluster.
//!
//! It does not decide which caller gets which credentials, or what they allow.

mod cluster_key;
mod identity;
mod master_key;
mod session;
mod vault;

pub use cluster_key::{ClusterKey, KeyPurpose};
pub use identity::{IDENTITY_ALGORITHM, IdentityKey, PublicKey};
pub use master_key::{KeyRing, KeySet, MasterKey, MasterKeyError};
pub use session::{Session, SessionOwner, TemporaryCredentials, new_key_id, new_secret};
pub use vault::Vault;
pub(crate) use vault::derived;
