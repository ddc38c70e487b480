//! The features that Hearth needs from a server, each as a sequence of requests. `${Name}` is the
//! temporary bucket, table or stream. Bucket settings that Hearth keeps itself are not checked.

use hearth_aws_client::Service;

use self::Expected::{DeniedIfForged, Eventually, Status, Text};

/// The number of features at the start of each list that all others depend on.
pub(super) const PREREQUISITES: usize = 2;
pub(super) const ALL: [(Service, &[Feature]); 3] = [
    (Service::S3, S3),
    (Service::DynamoDb, DYNAMODB),
    (Service::Kinesis, KINESIS),
];
/// The operations of DynamoDB Streams.
pub(super) const OF_STREAMS: [&str; 3] = ["DescribeStream", "GetRecords", "GetShardIterator"];

pub(super) struct Feature {
    pub(super) name: &'static str,
    pub(super) is_required: bool,
    /// The consequence if the feature is missing.
    pub(super) without: &'static str,
    pub(super) steps: &'static [Step],
}

pub(super) struct Step {
    /// The method and the path for S3, or else the operation.
    pub(super) request: &'static str,
    /// One header as `name: value`, or nothing.
    pub(super) header: &'static str,
    pub(super) body: &'static str,
    pub(super) expected: Expected,
}

