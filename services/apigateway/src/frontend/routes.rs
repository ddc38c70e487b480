//! Routes a path to the most specific resource that has the method. A literal segment takes
//! precedence over `{variable}`, which takes precedence over `{proxy+}`.
//! <https://docs.aws.amazon.com/apigateway/latest/developerguide/api-gateway-method-settings-method-request.html>

use std::sync::Arc;

use hearth_apigateway_shared::paths::{PathTemplate, Routing};
use serde_json::{Map, Value};

use super::program::{Method, Resource};

/// The resources of an API, in the order of precedence.
#[derive(Debug, Default)]
pub(super) struct RouteTable(Vec<(PathTemplate, Arc<Resource>)>);

/// The method of a request, and the values of the variables in its path.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) resource: Arc<Resource>,
    pub(super) method: Arc<Method>,
    pub(super) parameters: Map<String, Value>,
}

impl RouteTable {
    /// Adds a resource by its path.
    pub(super) fn add(&mut self, resource: Arc<Resource>) {
        let template = PathTemplate::new(&resource.path, Routing::Rest);
        let rank = template.rank();
        let at = self.0.partition_point(|(other, _)| other.rank() <= rank);
        self.0.insert(at, (template, resource));
    }

    /// Finds a method by resource id instead of by path.
    pub(super) fn find_by_resource_id(&self, id: &str, method: &str) -> Option<Route> {
        let (_, resource) = self.0.iter().find(|(_, resource)| resource.id == id)?;
        found(resource, method)
    }

    /// Finds the method of a request.
    pub(super) fn find(&self, method: &str, path: &str) -> Option<Route> {
        self.0.iter().find_map(|(template, resource)| {
            let values = template.parameters(path)?.into_iter();
            let mut route = found(resource, method)?;
            route.parameters = values
                .map(|(name, value)| (name, Value::String(value)))
                .collect();
            Some(route)
        })
    }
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

    fn routes(resources: &[(&str, &str)]) -> RouteTable {
        let mut routes = RouteTable::default();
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
            ("/pets/{name}/age", "GET"),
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
            (
                "GET",
                "/pets/a/age",
                Some(("/pets/{name}/age", json!({ "name": "a" }))),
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
