//! Tests of delivery streams on an in-memory platform, with a fake function and S3 server that
//! record what they receive.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::executor::block_on;
use hearth_core::events::DELIVERIES;
use hearth_core::messages::Target;
use hearth_core::store::Key;
use hearth_kit::testing::{TestClient, empty_service};
use hearth_kit::{InMemoryPlatform, SerializedOutput, Service, run};
use http::Response;
use parking_lot::Mutex;
use serde_json::{Value, json};

const FUNCTION: &str = "arn:aws:lambda:us-east-1:123456789012:function:f";

/// The objects by their paths, in the order of the writes.
type WrittenObjects = Arc<Mutex<Vec<(String, Bytes)>>>;

/// Returns a service with a function that converts letters to uppercase. It drops `drop` and fails
/// for `bad`. It never responds if the first record is `slow`, and finds no capacity if it is
/// `full`.
fn functions() -> Service {
    let service = empty_service("lambda", "Invoke", &["FunctionName", "Payload"]);
    service.on_each(&["Invoke"], |_, _, members| {
        Box::pin(async move {
            let event = members.named["Payload"].as_str().unwrap();
            let event: Value = serde_json::from_str(event).unwrap();
            if event["records"][0]["data"] == STANDARD.encode("slow") {
                std::future::pending::<()>().await;
            }
            if event["records"][0]["data"] == STANDARD.encode("full") {
                return Err(hearth_kit::Error::service_unavailable(
                    "The workers are full.",
                ));
            }
            let records = event["records"].as_array().unwrap().iter().map(|record| {
                let data = STANDARD.decode(record["data"].as_str().unwrap()).unwrap();
                let result = match &*data {
                    b"drop" => "Dropped",
                    b"bad" => "ProcessingFailed",
                    _ => "Ok",
                };
                let data = STANDARD.encode(data.to_ascii_uppercase());
                json!({"recordId": record["recordId"], "result": result, "data": data})
            });
            let response = json!({ "records": records.collect::<Vec<_>>() });
            Ok(SerializedOutput {
                json: json!({ "Payload": response.to_string() })
                    .to_string()
                    .into(),
                payload: None,
            })
        })
    })
}

#[derive(derive_more::Deref)]
struct TestEnv {
    #[deref]
    client: TestClient,
    objects: WrittenObjects,
}

impl TestEnv {
    fn new() -> Self {
        let objects = WrittenObjects::default();
        let seen = Arc::clone(&objects);
        let services = vec![crate::service(), functions()];
        let memory = InMemoryPlatform::serving(1_700_000_000_000, services, move |_, request| {
            let (parts, body) = request.into_parts();
            let mut path = parts.uri.path().to_owned();
            if let Some(key) = parts
                .headers
                .get("x-amz-server-side-encryption-aws-kms-key-id")
            {
                path = format!("{path} with {}", key.to_str().unwrap());
            }
            seen.lock().push((path, body));
            Response::new(Bytes::new())
        });
        Self {
            client: TestClient::new(crate::service(), memory),
            objects,
        }
    }

    fn call(&self, operation: &str, input: Value) -> Result<Value, (String, String)> {
        let response = self.client.call(operation, input);
        response.map_err(|(code, message)| (code.name.to_owned(), message))
    }

    fn create(&self, more: Value) -> Result<Value, (String, String)> {
        let mut destination = json!({"RoleARN": "arn:aws:iam::123456789012:role/r", "BucketARN": "arn:aws:s3:::b",
            "BufferingHints": {"SizeInMBs": 1, "IntervalInSeconds": 60}});
        for (name, value) in more.as_object().unwrap() {
            destination[name] = value.clone();
        }
        let input =
            json!({"DeliveryStreamName": "s", "ExtendedS3DestinationConfiguration": destination});
        self.call("CreateDeliveryStream", input)
    }

    fn put(&self, records: &[&str]) {
        let records = records
            .iter()
            .map(|one| json!({"Data": STANDARD.encode(one)}));
        let records: Vec<Value> = records.collect();
        let input = json!({"DeliveryStreamName": "s", "Records": records});
        self.call("PutRecordBatch", input).unwrap();
    }

