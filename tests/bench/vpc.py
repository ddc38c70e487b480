"""The first response of new functions in a private network, beside that of other functions: vpc.py"""

import pathlib
import statistics
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import ROOT, Cluster, create, hearth, invoke
from support.namespaces import inside, linked

ROUNDS = 25
APP = {"app.py": "def handler(event, context): pass"}


def first_answer(client, name, **members):
    """The milliseconds until the first response of a new function."""
    create(client, name, APP, **members)
    # The worker prepares the next sandbox meanwhile.
    time.sleep(0.5)
    begun = time.perf_counter()
    invoke(client, name)
    return (time.perf_counter() - begun) * 1e3


if __name__ == "__main__":
    with linked("bench") as (machine, _), inside(machine), tempfile.TemporaryDirectory(dir=ROOT / "target") as data:
        cluster = Cluster(data, network="egress").start()
        try:
            hearth(
                cluster,
                "networks",
                "add",
                "lan",
                "--device",
                "out0",
                "--range",
                "192.0.2.0/24",
                "--addresses",
                "192.0.2.9-192.0.2.254",
            )
            client, ec2 = cluster.client(), cluster.client(service="ec2")
            (subnet,) = ec2.describe_subnets(Filters=[{"Name": "tag:Name", "Values": ["lan"]}])["Subnets"]
            group = lambda name: ec2.create_security_group(GroupName=name, Description="d", VpcId=subnet["VpcId"])[
                "GroupId"
            ]
            config = lambda group: {"VpcConfig": {"SubnetIds": [subnet["SubnetId"]], "SecurityGroupIds": [group]}}
            shared, times = (
                group("shared"),
                {"the worker's network": [], "a private network": [], "a new block of addresses": []},
            )
            for number in range(ROUNDS):
                for kind, (own, members) in enumerate(
                    zip(times.values(), ({}, config(shared), config(group(f"g{number}"))))
                ):
                    own.append(first_answer(client, f"f{kind}-{number}", **members))
            for kind, own in times.items():
                print(f"{kind:<26} p50 {statistics.median(own):6.1f} ms")
        finally:
            cluster.stop()
