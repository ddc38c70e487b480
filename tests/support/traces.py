"""An OTLP collector, and readers of X-Ray's traces."""

import json
import re
import time
import uuid
from concurrent import futures

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as otlp
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as otlp_grpc

from support.harness import invoke, until

ACTIVE = {"TracingConfig": {"Mode": "Active"}, "MemorySize": 1024, "Timeout": 60}


class Collector(otlp_grpc.TraceServiceServicer):
    """Receives spans by OTLP/gRPC. `spans` are (service, span), and `resources` has the attributes by span id."""

    def __init__(self):
        self.spans, self.resources, self.is_down, self.rejected = [], {}, False, []
        self.server = grpc.server(futures.ThreadPoolExecutor(4))
        otlp_grpc.add_TraceServiceServicer_to_server(self, self.server)
        self.endpoint = f"http://127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def Export(self, request, context):  # the name gRPC gives it
        if self.is_down:
            self.rejected.append(request.SerializeToString())
            context.abort(grpc.StatusCode.UNAVAILABLE, "down")
        for resource in request.resource_spans:
            names = {a.key: a.value.string_value for a in resource.resource.attributes}
            for scope in resource.scope_spans:
                self.resources |= {span.span_id: names for span in scope.spans}
                self.spans += [(names.get("service.name"), span) for span in scope.spans]
        return otlp.ExportTraceServiceResponse()

    def trace(self, trace_id, *names):
        """Waits for the named spans of a trace, and returns all its spans by name."""

        def complete():
            found = {span.name: span for _, span in self.spans if span.trace_id == otlp_id(trace_id)}
            return set(names) <= set(found) and found

        return until(complete, f"the exported spans {names}", every=0.1)


def new_trace_id():
    return f"1-{int(time.time()):08x}-{uuid.uuid4().hex[:24]}"


def otlp_id(trace_id):
    return bytes.fromhex(trace_id[2:].replace("-", ""))


def invoke_traced(client, name, event=None):
    """Returns the trace id in the log of a sampled invocation, and its result."""
    response, result = invoke(client, name, event or {}, LogType="Tail")
    assert "FunctionError" not in response, result
    line = re.search(r"\t\nXRAY TraceId: (\S+)\tSegmentId: [0-9a-f]{16}\tSampled: true\t\n$", response["Log"])
    assert line, response["Log"]
    return line[1], result


def documents(xray, trace_id, *paths):
    """Waits for some parts of a trace, and returns all by their paths: the segment's origin or name, then the names
    of subsegments, such as `AWS::Lambda::Function/outer/inner`."""

    def walk(path, document):
        yield path, document
        for child in document.get("subsegments", []):
            yield from walk(f"{path}/{child['name']}", child)

    def complete():
        traces = xray.batch_get_traces(TraceIds=[trace_id])["Traces"]
        roots = [json.loads(segment["Document"]) for trace in traces for segment in trace["Segments"]]
        found = dict(entry for root in roots for entry in walk(root.get("origin", root["name"]), root))
        if missing := set(paths) - set(found):
            raise LookupError(f"{sorted(missing)} are not among {sorted(found)}")
        return found

    return until(complete, f"the trace {trace_id}", every=0.2)
