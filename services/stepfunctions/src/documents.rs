//! The documents of state machines and activities, and the cache of parsed definitions.

use std::sync::{Arc, Weak};

use hearth_core::bounded::cache::{Cache, Weighter};
use hearth_core::store::Blob;
use hearth_kit::durable::Content;
use hearth_kit::{Context, DocumentType, Error, KeyUse, Reservation, StoredDocument};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::language::definition::Definition;
use crate::language::parse::{Diagnostic, PARSING_FACTOR, parse};
use crate::memory::{self, Loads};
use crate::model::{EncryptionConfiguration, LoggingConfiguration, codes};
use crate::names;

/// The memory of the definitions that a gateway caches.
const CACHED_BYTES: usize = 128 << 20;

/// A state machine. Its document has its name and its tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) is_express: bool,
    pub(crate) created_ms: u64,
    /// The id of the current [`Revision`].
    pub(crate) revision: String,
    /// The number of the last version.
    pub(crate) versions: u32,
    /// The number of the last archive segment. The document is rewritten with each change of the
    /// archive, so that its revision identifies the archive's state.
    pub(crate) segments: u32,
    pub(crate) is_deleting: bool,
}

impl DocumentType for Machine {
    const KIND: &'static str = "states/state-machine";
}

impl Machine {
    pub(crate) async fn find(cx: &Context, name: &str) -> Result<StoredDocument<Self>, Error> {
        cx.get(name)
            .await?
            .ok_or_else(|| no_machine(&names::machine_arn(cx, name)))
    }

    /// Reads a state machine that is not being deleted.
    pub(crate) async fn find_active(
        cx: &Context,
        name: &str,
    ) -> Result<StoredDocument<Self>, Error> {
        let found = Self::find(cx, name).await?;
        if found.value.is_deleting {
            Err(deleting(cx, name))
        } else {
            Ok(found)
        }
    }

    pub(crate) fn type_name(&self) -> String {
        if self.is_express {
            "EXPRESS"
        } else {
            "STANDARD"
        }
        .to_owned()
    }
}

pub(crate) fn no_machine(arn: &str) -> Error {
    Error::new(
        codes::STATE_MACHINE_DOES_NOT_EXIST,
        format!("State Machine Does Not Exist: '{arn}'"),
    )
}

pub(crate) fn deleting(cx: &Context, name: &str) -> Error {
    let text = format!(
        "State Machine is being deleted: '{}'",
        names::machine_arn(cx, name)
    );
    Error::new(codes::STATE_MACHINE_DELETING, text)
}

/// The settings of a state machine between two updates. Executions and versions keep theirs. The
/// document has the name `MACHINE:ID`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Revision {
    pub(crate) definition: Content<String>,
    pub(crate) settings: Settings,
    pub(crate) is_express: bool,
    /// Whether this is the first revision, whose id AWS does not show.
    pub(crate) is_initial: bool,
    pub(crate) created_ms: u64,
    /// Since when neither the state machine nor a version has this revision.
    pub(crate) unused_since_ms: Option<u64>,
}

impl DocumentType for Revision {
    const KIND: &'static str = "states/revision";

    fn blobs(&self) -> Vec<Blob> {
        Vec::from_iter(self.definition.blob())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Settings {
    pub(crate) role_arn: String,
    pub(crate) logging: LoggingConfiguration,
    pub(crate) is_traced: bool,
    pub(crate) encryption: Encryption,
}

/// The customer managed key of a state machine or an activity. It controls access to their data. The
/// cluster's own key encrypts it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Encryption(Option<EncryptionConfiguration>);

impl Encryption {
    pub(crate) fn new(given: Option<EncryptionConfiguration>) -> Result<Self, Error> {
        let Some(mut given) = given else {
            return Ok(Self(None));
        };
        let is_managed = given.type_ == "CUSTOMER_MANAGED_KMS_KEY";
        if is_managed != given.kms_key_id.is_some()
            || (!is_managed && given.kms_data_key_reuse_period_seconds.is_some())
        {
            let text = "Invalid Encryption Configuration: the type CUSTOMER_MANAGED_KMS_KEY needs a kmsKeyId, and AWS_OWNED_KEY has no settings";
            return Err(Error::new(codes::INVALID_ENCRYPTION_CONFIGURATION, text));
        }
        if is_managed {
            given.kms_data_key_reuse_period_seconds.get_or_insert(300);
        }
        Ok(Self(Some(given)))
    }

    /// Returns the configuration, if the resource was given one.
    pub(crate) fn shown(&self) -> Option<EncryptionConfiguration> {
        self.0.clone()
    }

    pub(crate) fn is_managed(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|settings| settings.kms_key_id.is_some())
    }

    /// Checks that the caller can use the key for the state machine or activity with this ARN.
    pub(crate) async fn check(
        &self,
        cx: &Context,
        key_use: KeyUse,
        arn: &str,
    ) -> Result<(), Error> {
        let Some(key) = self
            .0
            .as_ref()
            .and_then(|settings| settings.kms_key_id.as_deref())
        else {
            return Ok(());
        };
        let name = if arn.contains(":activity:") {
            "aws:states:activityArn"
        } else {
            "aws:states:stateMachineArn"
        };
        cx.check_key("states", key, key_use, &[(name, arn)])
            .await
            .map_err(|failure| {
                let code = match () {
                    () if failure.is_retryable() => codes::KMS_THROTTLING,
                    () if failure.code.contains("AccessDenied") => codes::KMS_ACCESS_DENIED,
                    () => codes::KMS_INVALID_STATE,
                };
                Error::new(code, failure.message)
            })
    }
}

/// A published version. Its document has the name that [`Version::key`] returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Version {
    pub(crate) number: u32,
    pub(crate) revision: String,
    pub(crate) description: Option<String>,
    pub(crate) created_ms: u64,
}

