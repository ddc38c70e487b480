//! The helper module with which a Lambda function sends the response of a CloudFormation custom
//! resource. AWS adds a module with the same names to functions whose code is inline in the
//! template. Source:
//! <https://docs.aws.amazon.com/AWSCloudFormation/latest/UserGuide/cfn-lambda-function-code-cfnresponsemodule.html>

/// The module `cfnresponse` for Python.
pub(super) const PYTHON: &str = r#"import json
import time
import urllib.request

SUCCESS = "SUCCESS"
FAILED = "FAILED"


def send(event, context, responseStatus, responseData, physicalResourceId=None, noEcho=False, reason=None):
    body = json.dumps({
        "Status": responseStatus,
        "Reason": reason or f"See the details in CloudWatch Log Stream: {context.log_stream_name}",
        "PhysicalResourceId": physicalResourceId or context.log_stream_name,
        "StackId": event["StackId"],
        "RequestId": event["RequestId"],
        "LogicalResourceId": event["LogicalResourceId"],
        "NoEcho": noEcho,
        "Data": responseData,
    }).encode()
    request = urllib.request.Request(event["ResponseURL"], data=body, method="PUT", headers={"Content-Type": ""})
    for pause in (1, 2, 4, 0):
        try:
            with urllib.request.urlopen(request) as answer:
                print("Status code:", answer.status)
                return
        except Exception as error:
            print("send(..) failed executing the request:", error)
            time.sleep(pause)
"#;

/// The module `cfn-response` for Node.js.
pub(super) const NODE: &str = r#"exports.SUCCESS = "SUCCESS";
exports.FAILED = "FAILED";

exports.send = function (event, context, responseStatus, responseData, physicalResourceId, noEcho) {
  const body = JSON.stringify({
    Status: responseStatus,
    Reason: "See the details in CloudWatch Log Stream: " + context.logStreamName,
    PhysicalResourceId: physicalResourceId || context.logStreamName,
    StackId: event.StackId,
    RequestId: event.RequestId,
    LogicalResourceId: event.LogicalResourceId,
    NoEcho: noEcho || false,
    Data: responseData,
  });
  const url = new URL(event.ResponseURL);
  const client = require(url.protocol === "https:" ? "https" : "http");
  const headers = { "content-type": "", "content-length": Buffer.byteLength(body) };
  return new Promise((done) => {
    const end = () => { if (context.done) context.done(); done(); };
    const put = (pauses) => {
      const again = (reason) => {
        console.log("send(..) failed executing the request: " + reason);
        if (pauses.length) setTimeout(put, pauses[0], pauses.slice(1)); else end();
      };
      const request = client.request(url, { method: "PUT", headers }, (answer) => {
        answer.resume();
        if (answer.statusCode >= 500) return again("status " + answer.statusCode);
        console.log("Status code: " + answer.statusCode);
        end();
      });
      request.on("error", again);
      request.end(body);
    };
    put([1000, 2000, 4000]);
  });
};
"#;
