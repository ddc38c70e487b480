//! The stored documents of REST APIs, and the gateways' views of them.
//!
//! An API is stored as one document with its settings, plus one chunked value with its definition.
//! A deployment is a document plus a snapshot of those settings and that definition. Client
//! requests are served from the snapshot.

use hearth_kit::{DocumentType, StoredDocument, WatchedDocument};
use serde::{Deserialize, Serialize};

use crate::entity::Entity;
use crate::large_values::{ChunkedValueRef, ValueChunk};

/// A REST API. Its document is named by the API's id and holds its tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RestApi {
    /// The settings, as AWS returns them.
    pub(crate) api: Entity,
    /// The resources, the models and all other parts of the API.
    pub(crate) definition: ChunkedValueRef,
}

impl DocumentType for RestApi {
    const KIND: &'static str = "apigateway/api";
}

/// The settings of an API that take effect immediately. All other settings take effect only through
/// a deployment.
#[derive(Debug)]
pub(crate) struct ApiEndpoint {
    id: String,
    /// Whether only VPC endpoints may reach the API.
    pub(crate) is_private: bool,
}

impl WatchedDocument for RestApi {
    type View = ApiEndpoint;

    fn view(found: StoredDocument<Self>) -> ApiEndpoint {
        let endpoint = found.value.api.get("endpointConfiguration");
        ApiEndpoint {
            is_private: endpoint.is_some_and(|endpoint| endpoint["types"][0] == "PRIVATE"),
            id: found.name,
        }
    }

    fn ids(view: &ApiEndpoint) -> Vec<String> {
        vec![view.id.clone()]
    }
}

impl WatchedDocument for ValueChunk {
    type View = crate::frontend::ChunkView;

    fn view(found: StoredDocument<Self>) -> Self::View {
        crate::frontend::ChunkView::new(found.value)
    }
}

/// A deployment. Its document is `API/DEPLOYMENT`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Deployment {
    /// The deployment, as AWS returns it.
    pub(crate) deployment: Entity,
    /// The API at the time of the deployment.
    pub(crate) snapshot: ChunkedValueRef,
}

impl DocumentType for Deployment {
    const KIND: &'static str = "apigateway/deployment";
}

/// Defines a document type that wraps an entity in AWS's response format. The gateways' mirrored
/// view of the document is the same entity.
macro_rules! stored {
    ($($(#[$doc:meta])* $name:ident = $kind:literal;)+) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Serialize, Deserialize)]
        #[serde(transparent)]
        pub(crate) struct $name(pub(crate) Entity);

        impl DocumentType for $name {
            const KIND: &'static str = $kind;
        }

        impl WatchedDocument for $name {
            type View = Entity;

            fn view(found: StoredDocument<Self>) -> Entity {
                found.value.0
            }
        }
    )+};
}

stored! {
    /// An API key. Its document is named by the key's id, and its secret part is the key itself.
    ApiKey = "apigateway/key";
    /// Maps an API key's value to its id. The document is named by the SHA-256 of the value.
    KeyValue = "apigateway/key-value";
    /// A usage plan. Its document is named by the plan's id.
    UsagePlan = "apigateway/plan";
    /// An API key of a usage plan. Its document is `KEY/PLAN`.
    PlanKey = "apigateway/plan-key";
    /// The settings of an account for API Gateway. Its document is `account`.
    Account = "apigateway/account";
    /// The API at a path of a custom domain. Its document is `DOMAIN/PATH`.
    BasePath = "apigateway/base-path";
}

/// A stage. Its document is `API/STAGE`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Stage(pub(crate) Entity);

impl DocumentType for Stage {
    const KIND: &'static str = "apigateway/stage";
}

/// The view of a stage is its entity plus a `revision` member with the document's revision.
impl WatchedDocument for Stage {
    type View = Entity;

    fn view(found: StoredDocument<Self>) -> Entity {
        let mut stage = found.value.0;
        stage.set("revision", found.revision);
        stage
    }
}

/// A custom domain name. Its document is named by the domain.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Domain(pub(crate) Entity);

impl DocumentType for Domain {
    const KIND: &'static str = "apigateway/domain";
}

impl WatchedDocument for Domain {
    type View = String;

    fn view(found: StoredDocument<Self>) -> String {
        found.name
    }

    fn ids(view: &String) -> Vec<String> {
        vec![view.clone()]
    }
}
