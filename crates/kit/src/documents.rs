//! Typed access to the document store: a service reads and writes its documents as its own Rust
//! types.

use std::collections::BTreeMap;

use hearth_aws_protocol::codes;
use hearth_core::ids::AccountId;
pub use hearth_core::store::DocumentType;
use hearth_core::store::{
    Document, DocumentContent, DocumentWrite, Key, KeyPrefix, Secret, Transaction, TransactionCheck,
};

use crate::{Error, secret_members};

/// A document read from the store, with its metadata.
#[derive(Clone, derive_more::Debug)]
// The debug output omits the secret part and also the value, because the value may have secret
// members.
#[debug("StoredDocument {{ name: {name:?}, revision: {revision:?}, tags: {tags:?}, .. }}")]
pub struct StoredDocument<T> {
    /// The document's name, which is unique within its kind.
    pub name: String,
    /// The document's revision at the time it was read.
    pub revision: u64,
    /// The document's deserialized content.
    pub value: T,
    pub tags: BTreeMap<String, String>,
    /// The document's secret part in plaintext. For a type with secret members
    /// ([`DocumentType::SECRET`]), the secret part is merged into `value` instead.
    pub secret: Option<String>,
}

impl<T: DocumentType> StoredDocument<T> {
    pub(crate) fn read(key: Key, document: Document) -> Result<Self, Error> {
        let unreadable = |text: String| Error::new(codes::INTERNAL_FAILURE, text);
        let DocumentContent {
            schema,
            tags,
            body,
            secret,
            blobs: _,
        } = document.content;
        if schema > T::SCHEMA {
            return Err(unreadable(format!(
                "A later release of Hearth wrote this {}. Finish the upgrade of this gateway.",
                T::KIND
            )));
        }
        let mut secret = match secret {
            None => None,
            Some(Secret::Plain(plain)) => Some(plain),
            Some(Secret::Sealed(_)) => {
                return Err(unreadable(
                    "The controllers lack the key that this value is encrypted with.".to_owned(),
                ));
            }
        };
        let value = secret_members::join(&body, &mut secret).map_err(|error| {
            unreadable(format!("A stored {} cannot be read.", T::KIND)).with_source(error)
        })?;
        Ok(Self {
            name: key.name,
            revision: document.revision,
            value,
            tags,
            secret,
        })
    }

    pub(crate) fn read_all(documents: Vec<(Key, Document)>) -> Result<Vec<Self>, Error> {
        // A loop is a fraction of the code of `collect`, and this is compiled for each type.
        let mut found = Vec::with_capacity(documents.len());
        for (key, document) in documents {
            found.push(Self::read(key, document)?);
        }
        Ok(found)
    }

    fn key(&self) -> Key {
        Key::new(T::KIND, &self.name)
    }
}

/// A builder for a handler's transaction on documents. Each precondition may have an error
/// attached. If a precondition fails, the caller gets its error, or the handler retries if it has
/// none.
#[derive(Debug)]
pub struct TransactionBuilder {
    transaction: Transaction,
    rejections: Vec<Option<Error>>,
}

impl TransactionBuilder {
    pub(crate) fn new(account: AccountId) -> Self {
        let (checks, writes) = (Vec::new(), Vec::new());
        Self {
            transaction: Transaction {
                account,
                checks,
                writes,
            },
            rejections: Vec::new(),
        }
    }

    /// Returns the finished transaction, so that the caller can commit it together with a change to
    /// a Lambda function.
    pub fn into_transaction(self) -> Transaction {
        self.transaction
    }

    pub(crate) fn into_parts(self) -> (Transaction, Vec<Option<Error>>) {
        (self.transaction, self.rejections)
    }

    fn check(&mut self, check: TransactionCheck, rejection: Option<Error>) {
        self.transaction.checks.push(check);
        self.rejections.push(rejection);
    }

    /// Adds the precondition that the document has not changed since it was read.
    pub fn unchanged<T: DocumentType>(&mut self, found: &StoredDocument<T>) {
        self.check(
            TransactionCheck::Revision(found.key(), found.revision),
            None,
        );
    }

    /// Adds the precondition that a document has a revision, or with `None` that it does not exist.
    pub fn require_revision<T: DocumentType>(&mut self, name: &str, revision: Option<u64>) {
        let key = Key::new(T::KIND, name);
        let check = match revision {
            Some(revision) => TransactionCheck::Revision(key, revision),
            None => TransactionCheck::Absent(key),
        };
        self.check(check, None);
    }

    /// Adds the precondition that fewer than `max` documents have a name that starts with `prefix`.
    pub fn require_fewer_than<T: DocumentType>(
        &mut self,
        prefix: &str,
        max: u32,
        rejection: Error,
    ) {
        let prefix = KeyPrefix::new(T::KIND, prefix);
        self.check(TransactionCheck::Fewer(prefix, max), Some(rejection));
    }

