"""Invokes a function over gRPC and follows its log: client.py FUNCTION JSON. Needs: pip install grpcio grpcio-tools"""

import base64
import os
import pathlib
import sys

import grpc

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[3] / "proto/proto"))
invoke, invoke_grpc = grpc.protos_and_services("hearth/v1/invoke.proto")
logs, logs_grpc = grpc.protos_and_services("hearth/v1/logs.proto")

keys = f"{os.environ['AWS_ACCESS_KEY_ID']}:{os.environ['AWS_SECRET_ACCESS_KEY']}"
metadata = [
    ("authorization", "Basic " + base64.b64encode(keys.encode()).decode()),
    ("x-amz-security-token", os.environ.get("AWS_SESSION_TOKEN", "")),
]
credentials = grpc.composite_channel_credentials(
    grpc.ssl_channel_credentials(pathlib.Path(os.environ["AWS_CA_BUNDLE"]).read_bytes()),
    grpc.metadata_call_credentials(lambda _, send: send(metadata, None)),
)
name, payload = sys.argv[1:]
# gRPC for Python can verify the cluster's certificates only for host names.
target = os.environ["AWS_ENDPOINT_URL"].split("://")[1].replace("127.0.0.1:", "localhost:")
with grpc.secure_channel(target, credentials) as channel:
    invocation = invoke_grpc.InvocationStub(channel)
    request = invoke.InvokeRequest(function_name=name, payload=payload.encode())
    print("response:", invocation.Invoke(request, timeout=60).payload.decode())

    tail = logs_grpc.LogServiceStub(channel).TailLogs(
        logs.TailLogsRequest(log_groups=[f"/aws/lambda/{name}"]), timeout=60
    )
    next(tail)  # The first response says that the log is being followed.
    for part in invocation.InvokeStream(request, timeout=60):
        if part.HasField("end"):
            request_id = part.end.request_id
        else:
            print("streamed:", part.payload.decode(errors="replace"))
    for event in (event for response in tail for event in response.events):
        print("log:", event.message.rstrip())
        if event.message.startswith(f"REPORT RequestId: {request_id}"):
            break
