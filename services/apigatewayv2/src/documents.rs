//! The stored documents.
//!
//! An API has one document with its settings and one with its definition: routes, integrations,
//! authorizers and models. Each change of an API rewrites the definition. So the revision of that
//! document guards the API's stages and deployments.
//!
//! A deployment is a copy of the definition. Gateways watch settings, stages, deployments and
//! domains, so that a request to an API contacts no controller.

use std::collections::BTreeMap;
use std::io::Read as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::read::DeflateDecoder;
use hearth_apigateway_shared::deflate::deflate;
use hearth_apigateway_shared::roles::RoleUses;
use hearth_kit::{DocumentType, StoredDocument, WatchedDocument};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::program::CompiledDeployment;
use crate::settings::{ApiSettingsView, DomainView, StageView};

/// The maximum size of a definition, in bytes of JSON. The limit is Hearth's own, and several times
/// what AWS's quotas allow.
const DEFINITION_MAX_BYTES: u64 = 8 << 20;

/// A resource's members, keyed by their names in AWS's model.
pub(crate) type MemberMap = Map<String, Value>;

/// The settings of an API. The document has the API's ID as its name, and the API's tags.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Api(pub(crate) MemberMap);

impl DocumentType for Api {
    const KIND: &'static str = "apigatewayv2/api";
}

impl WatchedDocument for Api {
    type View = ApiSettingsView;

    fn view(found: StoredDocument<Self>) -> ApiSettingsView {
        ApiSettingsView::new(found.name, &found.value.0)
    }

    fn ids(view: &ApiSettingsView) -> Vec<String> {
        vec![view.id.clone()]
    }
}

/// A stage. The name of the document is `API/STAGE`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Stage(pub(crate) MemberMap);

impl DocumentType for Stage {
    const KIND: &'static str = "apigatewayv2/stage";
}

impl WatchedDocument for Stage {
    type View = StageView;

    fn view(found: StoredDocument<Self>) -> StageView {
        StageView::new(&found.value.0)
    }
}

/// A custom domain with its mappings. The name of the document is the domain.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Domain {
    pub(crate) members: MemberMap,
    /// The mappings by their IDs.
    pub(crate) mappings: BTreeMap<String, MemberMap>,
}

impl DocumentType for Domain {
    const KIND: &'static str = "apigatewayv2/domain";
}

impl WatchedDocument for Domain {
    type View = DomainView;

    fn view(found: StoredDocument<Self>) -> DomainView {
        DomainView::new(found.name, found.value.mappings.values())
    }

    fn ids(view: &DomainView) -> Vec<String> {
        vec![view.name.clone()]
    }
}

/// A deployment. The name of the document is `API/DEPLOYMENT`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Deployment {
    pub(crate) members: MemberMap,
    /// The definition at the time of the deployment.
    pub(crate) definition: Definition,
}

impl DocumentType for Deployment {
    const KIND: &'static str = "apigatewayv2/deployment";
}

impl WatchedDocument for Deployment {
    type View = CompiledDeployment;

    fn view(found: StoredDocument<Self>) -> CompiledDeployment {
        CompiledDeployment::new(&found.value.definition)
    }
}

/// The kind of a part of an API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum PartKind {
    Authorizer,
    Integration,
    /// An integration response. Its ID is prefixed with its integration's ID:
    /// `INTEGRATION/RESPONSE`.
    IntegrationResponse,
    Model,
    Route,
    /// A route response. Its ID is prefixed with its route's ID: `ROUTE/RESPONSE`.
    RouteResponse,
}

/// The parts of one kind, by ID.
pub(crate) type PartsById = BTreeMap<String, MemberMap>;

/// The definition of an API. It is stored compressed. The name of the document is the API's ID.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Definition(BTreeMap<PartKind, PartsById>);

impl DocumentType for Definition {
    const KIND: &'static str = "apigatewayv2/definition";
}

/// The error for a definition that is too large or corrupt.
#[derive(Debug, thiserror::Error)]
#[error("the definition of an API cannot be read")]
pub(crate) struct InvalidDefinitionError;

impl TryFrom<String> for Definition {
    type Error = InvalidDefinitionError;

    fn try_from(stored: String) -> Result<Self, InvalidDefinitionError> {
        let packed = STANDARD
            .decode(stored)
            .map_err(|_| InvalidDefinitionError)?;
        let reader = DeflateDecoder::new(&packed[..]).take(DEFINITION_MAX_BYTES);
        let parts = serde_json::from_reader(reader).map_err(|_| InvalidDefinitionError)?;
        Ok(Self(parts))
    }
}

impl From<Definition> for String {
    fn from(definition: Definition) -> Self {
        STANDARD.encode(deflate(&definition.to_json()).expect("compression in memory cannot fail"))
    }
}

impl Definition {
    /// Returns the parts of a kind.
    pub(crate) fn all(
        &self,
        kind: PartKind,
    ) -> impl Iterator<Item = (&String, &MemberMap)> + Clone {
        self.0.get(&kind).into_iter().flatten()
    }

    /// Returns the parts of a kind, for modification.
    pub(crate) fn parts(&mut self, kind: PartKind) -> &mut PartsById {
        self.0.entry(kind).or_default()
    }

    pub(crate) fn part(&self, kind: PartKind, id: &str) -> Option<&MemberMap> {
        self.0.get(&kind)?.get(id)
    }

    /// Returns the integrations and authorizers that have a role.
    pub(crate) fn role_uses(&self) -> RoleUses {
        let mut uses = RoleUses::default();
        for kind in [PartKind::Authorizer, PartKind::Integration] {
            for (id, part) in self.all(kind) {
                uses.add(format!("{kind:?}/{id}"), part);
            }
        }
        uses
    }

    /// Whether the definition's JSON is below `DEFINITION_MAX_BYTES`. A larger one could be stored,
    /// but not read back.
    pub(crate) fn fits(&self) -> bool {
        u64::try_from(self.to_json().len()).is_ok_and(|bytes| bytes < DEFINITION_MAX_BYTES)
    }

    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&self.0).expect("all keys of a definition are strings")
    }
}

/// Returns a string member.
pub(crate) fn text<'a>(object: &'a MemberMap, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str()
}

/// Returns the strings of a list member.
pub(crate) fn texts(value: Option<&Value>) -> Vec<String> {
    let list = value.and_then(Value::as_array).into_iter().flatten();
    list.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns the strings of a map member.
pub(crate) fn pairs(value: Option<&Value>) -> BTreeMap<String, String> {
    let map = value.and_then(Value::as_object).into_iter().flatten();
    let pairs = map.filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())));
    pairs.collect()
}