    /// Advances the clock, and returns the new objects.
    fn after(&self, seconds: u64) -> Vec<(String, Bytes)> {
        self.memory.advance(seconds * 1_000);
        block_on(self.memory.run_deliveries(self.cx.account()));
        std::mem::take(&mut *self.objects.lock())
    }
}

#[test]
fn records_of_an_interval_become_one_object() {
    let world = TestEnv::new();
    world.create(json!({"Prefix": "a b/"})).unwrap();
    world.put(&["one,", "two,"]);
    assert_eq!(world.after(30), []);
    world.put(&["three"]);
    let objects = world.after(31);
    let [(path, body)] = objects.as_slice() else {
        panic!("{objects:?}");
    };
    assert!(
        path.starts_with("/b/a%20b/2023/11/14/22/s-1-2023-11-14-22-14-21-"),
        "{path}"
    );
    assert_eq!(&**body, b"one,two,three");
    // The first delivery took all records, so the delivery that the second request scheduled writes
    // nothing.
    assert_eq!(world.after(60), []);
}

#[test]
fn objects_get_the_key_of_the_destination() {
    let (world, key) = (TestEnv::new(), "arn:aws:kms:us-east-1:123456789012:key/k");
    let encryption = json!({"KMSEncryptionConfig": {"AWSKMSKeyARN": key}});
    world
        .create(json!({"EncryptionConfiguration": encryption}))
        .unwrap();
    world.put(&["one"]);
    assert!(world.after(61)[0].0.ends_with(key));
}

#[test]
fn a_stream_is_encrypted_only_with_the_key_of_the_service() {
    let world = TestEnv::new();
    world.create(json!({})).unwrap();
    let named = json!({"DeliveryStreamName": "s"});
    let status = || {
        let found = world.call("DescribeDeliveryStream", named.clone()).unwrap();
        found["DeliveryStreamDescription"]["DeliveryStreamEncryptionConfiguration"]["Status"]
            .clone()
    };
    let mut input = named.clone();
    input["DeliveryStreamEncryptionConfigurationInput"] =
        json!({"KeyType": "CUSTOMER_MANAGED_CMK"});
    world
        .call("StartDeliveryStreamEncryption", input)
        .unwrap_err();
    assert_eq!(status(), "DISABLED");
    world
        .call("StartDeliveryStreamEncryption", named.clone())
        .unwrap();
    assert_eq!(status(), "ENABLED");
    world
        .call("StopDeliveryStreamEncryption", named.clone())
        .unwrap();
    assert_eq!(status(), "DISABLED");
}

#[test]
fn the_buffered_records_of_a_deleted_stream_count_as_dropped() {
    let world = TestEnv::new();
    world.create(json!({})).unwrap();
    world.put(&["one", "two"]);
    world.put(&["three"]);
    world
        .call("DeleteDeliveryStream", json!({"DeliveryStreamName": "s"}))
        .unwrap();
    assert_eq!(world.after(120), []);
    let metrics = world.cx.part::<hearth_kit::consumer::ConsumerMetrics>();
    assert_eq!(metrics.count("firehose/records", "dropped"), 3);
    assert_eq!(metrics.count("firehose", "filtered"), 0);
    assert_eq!(metrics.count("firehose", "delivered"), 0);
}

#[test]
fn many_small_requests_have_one_delivery() {
    let world = TestEnv::new();
    world.create(json!({})).unwrap();
    for _ in 0..1_001 {
        world.put(&["x"]);
    }
    let deliveries = Target {
        account: world.cx.account().clone(),
        key: Key::new(DELIVERIES, "firehose/s"),
    };
    let counts = run(world.cx.platform.messages().count(&deliveries));
    assert_eq!(counts.unwrap().delayed, 1);
    let objects = world.after(61);
    let sizes = objects.iter().map(|(_, body)| body.len());
    assert_eq!(sizes.collect::<Vec<_>>(), [1_001]);
    assert_eq!(world.after(600), [], "no record comes again");
}

