//! The table of the parts of an API: routes, integrations and others. They differ only in names and
//! rules, so the same handlers serve all of them.

use crate::documents::PartKind;

/// A kind of API part, with its AWS names.
#[derive(Debug)]
pub(crate) struct PartFamily {
    pub(crate) kind: PartKind,
    /// The name in operations, such as `Route` in `CreateRoute` and `GetRoutes`.
    pub(crate) name: &'static str,
    /// The name of the member that holds the part's ID, such as `RouteId`.
    pub(crate) id: &'static str,
    /// The kind of the parent part, and the member with the parent's ID.
    pub(crate) parent: Option<(PartKind, &'static str)>,
}

const fn family(kind: PartKind, name: &'static str, id: &'static str) -> PartFamily {
    PartFamily {
        kind,
        name,
        id,
        parent: None,
    }
}

const fn below(family: PartFamily, kind: PartKind, id: &'static str) -> PartFamily {
    PartFamily {
        parent: Some((kind, id)),
        ..family
    }
}

/// All kinds of parts.
pub(crate) static FAMILIES: [PartFamily; 6] = [
    family(PartKind::Authorizer, "Authorizer", "AuthorizerId"),
    family(PartKind::Integration, "Integration", "IntegrationId"),
    below(
        family(
            PartKind::IntegrationResponse,
            "IntegrationResponse",
            "IntegrationResponseId",
        ),
        PartKind::Integration,
        "IntegrationId",
    ),
    family(PartKind::Model, "Model", "ModelId"),
    family(PartKind::Route, "Route", "RouteId"),
    below(
        family(PartKind::RouteResponse, "RouteResponse", "RouteResponseId"),
        PartKind::Route,
        "RouteId",
    ),
];

/// The operations that create a part.
pub(crate) const CREATE: [&str; 6] = [
    "CreateAuthorizer",
    "CreateIntegration",
    "CreateIntegrationResponse",
    "CreateModel",
    "CreateRoute",
    "CreateRouteResponse",
];
/// The operations that return a part.
pub(crate) const GET: [&str; 6] = [
    "GetAuthorizer",
    "GetIntegration",
    "GetIntegrationResponse",
    "GetModel",
    "GetRoute",
    "GetRouteResponse",
];
/// The operations that list parts.
pub(crate) const LIST: [&str; 6] = [
    "GetAuthorizers",
    "GetIntegrations",
    "GetIntegrationResponses",
    "GetModels",
    "GetRoutes",
    "GetRouteResponses",
];
/// The operations that change a part.
pub(crate) const UPDATE: [&str; 6] = [
    "UpdateAuthorizer",
    "UpdateIntegration",
    "UpdateIntegrationResponse",
    "UpdateModel",
    "UpdateRoute",
    "UpdateRouteResponse",
];
/// The operations that delete a part.
pub(crate) const DELETE: [&str; 6] = [
    "DeleteAuthorizer",
    "DeleteIntegration",
    "DeleteIntegrationResponse",
    "DeleteModel",
    "DeleteRoute",
    "DeleteRouteResponse",
];

/// Returns the family of an operation on parts.
pub(crate) fn family_of_operation(operation: &str) -> Option<&'static PartFamily> {
    let verbs = ["Create", "Get", "Update", "Delete"];
    let name = verbs.iter().find_map(|verb| operation.strip_prefix(verb))?;
    let is_named = |family: &&PartFamily| name.trim_end_matches('s') == family.name;
    FAMILIES.iter().find(is_named)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_operation_on_parts_has_a_family() {
        for operations in [CREATE, GET, LIST, UPDATE, DELETE] {
            for operation in operations {
                let family = family_of_operation(operation).expect(operation);
                assert!(crate::MODEL.operation(operation).is_some());
                assert!(operation.contains(family.name));
            }
        }
    }
}
