"""A client of all gRPC methods, built from the public `.proto` files."""

import base64
import sys

import grpc
from google.protobuf import message_factory

from support.harness import ROOT, hearth

PROTOS = ROOT / "proto/proto"
sys.path.insert(0, str(PROTOS))
FILES = [grpc.protos(f"hearth/v1/{path.name}").DESCRIPTOR for path in sorted(PROTOS.glob("hearth/v1/*.proto"))]
METHODS = {m.name: m for file in FILES for service in file.services_by_name.values() for m in service.methods}


def address(cluster):
    return cluster.info["endpoint"].replace("http://127.0.0.1", "localhost")


def tls_channel(cluster):
    trust = grpc.ssl_channel_credentials(hearth(cluster, "ca", "export").stdout.encode())
    return grpc.secure_channel(address(cluster), trust)


def root_keys(cluster):
    return {"AccessKeyId": cluster.info["access_key_id"], "SecretAccessKey": cluster.info["secret_access_key"]}


def basic(keys):
    return "Basic " + base64.b64encode(f"{keys['AccessKeyId']}:{keys['SecretAccessKey']}".encode()).decode()


class Client:
    """Its attributes are the methods: `client.GetFunction(name="f")`."""

    def __init__(self, channel, keys):
        self.channel = channel
        self.metadata = [("authorization", basic(keys)), ("x-amz-security-token", keys.get("SessionToken", ""))]

    def __getattr__(self, name):
        method = METHODS[name]
        request, response = map(message_factory.GetMessageClass, (method.input_type, method.output_type))
        kind = self.channel.unary_stream if method.server_streaming else self.channel.unary_unary
        call = kind(f"/{method.containing_service.full_name}/{name}", request.SerializeToString, response.FromString)
        return lambda **fields: call(request(**fields), metadata=self.metadata, timeout=90)


def error_code(error):
    """Returns AWS's code of a gRPC error."""
    return dict(error.trailing_metadata()).get("hearth-error-code", str(error))