    /// Adds the precondition that no document's name starts with `prefix`.
    pub fn require_none<T: DocumentType>(&mut self, prefix: &str, rejection: Error) {
        let prefix = KeyPrefix::new(T::KIND, prefix);
        self.check(TransactionCheck::Empty(prefix), Some(rejection));
    }

    /// Adds the precondition that no Lambda function of the account refers to this ARN. The
    /// precondition has no error attached, so use it only in a handler that has already queried for
    /// such functions.
    pub fn unused(&mut self, arn: &str) {
        self.check(TransactionCheck::Unused(arn.to_owned()), None);
    }

    /// Adds the same precondition as [`Self::unused`], but fails with `rejection` instead of
    /// retrying. This is for a handler that has not queried the functions first.
    pub fn unused_or(&mut self, arn: &str, rejection: Error) {
        self.check(TransactionCheck::Unused(arn.to_owned()), Some(rejection));
    }

    /// Creates a document that did not exist when the handler checked.
    ///
    /// # Errors
    /// The value cannot be serialized as JSON.
    pub fn create<T: DocumentType>(&mut self, new: NewDocument<'_, T>) -> Result<(), Error> {
        self.check(TransactionCheck::Absent(Key::new(T::KIND, new.name)), None);
        self.write(new)
    }

    /// Replaces a document, if it has not changed since it was read.
    ///
    /// # Errors
    /// The value cannot be serialized as JSON.
    pub fn replace<T: DocumentType>(&mut self, found: &StoredDocument<T>) -> Result<(), Error> {
        self.unchanged(found);
        self.write(NewDocument {
            name: &found.name,
            value: &found.value,
            tags: &found.tags,
            secret: found.secret.as_deref(),
        })
    }

    /// Writes a document, even if there is one with this name.
    ///
    /// # Errors
    /// The value cannot be serialized as JSON.
    pub fn write<T: DocumentType>(&mut self, new: NewDocument<'_, T>) -> Result<(), Error> {
        let (body, secret) = secret_members::split(new.value).map_err(|error| {
            let text = format!("A {} cannot be stored.", T::KIND);
            Error::new(codes::INTERNAL_FAILURE, text).with_source(error)
        })?;
        let secret = secret.or_else(|| new.secret.map(str::to_owned));
        let content = DocumentContent {
            schema: T::SCHEMA,
            tags: new.tags.clone(),
            body,
            secret: secret.map(Secret::Plain),
            blobs: new.value.blobs(),
        };
        self.transaction.writes.push(DocumentWrite {
            key: Key::new(T::KIND, new.name),
            content: Some(content),
        });
        Ok(())
    }

    /// Deletes a document, if it has not changed since it was read.
    pub fn delete<T: DocumentType>(&mut self, found: &StoredDocument<T>) {
        self.unchanged(found);
        self.remove::<T>(&found.name);
    }

    /// Deletes documents of any kind.
    pub(crate) fn remove_keys(&mut self, keys: &[Key]) {
        let writes = keys
            .iter()
            .cloned()
            .map(|key| DocumentWrite { key, content: None });
        self.transaction.writes.extend(writes);
    }

    /// Deletes a document by name, without reading it and without checking its revision. The caller
    /// is expected to check another document that guards this one in the same transaction.
    pub fn remove<T: DocumentType>(&mut self, name: &str) {
        self.transaction.writes.push(DocumentWrite {
            key: Key::new(T::KIND, name),
            content: None,
        });
    }
}

/// A document to write.
#[derive(Clone, Copy, derive_more::Debug)]
// The debug output omits the secret part and also the value, because the value may have secret
// members.
#[debug("NewDocument {{ name: {name:?}, tags: {tags:?}, .. }}")]
pub struct NewDocument<'a, T> {
    /// The document's name, which is unique within its kind.
    pub name: &'a str,
    /// The document's content.
    pub value: &'a T,
    pub tags: &'a BTreeMap<String, String>,
    /// The document's secret part, in plaintext.
    pub secret: Option<&'a str>,
}

impl<'a, T> NewDocument<'a, T> {
    /// Creates a document without tags and without a secret part.
    pub fn new(name: &'a str, value: &'a T) -> Self {
        static NO_TAGS: BTreeMap<String, String> = BTreeMap::new();
        Self {
            name,
            value,
            tags: &NO_TAGS,
            secret: None,
        }
    }

    /// Sets the tags.
    #[must_use]
    pub fn with_tags(self, tags: &'a BTreeMap<String, String>) -> Self {
        Self { tags, ..self }
    }

    /// Sets the secret part.
    #[must_use]
    pub fn with_secret(mut self, secret: &'a str) -> Self {
        self.secret = Some(secret);
        self
    }
}