/// Returns the settings of a stream whose records a function transforms.
fn with_function() -> Value {
    let parameter = json!({"ParameterName": "LambdaArn", "ParameterValue": FUNCTION});
    let processors =
        json!([{"Type": "Lambda", "Parameters": [parameter]}, {"Type": "AppendDelimiterToRecord"}]);
    json!({"ProcessingConfiguration": {"Enabled": true, "Processors": processors}})
}

#[test]
fn records_are_given_up_if_the_function_never_responds() {
    let world = TestEnv::new();
    world.create(with_function()).unwrap();
    world.put(&["slow"]);
    for _ in 0..3 {
        assert_eq!(world.after(100), []);
    }
    // A newer record has its own attempt count, so it is not abandoned with the older ones.
    world.put(&["new"]);
    let objects = world.after(100);
    assert_eq!(objects.len(), 2);
    let line: Value = serde_json::from_slice(&objects[0].1).unwrap();
    assert_eq!(line["errorCode"], "Lambda.InvocationFailed");
    assert_eq!(line["attemptsMade"], 4);
    assert_eq!(&*objects[1].1, b"NEW\n");
}

#[test]
fn records_stay_buffered_while_the_workers_are_full() {
    let world = TestEnv::new();
    world.create(with_function()).unwrap();
    world.put(&["full"]);
    for _ in 0..8 {
        assert_eq!(world.after(100), []);
    }
}

#[test]
fn a_function_changes_drops_and_rejects_records() {
    let world = TestEnv::new();
    world.create(with_function()).unwrap();
    world.put(&["one", "drop", "bad", "two"]);
    let objects = world.after(61);
    assert_eq!(objects.len(), 2);
    assert_eq!(&*objects[0].1, b"ONE\nTWO\n");
    assert!(objects[1].0.starts_with("/b/processing-failed/2023/"));
    let line: Value = serde_json::from_slice(&objects[1].1).unwrap();
    assert_eq!(line["rawData"], STANDARD.encode("bad"));
}

#[test]
fn streams_are_created_changed_and_deleted() {
    let world = TestEnv::new();
    for rejected in [
        json!({"CompressionFormat": "Snappy"}),
        json!({"S3BackupMode": "Enabled"}),
        json!({"DynamicPartitioningConfiguration": {"Enabled": true}}),
        json!({"ProcessingConfiguration": {"Enabled": true, "Processors": [{"Type": "Decompression"}]}}),
    ] {
        let (code, text) = world.create(rejected.clone()).unwrap_err();
        assert_eq!(code, "InvalidArgumentException", "{rejected}");
        assert!(
            text.starts_with("Hearth's Firehose does not have"),
            "{text}"
        );
    }
    world.create(json!({})).unwrap();
    assert_eq!(
        world.create(json!({})).unwrap_err().0,
        "ResourceInUseException"
    );
    let update = json!({"DeliveryStreamName": "s", "CurrentDeliveryStreamVersionId": "1", "DestinationId": "d",
        "ExtendedS3DestinationUpdate": {"CompressionFormat": "GZIP"}});
    world.call("UpdateDestination", update.clone()).unwrap();
    assert_eq!(
        world.call("UpdateDestination", update).unwrap_err().0,
        "ResourceInUseException"
    );
    let shown = world.call("DescribeDeliveryStream", json!({"DeliveryStreamName": "s"}));
    let shown = &shown.unwrap()["DeliveryStreamDescription"];
    assert_eq!(shown["VersionId"], "2");
    let destination = &shown["Destinations"][0]["ExtendedS3DestinationDescription"];
    assert_eq!(destination["CompressionFormat"], "GZIP");
    world.put(&["one"]);
    let objects = world.after(61);
    assert!(objects[0].0.ends_with(".gz") && objects[0].1.starts_with(&[0x1f, 0x8b]));
    world.put(&["lost"]);
    world
        .call("DeleteDeliveryStream", json!({"DeliveryStreamName": "s"}))
        .unwrap();
    assert_eq!(world.after(61), []);
    let put = json!({"DeliveryStreamName": "s", "Record": {"Data": ""}});
    assert_eq!(
        world.call("PutRecord", put).unwrap_err().0,
        "ResourceNotFoundException"
    );
}
