"""Writes docs/services/grpc-reference.md from the public `.proto` files. With --check, fails if it is out of date."""

import pathlib
import sys
import tempfile

from google.protobuf.descriptor_pb2 import FieldDescriptorProto, FileDescriptorSet
from grpc_tools import protoc

ROOT = pathlib.Path(__file__).resolve().parents[1]
PROTOS, PAGE = ROOT / "proto/proto", ROOT / "docs/services/grpc-reference.md"
# The field numbers of descriptor.proto, by which comments are located.
MESSAGE, SERVICE, MEMBER = 4, 6, 2


def comment(file, *path):
    lines = next(one for one in file.source_code_info.location if tuple(one.path) == path).leading_comments
    return " ".join(line.strip() for line in lines.splitlines() if "buf:lint" not in line)


def link(name):
    name = name.rsplit(".", 1)[1]
    return f"[{name}](#{name.lower()})"


def type_of(field, message):
    for entry in message.nested_type:
        if field.type_name.endswith(f".{entry.name}"):
            return f"map of {type_of(entry.field[0], entry)} to {type_of(entry.field[1], entry)}"
    name = link(field.type_name) if field.type_name else FieldDescriptorProto.Type.Name(field.type)[5:].lower()
    if field.HasField("oneof_index"):
        return f"{'optional' if field.proto3_optional else 'oneof'} {name}"
    return f"repeated {name}" if field.label == field.LABEL_REPEATED else name


def lines(files):
    yield "# gRPC reference\n\n`make fix` generates this page from `proto/proto/hearth/v1`. Start with [the guide](grpc.md)."
    for file in files:
        for s, service in enumerate(file.service):
            yield f"\n## hearth.v1.{service.name}\n\n{comment(file, SERVICE, s)}\n"
            yield "| method | request | response | description |\n|---|---|---|---|"
            for m, method in enumerate(service.method):
                response = "stream of " * method.server_streaming + link(method.output_type)
                text = comment(file, SERVICE, s, MEMBER, m)
                yield f"| `{method.name}` | {link(method.input_type)} | {response} | {text} |"
    yield "\n## Messages"
    for file in files:
        for m, message in enumerate(file.message_type):
            yield f"\n### {message.name}\n\n{comment(file, MESSAGE, m)}"
            if message.field:
                yield "\n| field | type | description |\n|---|---|---|"
            for f, field in enumerate(message.field):
                yield f"| `{field.name}` | {type_of(field, message)} | {comment(file, MESSAGE, m, MEMBER, f)} |"


with tempfile.NamedTemporaryFile() as out:
    names = sorted(map(str, PROTOS.glob("hearth/v1/*.proto")))
    if protoc.main(["protoc", f"-I{PROTOS}", "--include_source_info", f"-o{out.name}", *names]):
        sys.exit(1)
    page = "\n".join(lines(FileDescriptorSet.FromString(out.read()).file)) + "\n"
if sys.argv[1:] != ["--check"]:
    PAGE.write_text(page)
elif PAGE.read_text() != page:
    sys.exit(f"{PAGE} is out of date: run `make fix`.")
