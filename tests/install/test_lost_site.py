"""All machines of a cluster are lost, and three new ones are restored as the guide says."""

import json
import re

from machines import site
from support.harness import ROOT, until
from support.namespaces import inside
from support.stack_cases import allow, trust
from test_install import Site, assert_database_is_on, members

GUIDE = (ROOT / "docs/operate/backup.md").read_text()
[RESTORE] = re.findall(r"^hearth init --restore .*$", GUIDE, re.M)


def test_three_new_machines_are_restored_from_a_backup_and_the_secrets(tmp_path):
    with site(tmp_path) as (office, boot):
        machines = Site(office, boot)
        old = machines[9]
        old.run("hearth init --address 10.0.0.9")
        secrets = old.file("/etc/hearth/secrets").read_text()
        root = dict(line.split("=", 1) for line in secrets.splitlines())
        machines.secrets = {name.replace("HEARTH_", "AWS_"): value for name, value in root.items()}
        with inside(office):
            machines.client(9, "s3").create_bucket(Bucket="data")
            machines.client(9, "s3").put_object(Bucket="data", Key="key", Body=b"kept")
            sqs, iam = machines.client(9, "sqs"), machines.client(9, "iam")
            sqs.send_message(QueueUrl=sqs.create_queue(QueueName="work")["QueueUrl"], MessageBody="kept")
            role = iam.create_role(RoleName="all", AssumeRolePolicyDocument=json.dumps(trust("scheduler")))
            iam.put_role_policy(RoleName="all", PolicyName="all", PolicyDocument=json.dumps(allow("*")))
            sqs.create_queue(QueueName="ticks")
            machines.client(9, "scheduler").create_schedule(
                Name="minutely",
                ScheduleExpression="rate(1 minute)",
                FlexibleTimeWindow={"Mode": "OFF"},
                Target={"Arn": "arn:aws:sqs:us-east-1:000000000000:ticks", "RoleArn": role["Role"]["Arn"]},
            )
        old.run("hearth backup FILE")
        backup = old.file("/root/FILE").read_bytes()
        old.power_off()

        first = machines[1]
        first.file("/root/FILE").write_bytes(backup[:-1])
        first.file("/root/SECRETS").write_text(secrets.replace(root["HEARTH_MASTER_KEY"], "0" * 64))
        first.rejects(RESTORE, "damaged")
        first.file("/root/FILE").write_bytes(backup)
        assert "another key" in first.run(f"{RESTORE} --address 10.0.0.1", check=False).stderr
        assert (
            not first.file("/etc/hearth/cluster.toml").exists()
            and not first.file("/var/lib/hearth/controller").exists()
        )
        first.file("/root/SECRETS").write_text(secrets)
        output = first.run(f"{RESTORE} --address 10.0.0.1").stdout
        assert "buckets with their objects" in output.split("Not restored:")[0]
        for number, command in zip((2, 3), re.findall(r"hearth join \S+.*", output), strict=True):
            machines[number].run(command)
        assert len(members(first)) >= 9
        with inside(office):
            assert machines.client(3, "s3").get_object(Bucket="data", Key="key")["Body"].read() == b"kept"

        # The two machines that joined have everything.
        assert_database_is_on(first, machines[2], machines[3])
        first.power_off()
        sqs = machines.client(3, "sqs")
        url = lambda name: sqs.get_queue_url(QueueName=name)["QueueUrl"]
        receive = lambda name: sqs.receive_message(QueueUrl=url(name), WaitTimeSeconds=1)["Messages"]
        with inside(office):
            assert until(lambda: receive("work"), "the message")[0]["Body"] == "kept"
            until(lambda: machines.client(3, "s3").head_object(Bucket="data", Key="key"), "the object", 120)
            until(lambda: sqs.purge_queue(QueueUrl=url("ticks")), "the old ticks are deleted")
            until(lambda: receive("ticks"), "the schedule fires", 150)