impl DocumentType for Version {
    const KIND: &'static str = "states/version";
}

impl Version {
    /// Returns a name by which the newest version is first.
    pub(crate) fn key(machine: &str, number: u32) -> String {
        format!("{machine}:{:010}", u32::MAX - number)
    }
}

/// An alias. Its document has the name `MACHINE:ALIAS`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Alias {
    pub(crate) description: Option<String>,
    /// The numbers of one or two versions, with their shares of 100.
    pub(crate) routes: Vec<(u32, i32)>,
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

impl DocumentType for Alias {
    const KIND: &'static str = "states/alias";
}

/// An activity. Its document has its name and its tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Activity {
    pub(crate) created_ms: u64,
    pub(crate) encryption: Encryption,
}

impl DocumentType for Activity {
    const KIND: &'static str = "states/activity";
}

/// A revision with its parsed definition.
#[derive(Debug)]
pub(crate) struct Workflow {
    pub(crate) name: String,
    pub(crate) arn: String,
    pub(crate) revision_id: String,
    pub(crate) revision: Revision,
    pub(crate) text: String,
    pub(crate) definition: Definition,
    /// The reservation that the running executions share.
    pub(crate) memory: Mutex<Weak<Reservation>>,
}

/// The node component with the workflows that were used recently. A revision never changes.
#[derive(Debug, Default)]
pub(crate) struct WorkflowCache(Cache<String, Arc<Workflow>, CACHED_BYTES, BytesWeighter>);

#[derive(Clone, Default)]
struct BytesWeighter;

impl Weighter<String, Arc<Workflow>> for BytesWeighter {
    fn weight(&self, key: &String, workflow: &Arc<Workflow>) -> u64 {
        (key.len() + workflow.bytes()) as u64
    }
}

impl Workflow {
    /// Returns a revision of a state machine.
    pub(crate) async fn load(
        cx: &Context,
        machine: &str,
        revision_id: &str,
    ) -> Result<Arc<Self>, Error> {
        let (cache, name) = (
            &cx.part::<WorkflowCache>().0,
            format!("{machine}:{revision_id}"),
        );
        let key = format!("{}/{name}", cx.account());
        if let Some(workflow) = cache.get(&key) {
            return Ok(workflow);
        }
        let _turn = Loads::turn(cx).await;
        if let Some(workflow) = cache.get(&key) {
            return Ok(workflow);
        }
        let arn = names::machine_arn(cx, machine);
        let revision = cx
            .get::<Revision>(&name)
            .await?
            .ok_or_else(|| no_machine(&arn))?
            .value;
        let text = revision.definition.clone().load(cx).await?;
        let definition = parse_definition(cx, &text, revision.is_express)
            .await?
            .map_err(|all| invalid_definition(&all))?;
        let (name, revision_id) = (machine.to_owned(), revision_id.to_owned());
        let workflow = Arc::new(Self {
            name,
            arn,
            revision_id,
            revision,
            text,
            definition,
            memory: Mutex::default(),
        });
        cache.insert(key, Arc::clone(&workflow));
        Ok(workflow)
    }

    fn bytes(&self) -> usize {
        self.text.len() + self.definition.bytes
    }

    /// Reserves the memory of the definition, for an execution that keeps it from being evicted.
    pub(crate) fn reserve(&self, cx: &Context) -> Result<Arc<Reservation>, Error> {
        let mut shared = self.memory.lock();
        if let Some(reservation) = shared.upgrade() {
            return Ok(reservation);
        }
        let reservation = Arc::new(memory::reserve(cx, self.bytes())?);
        *shared = Arc::downgrade(&reservation);
        Ok(reservation)
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.revision.settings
    }

    /// Returns the revision's id as the API shows it.
    pub(crate) fn shown_revision(&self) -> Option<String> {
        (!self.revision.is_initial).then(|| self.revision_id.clone())
    }

    /// Checks that the caller may read the definition and the data of executions.
    pub(crate) async fn check_readable(&self, cx: &Context) -> Result<(), Error> {
        self.settings()
            .encryption
            .check(cx, KeyUse::Decrypt, &self.arn)
            .await
    }
}

/// Parses a definition, which may have a megabyte of expressions.
pub(crate) async fn parse_definition(
    cx: &Context,
    text: &str,
    is_express: bool,
) -> Result<Result<Definition, Vec<Diagnostic>>, Error> {
    let (text, mut reservation) = (text.to_owned(), cx.reservation());
    let parsing = move || {
        memory::grow_to(&mut reservation, PARSING_FACTOR * text.len())?;
        Ok(parse(&text, is_express))
    };
    cx.compute(parsing).await?
}

pub(crate) fn invalid_definition(diagnostics: &[Diagnostic]) -> Error {
    let texts = diagnostics.iter().take(10).map(
        |Diagnostic {
             code,
             message,
             location,
         }| match location {
            Some(location) => format!("{code}: {message} at {location}"),
            None => format!("{code}: {message}"),
        },
    );
    let text = format!(
        "Invalid State Machine Definition: '{}'",
        texts.collect::<Vec<_>>().join(", ")
    );
    Error::new(codes::INVALID_DEFINITION, text)
}
