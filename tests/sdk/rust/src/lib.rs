//! The shared parts of the tests: clients, packages of functions, names and waiting.

use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_sdk_lambda::client::Waiters;
use aws_sdk_lambda::config::interceptors::BeforeTransmitInterceptorContextRef;
use aws_sdk_lambda::config::retry::RetryConfig;
use aws_sdk_lambda::config::{
    ConfigBag, Credentials, Intercept, RuntimeComponents, SharedHttpClient,
};
use aws_sdk_lambda::error::BoxError;
use aws_sdk_lambda::operation::create_function::builders::CreateFunctionFluentBuilder;
use aws_sdk_lambda::operation::invoke::InvokeOutput;
use aws_sdk_lambda::primitives::Blob;
use aws_sdk_lambda::types::{FunctionCode, Runtime};
use aws_sdk_lambda::{Client, config};
use serde_json::Value;

pub const SOON: Duration = Duration::from_secs(60);

fn http() -> SharedHttpClient {
    aws_smithy_http_client::Builder::new().build_http()
}

async fn environment() -> SdkConfig {
    aws_config::defaults(BehaviorVersion::latest())
        .http_client(http())
        .load()
        .await
}

/// Makes a client. Its address, keys and region come from the environment, as for any user of the
/// SDK.
pub async fn client() -> Client {
    Client::new(&environment().await)
}

/// Makes a client as [`client`] does, with a limited number of attempts, which are counted.
pub async fn counted(attempts: u32) -> (Client, Attempts) {
    let counter = Attempts::default();
    let config = config::Builder::from(&environment().await)
        .retry_config(RetryConfig::standard().with_max_attempts(attempts))
        .interceptor(counter.clone())
        .build();
    (Client::from_conf(config), counter)
}

/// Makes a client from an endpoint, a region and keys, without the environment.
pub fn explicit(endpoint: &str, key: &str, secret: &str) -> Client {
    let config = config::Builder::new()
        .behavior_version(BehaviorVersion::latest())
        .http_client(http())
        .endpoint_url(endpoint)
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new(key, secret, None, None, "options"))
        .build();
    Client::from_conf(config)
}

/// The number of requests that a client has sent.
#[derive(Debug, Clone, Default)]
pub struct Attempts(Arc<AtomicU32>);

impl Attempts {
    pub fn take(&self) -> u32 {
        self.0.swap(0, Ordering::SeqCst)
    }
}

impl Intercept for Attempts {
    fn name(&self) -> &'static str {
        "attempts"
    }

    fn read_before_attempt(
        &self,
        _: &BeforeTransmitInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}

pub fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("{name}, which tests/e2e/sdks/test_sdks.py sets"))
}

/// Returns the package NAME.zip, which tests/e2e/sdks/test_sdks.py wrote.
pub fn packaged(name: &str) -> Blob {
    let path = format!("{}/{name}.zip", variable("HEARTH_SDK_ZIPS"));
    Blob::new(std::fs::read(&path).unwrap_or_else(|error| panic!("{path}: {error}")))
}

pub fn unique(what: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!(
        "rust-{what}-{}-{}",
        now.as_millis(),
        NEXT.fetch_add(1, Ordering::SeqCst)
    )
}

pub fn arn(name: &str) -> String {
    format!("arn:aws:lambda:us-east-1:000000000000:function:{name}")
}

/// Returns a request to create a Python function of the package `app`.
pub fn make(client: &Client, name: &str) -> CreateFunctionFluentBuilder {
    client
        .create_function()
        .function_name(name)
        .runtime(Runtime::Python311)
        .handler("app.handler")
        .role("arn:aws:iam::000000000000:role/demo")
        .code(FunctionCode::builder().zip_file(packaged("app")).build())
}

/// Creates a function of the package `app`, waits until it can be invoked, and returns its name.
pub async fn made(client: &Client, what: &str) -> String {
    let name = unique(what);
    good(make(client, &name).send().await);
    active(client, &name).await;
    name
}

pub async fn active(client: &Client, name: &str) {
    let waiter = client.wait_until_function_active_v2().function_name(name);
    good(waiter.wait(SOON).await);
}

pub async fn invoke(client: &Client, name: &str, event: Value) -> (InvokeOutput, Value) {
    let request = client.invoke().function_name(name).payload(blob(&event));
    let answer = good(request.send().await);
    let got = json(&answer);
    (answer, got)
}

pub fn blob(event: &Value) -> Blob {
    Blob::new(event.to_string())
}

pub fn json(answer: &InvokeOutput) -> Value {
    let payload = answer.payload.as_ref().expect("a payload");
    serde_json::from_slice(payload.as_ref()).expect("JSON")
}

pub fn decoded(base64: Option<&str>) -> String {
    let bytes = aws_smithy_types::base64::decode(base64.expect("a log")).expect("base64");
    String::from_utf8(bytes).expect("text")
}

pub fn good<T, E: Debug>(result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("{error:#?}"))
}