#[derive(Clone, Copy)]
pub(super) enum Expected {
    /// A success with this text in its headers or its body.
    Text(&'static str),
    /// The same, after polling.
    Eventually(&'static str),
    Status(u16),
    /// The request is signed with a wrong secret, and is rejected.
    DeniedIfForged,
}

const OK: Expected = Text("");

const fn step(request: &'static str, body: &'static str, expected: Expected) -> Step {
    Step {
        request,
        header: "",
        body,
        expected,
    }
}

impl Step {
    const fn with(self, header: &'static str) -> Self {
        Self { header, ..self }
    }
}

const fn required(name: &'static str, without: &'static str, steps: &'static [Step]) -> Feature {
    Feature {
        name,
        is_required: true,
        without,
        steps,
    }
}

const fn optional(name: &'static str, without: &'static str, steps: &'static [Step]) -> Feature {
    Feature {
        is_required: false,
        ..required(name, without, steps)
    }
}

const NOTHING: &str = "nothing works";
const OPEN: &str = "everyone who reaches the server bypasses Hearth's permissions";
const TOOLS: &str = "`sam deploy --resolve-s3` and `cdk bootstrap` cannot create their buckets";
const TABLE: &str = r#"{"TableName": "${Name}"}"#;
const STREAM: &str = r#"{"StreamName": "${Name}"}"#;
const ITERATOR: &str = r#"{"ShardIterator": "${ShardIterator}"}"#;
const HOLD_OFF: &str = "<LegalHold><Status>OFF</Status></LegalHold>";

#[rustfmt::skip]
const S3: &[Feature] = &[
    required("connection", NOTHING, &[step("GET /", "", Text("ListAllMyBucketsResult"))]),
    required("buckets", NOTHING, &[
        step("HEAD /${Name}", "", Status(404)),
        step("PUT /${Name}", "", OK),
        step("HEAD /${Name}", "", OK),
    ]),
    optional("authentication", OPEN, &[step("GET /${Name}", "", DeniedIfForged)]),
    required("objects", NOTHING, &[
        step("PUT /${Name}/dir/a", "first-second", OK).with("x-amz-meta-color: crimson"),
        step("GET /${Name}/dir/a", "", Text("first-second")),
        step("HEAD /${Name}/dir/a", "", Text("crimson")),
        step("GET /${Name}/dir/a", "", Status(206)).with("range: bytes=6-"),
        step("PUT /${Name}/gone", "x", OK),
        step("DELETE /${Name}/gone", "", OK),
        step("GET /${Name}/gone", "", Status(404)),
    ]),
    required("lists", "objects cannot be listed, and buckets cannot be deleted", &[
        step("GET /${Name}?list-type=2&max-keys=1", "", Text("<Key>dir/a</Key>")),
        step("GET /${Name}?delimiter=%2F&list-type=2", "", Text("<Prefix>dir/</Prefix>")),
    ]),
    required("bucket location", "bucket events cannot be configured", &[
        step("GET /${Name}?location", "", Text("LocationConstraint")),
    ]),
    required("multipart uploads", "SDKs and deployment tools cannot upload more than 8 MB", &[
        step("POST /${Name}/parts?uploads", "", Text("<UploadId>")),
        step("PUT /${Name}/parts?partNumber=1&uploadId=${UploadId}", "only-part", OK),
        step("POST /${Name}/parts?uploadId=${UploadId}", "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>\
            <ETag>${etag}</ETag></Part></CompleteMultipartUpload>", Text("CompleteMultipartUploadResult")),
        step("GET /${Name}/parts", "", Text("only-part")),
    ]),
    required("copies", "objects cannot be copied or moved", &[
        step("PUT /${Name}/copy", "", OK).with("x-amz-copy-source: ${Name}/dir/a"),
        step("GET /${Name}/copy", "", Text("first-second")),
    ]),
    required("deletion of several objects", "`sam delete` and CDK's autoDeleteObjects fail", &[
        step("POST /${Name}?delete", "<Delete><Object><Key>copy</Key></Object></Delete>", Text("<Key>copy</Key>")),
        step("GET /${Name}/copy", "", Status(404)),
    ]),
    optional("conditional writes", "If-None-Match does not protect objects, so locks in S3 are unsafe", &[
        step("PUT /${Name}/parts", "x", Status(412)).with("if-none-match: *"),
    ]),
    optional("object tags", "objects have no tags, and policies with s3:ExistingObjectTag deny", &[
        step("PUT /${Name}/tagged", "x", OK).with("x-amz-tagging: color=crimson"),
        step("GET /${Name}/tagged?tagging", "", Text("<Value>crimson</Value>")),
    ]),
    required("versioning", TOOLS, &[
        step("PUT /${Name}?versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>", OK),
        step("PUT /${Name}/versioned", "older-text", Text("x-amz-version-id")),
        step("GET /${Name}?prefix=versioned&versions", "", Text("${x-amz-version-id}")),
        step("POST /${Name}?delete", "<Delete><Object><Key>versioned</Key></Object></Delete>", OK),
        step("GET /${Name}/versioned?versionId=${x-amz-version-id}", "", Text("older-text")),
    ]),
    required("default encryption", TOOLS, &[
        step("PUT /${Name}?encryption", "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
            <SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule>\
            </ServerSideEncryptionConfiguration>", OK),
        step("PUT /${Name}/encrypted", "plain-text", OK),
        step("HEAD /${Name}/encrypted", "", Text("AES256")),
        step("GET /${Name}/encrypted", "", Text("plain-text")),
    ]),
    required("lifecycle rules", "`cdk bootstrap` cannot create its bucket", &[
        step("PUT /${Name}?lifecycle", "<LifecycleConfiguration><Rule><ID>check</ID><Status>Enabled</Status><Filter>\
            <Prefix>old/</Prefix></Filter><AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation>\
            </AbortIncompleteMultipartUpload></Rule></LifecycleConfiguration>", OK),
        step("GET /${Name}?lifecycle", "", Text("<ID>check</ID>")),
    ]),
    optional("Object Lock", "do not rely on retention periods and legal holds", &[
        step("PUT /${Name}?object-lock", "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
            </ObjectLockConfiguration>", OK),
        step("PUT /${Name}/held", "x", Text("x-amz-version-id")).with("x-amz-object-lock-legal-hold: ON"),
        step("DELETE /${Name}/held?versionId=${x-amz-version-id}", "", Status(403)),
    ]),
];

/// The lists of a bucket's contents, each with the steps that delete one entry.
#[rustfmt::skip]
pub(super) const BUCKET_CONTENTS: [(Step, &[Step]); 3] = [
    (step("GET /${Name}?uploads", "", OK), &[step("DELETE /${Name}/${Key}?uploadId=${Id}", "", OK)]),
    (step("GET /${Name}?versions", "", OK), &[
        step("PUT /${Name}/${Key}?legal-hold&versionId=${Id}", HOLD_OFF, OK),
        step("DELETE /${Name}/${Key}?versionId=${Id}", "", OK),
    ]),
    (step("GET /${Name}?list-type=2", "", OK), &[step("DELETE /${Name}/${Key}", "", OK)]),
];

#[rustfmt::skip]
const DYNAMODB: &[Feature] = &[
    required("connection", NOTHING, &[step("ListTables", "{}", Text("TableNames"))]),
    required("tables", NOTHING, &[
        step("CreateTable", r#"{"TableName": "${Name}", "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "StreamSpecification": {"StreamEnabled": true, "StreamViewType": "NEW_IMAGE"}}"#, OK),
        step("DescribeTable", TABLE, Eventually("\"ACTIVE\"")),
    ]),
    optional("authentication", OPEN, &[step("DescribeTable", TABLE, DeniedIfForged)]),
    optional("ARNs of the cluster's region and account", "policies and event sources cannot use the ARNs that the server returns", &[
        step("DescribeTable", TABLE, Text("arn:aws:dynamodb:${Region}:${Account}:table")),
    ]),
    required("items", NOTHING, &[
        step("PutItem", r#"{"TableName": "${Name}", "Item": {"id": {"S": "first"}}}"#, OK),
        step("GetItem", r#"{"TableName": "${Name}", "Key": {"id": {"S": "first"}}, "ConsistentRead": true}"#, Text("first")),
        step("Query", r#"{"TableName": "${Name}", "KeyConditionExpression": "id = :id", "ConsistentRead": true,
            "ExpressionAttributeValues": {":id": {"S": "first"}}}"#, Text("first")),
        step("BatchWriteItem", r#"{"RequestItems": {"${Name}": [{"PutRequest": {"Item": {"id": {"S": "batch"}}}}]}}"#, OK),
        step("Scan", TABLE, Eventually("batch")),
    ]),
    required("conditional writes", "locks and idempotency records are unsafe", &[
        step("PutItem", r#"{"TableName": "${Name}", "Item": {"id": {"S": "first"}},
            "ConditionExpression": "attribute_not_exists(id)"}"#, Status(400)),
    ]),
    optional("transactions", "TransactWriteItems and TransactGetItems fail", &[
        step("TransactWriteItems", r#"{"TransactItems": [{"Put": {"TableName": "${Name}", "Item": {"id": {"S": "atomic"}}}}]}"#, OK),
        step("TransactGetItems", r#"{"TransactItems": [{"Get": {"TableName": "${Name}", "Key": {"id": {"S": "atomic"}}}}]}"#, Text("atomic")),
    ]),
    optional("streams", "tables cannot be event sources of functions and pipes", &[
        step("DescribeTable", TABLE, Text("LatestStreamArn")),
        step("DescribeStream", r#"{"StreamArn": "${LatestStreamArn}"}"#, Eventually("ShardId")),
        step("GetShardIterator", r#"{"StreamArn": "${LatestStreamArn}", "ShardId": "${ShardId}",
            "ShardIteratorType": "TRIM_HORIZON"}"#, Text("ShardIterator")),
        step("GetRecords", ITERATOR, Text("Records")),
    ]),
    optional("tags", "stacks cannot tag tables, and policies with aws:ResourceTag deny", &[
        step("TagResource", r#"{"ResourceArn": "${TableArn}", "Tags": [{"Key": "color", "Value": "crimson"}]}"#, OK),
        step("ListTagsOfResource", r#"{"ResourceArn": "${TableArn}"}"#, Eventually("crimson")),
    ]),
    optional("expiring items", "stacks with TimeToLiveSpecification fail", &[
        step("UpdateTimeToLive", r#"{"TableName": "${Name}", "TimeToLiveSpecification": {"Enabled": true, "AttributeName": "expires"}}"#, OK),
    ]),
    optional("PartiQL", "ExecuteStatement fails", &[
        step("ExecuteStatement", r#"{"Statement": "SELECT * FROM \"${Name}\" WHERE id = 'first'"}"#, Text("first")),
    ]),
];

#[rustfmt::skip]
const KINESIS: &[Feature] = &[
    required("connection", NOTHING, &[step("ListStreams", "{}", Text("StreamNames"))]),
    required("streams", NOTHING, &[
        step("CreateStream", r#"{"StreamName": "${Name}", "ShardCount": 1}"#, OK),
        step("DescribeStreamSummary", STREAM, Eventually("\"ACTIVE\"")),
    ]),
    optional("authentication", OPEN, &[step("DescribeStreamSummary", STREAM, DeniedIfForged)]),
    optional("ARNs of the cluster's region and account", "policies and event sources cannot use the ARNs that the server returns", &[
        step("DescribeStreamSummary", STREAM, Text("arn:aws:kinesis:${Region}:${Account}:stream")),
    ]),
    required("records", "streams cannot be read, and cannot be event sources", &[
        step("PutRecord", r#"{"StreamName": "${Name}", "PartitionKey": "first", "Data": "eA=="}"#, OK),
        step("ListShards", STREAM, Text("ShardId")),
        step("GetShardIterator", r#"{"StreamName": "${Name}", "ShardId": "${ShardId}", "ShardIteratorType": "TRIM_HORIZON"}"#, OK),
        step("GetRecords", ITERATOR, Eventually("first")),
    ]),
    optional("tags", "stacks cannot tag streams, and policies with aws:ResourceTag deny", &[
        step("AddTagsToStream", r#"{"StreamName": "${Name}", "Tags": {"color": "crimson"}}"#, OK),
        step("ListTagsForStream", STREAM, Eventually("crimson")),
    ]),
];

/// Returns the step that finds the temporary resource, and the one that deletes it.
pub(super) fn cleanup(service: Service) -> (Step, Step) {
    let (probe, deletion, body) = match service {
        Service::S3 => ("HEAD /${Name}", "DELETE /${Name}", ""),
        Service::Kinesis => ("DescribeStreamSummary", "DeleteStream", STREAM),
        _ => ("DescribeTable", "DeleteTable", TABLE),
    };
    (step(probe, body, OK), step(deletion, body, OK))
}
