//! Routes a path to the most specific resource that has the method. A literal segment takes
//! precedence over `{variable}`, which takes precedence over `{proxy+}`.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-method-settings-method-request.html>

use std::collections::BTreeMap;
use std::sync::Arc;

use hearth_aws_protocol::proxy::request::percent_decoded;
use serde_json::{Map, Value};

use super::program::{Method, Resource};

/// The resources below a path segment.
#[derive(Debug, Default)]
pub(super) struct RouteTree {
    resource: Option<Arc<Resource>>,
    names: BTreeMap<String, Self>,
    /// The child for a `{variable}` segment, with the variable's name.
    variable: Option<(String, Box<Self>)>,
    /// The resource for a greedy segment such as `{proxy+}`, with the variable's name.
    rest: Option<(String, Arc<Resource>)>,
}

/// The method of a request, and the values of the variables in its path.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) resource: Arc<Resource>,
    pub(super) method: Arc<Method>,
    pub(super) parameters: Map<String, Value>,
}

impl RouteTree {
    /// Adds a resource by its path.
    pub(super) fn add(&mut self, resource: Arc<Resource>) {
        let path = resource.path.clone();
        let mut at = self;
        for part in parts(&path) {
            let variable = part
                .strip_prefix('{')
                .and_then(|part| part.strip_suffix('}'));
            at = match variable {
                None => at.names.entry(part.to_owned()).or_default(),
                Some(name) if name.ends_with('+') => {
                    at.rest = Some((name.trim_end_matches('+').to_owned(), resource));
                    return;
                }
                Some(name) => {
                    let new = || (name.to_owned(), Box::default());
                    &mut at.variable.get_or_insert_with(new).1
                }
            };
        }
        at.resource = Some(resource);
    }

    /// Finds a method by resource id instead of by path.
    pub(super) fn find_by_resource_id(&self, id: &str, method: &str) -> Option<Route> {
        let rest = self.rest.as_ref().map(|(_, resource)| resource);
        let mut segments = self.resource.iter().chain(rest);
        if let Some(resource) = segments.find(|resource| resource.id == id) {
            return found(resource, method);
        }
        let variable = self.variable.iter().map(|(_, next)| &**next);
        let mut below = self.names.values().chain(variable);
        below.find_map(|next| next.find_by_resource_id(id, method))
    }

    /// Finds the method of a request.
    pub(super) fn find(&self, method: &str, path: &str) -> Option<Route> {
        // Leading and trailing slashes are ignored.
        let path = path.trim_start_matches('/');
        let path = path.strip_suffix('/').unwrap_or(path);
        self.find_in_subtree(method, Some(path).filter(|path| !path.is_empty()))
    }

    /// Finds the method below this segment. `path` is the rest of the path.
    fn find_in_subtree(&self, method: &str, path: Option<&str>) -> Option<Route> {
        let Some(path) = path else {
            return found(self.resource.as_ref()?, method);
        };
        let (part, rest) = match path.split_once('/') {
            Some((part, rest)) => (part, Some(rest)),
            None => (path, None),
        };
        // Also try the percent-decoded segment. Otherwise an encoded name would fall through to a
        // `{variable}` resource, which may have a different authorizer.
        let decoded = || self.names.get(&percent_decoded(part.as_bytes()));
        let by_name = self.names.get(part).or_else(decoded);
        if let Some(route) = by_name.and_then(|next| next.find_in_subtree(method, rest)) {
            return Some(route);
        }
        if let Some((name, next)) = self.variable.as_ref().filter(|_| !part.is_empty())
            && let Some(mut route) = next.find_in_subtree(method, rest)
        {
            route.parameters.insert(name.clone(), part.into());
            return Some(route);
        }
        let (name, resource) = self.rest.as_ref()?;
        let mut route = found(resource, method)?;
        route.parameters.insert(name.clone(), path.into());
        Some(route)
    }
}

fn parts(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|part| !part.is_empty())
}

fn found(resource: &Arc<Resource>, method: &str) -> Option<Route> {
    let methods = &resource.methods;
    let method = methods.get(method).or_else(|| methods.get("ANY"))?;
    Some(Route {
        resource: Arc::clone(resource),
        method: Arc::clone(method),
        parameters: Map::new(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn routes(resources: &[(&str, &str)]) -> RouteTree {
        let mut routes = RouteTree::default();
        for (path, method) in resources {
            let methods = [((*method).to_owned(), Arc::default())].into();
            routes.add(Arc::new(Resource {
                id: String::new(),
                path: (*path).to_owned(),
                methods,
            }));
        }
        routes
    }

    /// The cases that combine `{proxy+}` with literal resources come from LocalStack's tests, which
    /// ran on AWS.
    #[test]
    fn the_most_exact_resource_with_the_method_responds() {
        let routes = routes(&[
            ("/", "GET"),
            ("/test", "POST"),
            ("/test/any", "ANY"),
            ("/{proxy+}", "OPTIONS"),
            ("/pets/{id}", "GET"),
            ("/pets/{id}/toys/{toy}", "GET"),
        ]);
        for (method, path, expected) in [
            ("GET", "/", Some(("/", json!({})))),
            ("POST", "/test", Some(("/test", json!({})))),
            ("POST", "//test/", Some(("/test", json!({})))),
            (
                "OPTIONS",
                "/test",
                Some(("/{proxy+}", json!({ "proxy": "test" }))),
            ),
            ("OPTIONS", "/test/any", Some(("/test/any", json!({})))),
            ("POST", "/t%65st", Some(("/test", json!({})))),
            ("GET", "/test", None),
            (
                "GET",
                "/pets/a%2Fb",
                Some(("/pets/{id}", json!({ "id": "a%2Fb" }))),
            ),
            (
                "GET",
                "/pets/1/toys/2",
                Some(("/pets/{id}/toys/{toy}", json!({ "id": "1", "toy": "2" }))),
            ),
            (
                "OPTIONS",
                "/pets/1//x/",
                Some(("/{proxy+}", json!({ "proxy": "pets/1//x" }))),
            ),
            ("GET", "/pets", None),
        ] {
            let found = routes.find(method, path);
            let found = found.map(|route| (route.resource.path.clone(), route.parameters.into()));
            let expected = expected.map(|(path, parameters)| (path.to_owned(), parameters));
            assert_eq!(found, expected, "{method} {path}");
        }
    }
}
