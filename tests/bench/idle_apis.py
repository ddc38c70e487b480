"""The CPU time and the memory of APIs without requests: idle_apis.py [CONTROLLERS WORKERS GATEWAYS]"""

import json
import os
import pathlib
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import create, running

# An account has at most 600 HTTP APIs.
COUNT, WARM_UP = 500, 50
SPAN_S = 30


def usage(cluster):
    """The CPU time of all nodes so far, in seconds, and their memory in kB."""
    cpu = memory = 0
    for process in {pathlib.Path(f"/proc/{node['pid']}") for node in cluster.info["nodes"]}:
        fields = (process / "stat").read_text().rsplit(") ", 1)[1].split()
        cpu += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        memory += int(re.search(r"RssAnon:\s+(\d+)", (process / "status").read_text())[1])
    return cpu, memory


def idle(cluster):
    """The CPU time of an idle span in seconds, and the memory after it in kB."""
    begun, _ = usage(cluster)
    time.sleep(SPAN_S)
    ended, memory = usage(cluster)
    return ended - begun, memory


def http_api(aws, arn):
    apis = aws("apigatewayv2")
    return lambda number: apis.create_api(Name=f"idle-{number}", ProtocolType="HTTP", Target=arn)


def rest_api(aws, arn):
    apis = aws("apigateway")
    uri = f"arn:aws:apigateway:us-east-1:lambda:path/2015-03-31/functions/{arn}/invocations"
    method = {
        "responses": {},
        "x-amazon-apigateway-integration": {"type": "aws_proxy", "httpMethod": "POST", "uri": uri},
    }

    def make(number):
        document = {
            "swagger": "2.0",
            "info": {"title": f"idle-{number}", "version": "1"},
            "paths": {"/{proxy+}": {"x-amazon-apigateway-any-method": method}},
        }
        apis.create_deployment(restApiId=apis.import_rest_api(body=json.dumps(document))["id"], stageName="dev")

    return make


def add(make, count):
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(make, range(count)))


if __name__ == "__main__":
    with running(*map(int, sys.argv[1:])) as cluster:
        arn = create(cluster.client(), "idle", {"app.py": "def handler(event, context): pass"})["FunctionArn"]
        kinds = [kind(lambda service: cluster.client(service=service, retries=5), arn) for kind in (http_api, rest_api)]
        for make in kinds:
            add(make, WARM_UP)
        print(f"All nodes without requests, {SPAN_S} s each (wanted: no more CPU, 20 kB for an API)")
        print("APIs                CPU s  memory MB  kB for an API")
        cpu, before = idle(cluster)
        print(f"{2 * WARM_UP:<18} {cpu:6.2f} {before / 1e3:10.1f}", flush=True)
        for make, name in zip(kinds, ("HTTP", "REST")):
            add(make, COUNT)
            cpu, memory = idle(cluster)
            print(
                f"{f'{COUNT} {name} APIs more':<18} {cpu:6.2f} {memory / 1e3:10.1f} {(memory - before) / COUNT:14.1f}",
                flush=True,
            )
            before = memory
