//! The service `hearth.v1.Functions`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hearth_proto::v1 as pb;
use pb::functions_server::Functions as Service;
use serde_json::{Map, Value, json};
use tonic::{Request, Response};

use super::call::{Call, Reply};
use super::json::{list, map, number, text, time};
use super::request::AwsRequest;

/// The implementation of the gRPC service `hearth.v1.Functions`.
#[derive(Debug)]
pub(crate) struct FunctionsService;

#[deny(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl Service for FunctionsService {
    async fn create_function(
        &self,
        request: Request<pb::CreateFunctionRequest>,
    ) -> Reply<pb::Function> {
        let (call, input) = Call::split(request)?;
        let package_type = (!input.image_uri.is_empty()).then_some("Image");
        let request = AwsRequest::lambda("CreateFunction")
            .text("FunctionName", input.name)
            .optional("PackageType", package_type)
            .member("Code", code(input.zip_file, input.image_uri))
            .text("Runtime", input.runtime)
            .text("Handler", input.handler)
            .text("Role", input.role)
            .text("Description", input.description)
            .number("Timeout", input.timeout_s)
            .number("MemorySize", input.memory_mib)
            .optional("Tags", (!input.tags.is_empty()).then(|| json!(input.tags)))
            .optional("Environment", input.environment.map(environment))
            .optional("ImageConfig", input.image_config.map(image_config));
        let output = call.json(request).await?;
        Ok(Response::new(function(&output)))
    }

    async fn get_function(&self, request: Request<pb::GetFunctionRequest>) -> Reply<pb::Function> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("GetFunction").text("FunctionName", input.name);
        let output = call.json(request).await?;
        Ok(Response::new(pb::Function {
            reserved_concurrency: reserved(&output["Concurrency"]),
            tags: map(&output["Tags"], text),
            image_uri: text(&output["Code"]["ImageUri"]),
            resolved_image_uri: text(&output["Code"]["ResolvedImageUri"]),
            ..function(&output["Configuration"])
        }))
    }

    async fn list_functions(
        &self,
        request: Request<pb::ListFunctionsRequest>,
    ) -> Reply<pb::ListFunctionsResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("ListFunctions").page(input.page_size, input.page_token);
        let output = call.json(request).await?;
        Ok(Response::new(pb::ListFunctionsResponse {
            functions: list(&output["Functions"], function),
            next_page_token: text(&output["NextMarker"]),
        }))
    }

    async fn update_function_code(
        &self,
        request: Request<pb::UpdateFunctionCodeRequest>,
    ) -> Reply<pb::Function> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("UpdateFunctionCode")
            .text("FunctionName", input.name)
            .text("RevisionId", input.revision_id)
            .members(code(input.zip_file, input.image_uri));
        let output = call.json(request).await?;
        Ok(Response::new(function(&output)))
    }

    async fn update_function_configuration(
        &self,
        request: Request<pb::UpdateFunctionConfigurationRequest>,
    ) -> Reply<pb::Function> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("UpdateFunctionConfiguration")
            .text("FunctionName", input.name)
            .text("RevisionId", input.revision_id)
            .optional("Runtime", input.runtime)
            .optional("Handler", input.handler)
            .optional("Role", input.role)
            .optional("Description", input.description)
            .optional("Timeout", input.timeout_s)
            .optional("MemorySize", input.memory_mib)
            .optional("Environment", input.environment.map(environment))
            .optional("ImageConfig", input.image_config.map(image_config));
        let output = call.json(request).await?;
        Ok(Response::new(function(&output)))
    }

    async fn delete_function(
        &self,
        request: Request<pb::DeleteFunctionRequest>,
    ) -> Reply<pb::DeleteFunctionResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("DeleteFunction").text("FunctionName", input.name);
        call.json(request).await?;
        Ok(Response::new(pb::DeleteFunctionResponse {}))
    }

    async fn publish_version(
        &self,
        request: Request<pb::PublishVersionRequest>,
    ) -> Reply<pb::PublishVersionResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("PublishVersion")
            .text("FunctionName", input.function_name)
            .text("Description", input.description)
            .text("CodeSha256", input.code_sha256)
            .text("RevisionId", input.revision_id);
        let output = call.json(request).await?;
        Ok(Response::new(pb::PublishVersionResponse {
            function: Some(function(&output)),
        }))
    }

    async fn list_versions_by_function(
        &self,
        request: Request<pb::ListVersionsByFunctionRequest>,
    ) -> Reply<pb::ListVersionsByFunctionResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("ListVersionsByFunction")
            .text("FunctionName", input.function_name)
            .page(input.page_size, input.page_token);
        let output = call.json(request).await?;
        Ok(Response::new(pb::ListVersionsByFunctionResponse {
            versions: list(&output["Versions"], function),
            next_page_token: text(&output["NextMarker"]),
        }))
    }

    async fn create_alias(
        &self,
        request: Request<pb::CreateAliasRequest>,
    ) -> Reply<pb::CreateAliasResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("CreateAlias")
            .text("FunctionName", input.function_name)
            .text("Name", input.name)
            .text("FunctionVersion", input.function_version)
            .text("Description", input.description)
            .optional("RoutingConfig", input.routing_config.map(routing_config));
        let output = call.json(request).await?;
        Ok(Response::new(pb::CreateAliasResponse {
            alias: Some(alias(&output)),
        }))
    }

    async fn get_alias(
        &self,
        request: Request<pb::GetAliasRequest>,
    ) -> Reply<pb::GetAliasResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("GetAlias")
            .text("FunctionName", input.function_name)
            .text("Name", input.name);
        let output = call.json(request).await?;
        Ok(Response::new(pb::GetAliasResponse {
            alias: Some(alias(&output)),
        }))
    }

    async fn list_aliases(
        &self,
        request: Request<pb::ListAliasesRequest>,
    ) -> Reply<pb::ListAliasesResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("ListAliases")
            .text("FunctionName", input.function_name)
            .text("FunctionVersion", input.function_version)
            .page(input.page_size, input.page_token);
        let output = call.json(request).await?;
        Ok(Response::new(pb::ListAliasesResponse {
            aliases: list(&output["Aliases"], alias),
            next_page_token: text(&output["NextMarker"]),
        }))
    }

    async fn update_alias(
        &self,
        request: Request<pb::UpdateAliasRequest>,
    ) -> Reply<pb::UpdateAliasResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("UpdateAlias")
            .text("FunctionName", input.function_name)
            .text("Name", input.name)
            .optional("FunctionVersion", input.function_version)
            .optional("Description", input.description)
            .optional("RoutingConfig", input.routing_config.map(routing_config))
            .text("RevisionId", input.revision_id);
        let output = call.json(request).await?;
        Ok(Response::new(pb::UpdateAliasResponse {
            alias: Some(alias(&output)),
        }))
    }

    async fn delete_alias(
        &self,
        request: Request<pb::DeleteAliasRequest>,
    ) -> Reply<pb::DeleteAliasResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("DeleteAlias")
            .text("FunctionName", input.function_name)
            .text("Name", input.name);
        call.json(request).await?;
        Ok(Response::new(pb::DeleteAliasResponse {}))
    }

    async fn put_function_concurrency(
        &self,
        request: Request<pb::PutFunctionConcurrencyRequest>,
    ) -> Reply<pb::Function> {
        let (call, input) = Call::split(request)?;
        let operation = match input.reserved_concurrency {
            Some(_) => "PutFunctionConcurrency",
            None => "DeleteFunctionConcurrency",
        };
        let request = AwsRequest::lambda(operation)
            .text("FunctionName", input.name.clone())
            .optional("ReservedConcurrentExecutions", input.reserved_concurrency);
        let output = call.json(request).await?;
        Ok(Response::new(pb::Function {
            name: input.name,
            reserved_concurrency: reserved(&output),
            ..pb::Function::default()
        }))
    }

    async fn get_function_concurrency(
        &self,
        request: Request<pb::GetFunctionConcurrencyRequest>,
    ) -> Reply<pb::GetFunctionConcurrencyResponse> {
        let (call, input) = Call::split(request)?;
        let request =
            AwsRequest::lambda("GetFunctionConcurrency").text("FunctionName", input.function_name);
        let output = call.json(request).await?;
        Ok(Response::new(pb::GetFunctionConcurrencyResponse {
            reserved_concurrency: reserved(&output),
        }))
    }

    async fn delete_function_concurrency(
        &self,
        request: Request<pb::DeleteFunctionConcurrencyRequest>,
    ) -> Reply<pb::DeleteFunctionConcurrencyResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("DeleteFunctionConcurrency")
            .text("FunctionName", input.function_name);
        call.json(request).await?;
        Ok(Response::new(pb::DeleteFunctionConcurrencyResponse {}))
    }

    async fn put_provisioned_concurrency_config(
        &self,
        request: Request<pb::PutProvisionedConcurrencyConfigRequest>,
    ) -> Reply<pb::PutProvisionedConcurrencyConfigResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("PutProvisionedConcurrencyConfig")
            .text("FunctionName", input.function_name)
            .text("Qualifier", input.qualifier)
            .member(
                "ProvisionedConcurrentExecutions",
                input.provisioned_concurrency,
            );
        let output = call.json(request).await?;
        Ok(Response::new(pb::PutProvisionedConcurrencyConfigResponse {
            config: Some(provisioned(&output)),
        }))
    }

    async fn get_provisioned_concurrency_config(
        &self,
        request: Request<pb::GetProvisionedConcurrencyConfigRequest>,
    ) -> Reply<pb::GetProvisionedConcurrencyConfigResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("GetProvisionedConcurrencyConfig")
            .text("FunctionName", input.function_name)
            .text("Qualifier", input.qualifier);
        let output = call.json(request).await?;
        Ok(Response::new(pb::GetProvisionedConcurrencyConfigResponse {
            config: Some(provisioned(&output)),
        }))
    }

    async fn list_provisioned_concurrency_configs(
        &self,
        request: Request<pb::ListProvisionedConcurrencyConfigsRequest>,
    ) -> Reply<pb::ListProvisionedConcurrencyConfigsResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("ListProvisionedConcurrencyConfigs")
            .text("FunctionName", input.function_name)
            .page(input.page_size, input.page_token);
        let output = call.json(request).await?;
        Ok(Response::new(
            pb::ListProvisionedConcurrencyConfigsResponse {
                configs: list(&output["ProvisionedConcurrencyConfigs"], provisioned),
                next_page_token: text(&output["NextMarker"]),
            },
        ))
    }

    async fn delete_provisioned_concurrency_config(
        &self,
        request: Request<pb::DeleteProvisionedConcurrencyConfigRequest>,
    ) -> Reply<pb::DeleteProvisionedConcurrencyConfigResponse> {
        let (call, input) = Call::split(request)?;
        let request = AwsRequest::lambda("DeleteProvisionedConcurrencyConfig")
            .text("FunctionName", input.function_name)
            .text("Qualifier", input.qualifier);
        call.json(request).await?;
        Ok(Response::new(
            pb::DeleteProvisionedConcurrencyConfigResponse {},
        ))
    }
}

