//! Amazon API Gateway, version 2: HTTP and WebSocket APIs.
//!
//! This file is the table of operations. `documents` has the stored types. `families` lists the
//! parts of an API, such as routes, and `parts` has their operations. `frontend` serves the requests
//! to the APIs themselves, and `sockets` has the open connections of WebSocket APIs.

mod access;
mod apis;
mod change;
mod cloudformation;
mod deployments;
mod documents;
mod domains;
mod families;
mod frontend;
pub mod model;
mod openapi;
mod parts;
mod program;
mod responses;
mod rules;
mod settings;
mod sockets;
mod stages;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use hearth_apigateway_shared::access_log::{self, AccessLogs};
use hearth_aws_protocol::model::Model;
use hearth_kit::Service;

/// The API as AWS's model describes it.
static MODEL: LazyLock<Model> = LazyLock::new(|| Model::read(include_str!("../model.json")));

/// Returns the service with its operations and their handlers.
pub fn service() -> Service {
    let service = Service::new(&MODEL, |_, _, _| Vec::new())
        .with_provider(&cloudformation::PROVIDER)
        .with_authorizer(hearth_apigateway_shared::access::authorize)
        .with_resource_tags(access::tags)
        .with_watched::<documents::Api>()
        .with_watched::<documents::Stage>()
        .with_watched::<documents::Deployment>()
        .with_watched::<documents::Domain>()
        .with_frontend(frontend::http_frontend())
        .with_periodic_task(sockets::connections::remove_stale_connections)
        .with_component::<sockets::connections::OpenConnectionRegistry>()
        .with_component::<AccessLogs>()
        .with_background_task(access_log::work)
        .on_each(&families::CREATE, parts::create)
        .on_each(&families::GET, parts::get)
        .on_each(&families::LIST, parts::get_all)
        .on_each(&families::UPDATE, parts::update)
        .on_each(&families::DELETE, parts::delete);
    on_domains(on_stages(service))
        .on_each(&["CreateApi"], apis::create)
        .on_each(&["GetApi"], apis::get)
        .on_each(&["GetApis"], apis::get_all)
        .on_each(&["UpdateApi"], apis::update)
        .on_each(&["DeleteApi"], apis::delete)
        .on_each(&["DeleteCorsConfiguration"], apis::delete_cors)
        .on_each(&["DeleteRouteRequestParameter"], parts::delete_parameter)
        .on_each(&["ImportApi"], openapi::import)
        .on_each(&["ReimportApi"], openapi::reimport)
        .on_each(&["ExportApi"], openapi::export)
        .on_tags(
            &["TagResource", "UntagResource", "GetTags"],
            apis::TAGS,
            |cx, request| Box::pin(apis::tags(cx, request)),
        )
}

fn on_stages(service: Service) -> Service {
    service
        .on_each(&["CreateStage"], stages::create)
        .on_each(&["GetStage"], stages::get)
        .on_each(&["GetStages"], stages::get_all)
        .on_each(&["UpdateStage"], stages::update)
        .on_each(&["DeleteStage"], stages::delete)
        .on_each(&["ResetAuthorizersCache"], stages::reset_authorizers)
        .on_each(
            &["DeleteAccessLogSettings"],
            stages::delete_access_log_settings,
        )
        .on_each(&["DeleteRouteSettings"], stages::delete_route_settings)
        .on_each(&["CreateDeployment"], deployments::create)
        .on_each(&["GetDeployment"], deployments::get)
        .on_each(&["GetDeployments"], deployments::get_all)
        .on_each(&["UpdateDeployment"], deployments::update)
        .on_each(&["DeleteDeployment"], deployments::delete)
}

fn on_domains(service: Service) -> Service {
    service
        .on_each(&["CreateDomainName"], domains::create)
        .on_each(&["GetDomainName"], domains::get)
        .on_each(&["GetDomainNames"], domains::get_all)
        .on_each(&["UpdateDomainName"], domains::update)
        .on_each(&["DeleteDomainName"], domains::delete)
        .on_each(&["CreateApiMapping"], domains::create_mapping)
        .on_each(&["GetApiMapping"], domains::get_mapping)
        .on_each(&["GetApiMappings"], domains::get_mappings)
        .on_each(&["UpdateApiMapping"], domains::update_mapping)
        .on_each(&["DeleteApiMapping"], domains::delete_mapping)
}
