"""The CPU time that authorization adds to a warm invocation: the account's root, whose requests are not evaluated, by
turns with other callers."""

import os
import pathlib
import statistics
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parent / "peers"))
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

import load
import measure
import servers
from support.harness import ROOT, until
from support.principals import allow, create_role, create_user, deny, is_denied

ROUNDS = int(os.environ.get("ROUNDS", "30"))
STATEMENTS = [
    allow(["s3:GetObject", "s3:PutObject"], "arn:aws:s3:::reports/*"),
    allow("lambda:InvokeFunction", "arn:aws:lambda:*:*:function:orders*"),
    deny("lambda:*", Condition={"StringEquals": {"aws:ResourceTag/team": "other"}}),
]


def callers(cluster):
    """Returns the credentials of each caller."""
    user = create_user(cluster, *STATEMENTS, allow("sts:AssumeRole"))
    role = create_role(cluster, {"AWS": user.arn}, *STATEMENTS)
    until(
        lambda: not is_denied(user.sts.assume_role, RoleArn=role, RoleSessionName="bench"),
        "the user may assume the role",
    )
    session = user.sts.assume_role(RoleArn=role, RoleSessionName="bench")["Credentials"]
    keys = lambda credentials: [credentials.get(name) for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    root = [cluster.info["access_key_id"], cluster.info["secret_access_key"]]
    # The second root shows the noise.
    return {"root": root, "user": keys(user.credentials), "root again": root, "role session": keys(session)}


with servers.Servers() as started:
    cluster = started.cluster(ROOT / "target/release/hearth")
    server = servers.function(cluster, "Hearth", "orders")
    signers = {
        name: servers.invocation(cluster.info["endpoint"], "orders", keys) for name, keys in callers(cluster).items()
    }
    print(
        "| connections | caller | CPU of gateway and worker, µs | ratio to the root, median (quartiles) |\n|---|---|---|---|"
    )
    for connections in (1, 64):
        rounds = [
            {name: load.closed(server, [sign(measure.SMALL)], connections, 1) for name, sign in signers.items()}
            for _ in range(ROUNDS + 1)
        ][1:]
        for name in signers:
            assert not any(one[name]["refused"] for one in rounds), f"requests of the {name} were rejected"
            low, median, high = statistics.quantiles(one[name]["platform"] / one["root"]["platform"] for one in rounds)
            cpu_us = statistics.median(one[name]["platform"] for one in rounds)
            print(f"| {connections} | {name} | {cpu_us:.1f} | {median:.3f} ({low:.3f} to {high:.3f}) |", flush=True)