/// Returns the members for a function's code. If an archive and an image are both given, the
/// operation rejects the request.
fn code(zip_file: Bytes, image_uri: String) -> Map<String, Value> {
    let mut code = Map::new();
    if image_uri.is_empty() || !zip_file.is_empty() {
        code.insert("ZipFile".to_owned(), STANDARD.encode(zip_file).into());
    }
    if !image_uri.is_empty() {
        code.insert("ImageUri".to_owned(), image_uri.into());
    }
    code
}

fn environment(environment: pb::Environment) -> Value {
    json!({ "Variables": environment.variables })
}

fn image_config(config: pb::ImageConfig) -> Value {
    json!({
        "EntryPoint": config.entry_point,
        "Command": config.command,
        "WorkingDirectory": config.working_directory,
    })
}

fn routing_config(config: pb::RoutingConfig) -> Value {
    // JSON has no NaN or infinity. They become a weight that the operation rejects.
    let weights = config.additional_version_weights.into_iter();
    let finite = |weight: f64| if weight.is_finite() { weight } else { -1.0 };
    let weights = weights.map(|(version, weight)| (version, json!(finite(weight))));
    json!({ "AdditionalVersionWeights": weights.collect::<Map<_, _>>() })
}

fn function(output: &Value) -> pb::Function {
    let variables = &output["Environment"]["Variables"];
    let image = &output["ImageConfigResponse"]["ImageConfig"];
    pb::Function {
        name: text(&output["FunctionName"]),
        arn: text(&output["FunctionArn"]),
        runtime: text(&output["Runtime"]),
        handler: text(&output["Handler"]),
        role: text(&output["Role"]),
        description: text(&output["Description"]),
        timeout_s: number(&output["Timeout"]),
        memory_mib: number(&output["MemorySize"]),
        ephemeral_storage_mib: number(&output["EphemeralStorage"]["Size"]),
        environment: variables.is_object().then(|| pb::Environment {
            variables: map(variables, text),
        }),
        code_sha256: text(&output["CodeSha256"]),
        code_size_bytes: number(&output["CodeSize"]),
        version: text(&output["Version"]),
        revision_id: text(&output["RevisionId"]),
        state: text(&output["State"]),
        state_reason: text(&output["StateReason"]),
        last_update_status: text(&output["LastUpdateStatus"]),
        last_modified: time(&output["LastModified"]),
        package_type: text(&output["PackageType"]),
        image_config: image.is_object().then(|| pb::ImageConfig {
            entry_point: list(&image["EntryPoint"], text),
            command: list(&image["Command"], text),
            working_directory: text(&image["WorkingDirectory"]),
        }),
        log_group: text(&output["LoggingConfig"]["LogGroup"]),
        ..pb::Function::default()
    }
}

fn alias(output: &Value) -> pb::Alias {
    let weights = &output["RoutingConfig"]["AdditionalVersionWeights"];
    pb::Alias {
        name: text(&output["Name"]),
        arn: text(&output["AliasArn"]),
        function_version: text(&output["FunctionVersion"]),
        description: text(&output["Description"]),
        routing_config: weights.is_object().then(|| pb::RoutingConfig {
            additional_version_weights: map(weights, |weight| weight.as_f64().unwrap_or_default()),
        }),
        revision_id: text(&output["RevisionId"]),
    }
}

fn reserved(output: &Value) -> Option<u32> {
    output.get("ReservedConcurrentExecutions").map(number)
}

fn provisioned(output: &Value) -> pb::ProvisionedConcurrencyConfig {
    pb::ProvisionedConcurrencyConfig {
        function_arn: text(&output["FunctionArn"]),
        requested: number(&output["RequestedProvisionedConcurrentExecutions"]),
        allocated: number(&output["AllocatedProvisionedConcurrentExecutions"]),
        available: number(&output["AvailableProvisionedConcurrentExecutions"]),
        status: text(&output["Status"]),
        status_reason: text(&output["StatusReason"]),
        last_modified: time(&output["LastModified"]),
    }
}
