"""Topics of Apache Kafka and queues of RabbitMQ as event sources, with the real servers. `make test SUITE=brokers` gets
these."""

import json

import pytest

from support.broker_servers import KAFKA, PASSWORD, RABBITMQ, USER, Kafka, Rabbit
from support.harness import Cluster, create, log_messages, until
from support.principals import allow, create_role

if not (KAFKA.exists() and RABBITMQ.exists()):
    pytest.skip("the brokers are not installed: make test SUITE=brokers", allow_module_level=True)

MSK = "arn:aws:kafka:us-east-1:000000000000:cluster/orders/751d2973-a626-431c-9d4e-d7975eb44dd7-2"
MQ = "arn:aws:mq:us-east-1:000000000000:broker:pizza:b-9bcfa592-423a-4942-879d-eb284b418fc8"
# The function fails for every batch with a record of this text.
APP = """
import base64, json
def handler(event, context):
    print("EVENT " + json.dumps(event))
    groups = event.get("records") or event["rmqMessagesByQueue"]
    texts = [base64.b64decode(one.get("value") or one["data"]).decode() for group in groups.values() for one in group]
    print("GOT " + json.dumps(texts))
    if "poison" in texts:
        raise ValueError("as it should")
"""


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    server = Kafka(tmp_path_factory.mktemp("kafka")).start()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def rabbit(tmp_path_factory):
    server = Rabbit(tmp_path_factory.mktemp("rabbit")).start()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, kafka, rabbit):
    options = (
        f'[gateway.brokers]\norders = {{ address = "127.0.0.1:{kafka.port}" }}\n'
        f'"arn:aws:mq:*" = {{ address = "amqp://127.0.0.1:{rabbit.port}" }}\n'
    )
    with Cluster(tmp_path_factory.mktemp("brokers"), gateways=2, options=options) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client(retries=5)


@pytest.fixture(scope="module")
def role(cluster):
    """A role that may read the secrets."""
    return create_role(cluster, "lambda", allow())


@pytest.fixture
def function(client, name, role):
    create(client, name, {"app.py": APP}, role=role)
    return name


def secret(cluster, name, **members):
    made = cluster.client(service="secretsmanager").create_secret(Name=name, SecretString=json.dumps(members))
    return made["ARN"]


def printed(cluster, name, word):
    """The documents that the function printed after a word, in order."""
    logs = cluster.client(service="logs", retries=5)
    return [
        json.loads(line.split(f"{word} ", 1)[1])
        for line in log_messages(logs, f"/aws/lambda/{name}", filterPattern=word)
    ]


def wait(cluster, name, *texts):
    until(lambda: set(texts) <= {text for batch in printed(cluster, name, "GOT") for text in batch}, f"records {texts}")


def result(client, uuid):
    return client.get_event_source_mapping(UUID=uuid)["LastProcessingResult"]


def test_a_topic_is_read_from_its_first_record_and_on_after_a_restart(cluster, client, kafka, function):
    kafka.create(function, partitions=2)
    kafka.send(function, "a", "b", partition=0, key=b"k", headers=[("h", b"\xff")])
    uuid = client.create_event_source_mapping(
        FunctionName=function, EventSourceArn=MSK, Topics=[function], StartingPosition="TRIM_HORIZON"
    )["UUID"]
    wait(cluster, function, "a", "b")
    [event] = printed(cluster, function, "EVENT")
    server = f"127.0.0.1:{kafka.port}"
    assert (event["eventSource"], event["eventSourceArn"], event["bootstrapServers"]) == ("aws:kafka", MSK, server)
    first, _ = event["records"][f"{function}-0"]
    assert first.pop("timestamp") > 0
    assert first == {
        "topic": function,
        "partition": 0,
        "offset": 0,
        "timestampType": "CREATE_TIME",
        "key": "aw==",
        "value": "YQ==",
        "headers": [{"h": [-1]}],
    }
    until(lambda: result(client, uuid) == "OK", "the last result")
    kafka.stop()
    kafka.start()
    kafka.send(function, "c", partition=0)
    kafka.send(function, "d", partition=1)
    wait(cluster, function, "c", "d")
    assert ["a", "b"] == printed(cluster, function, "GOT")[0]


def test_a_login_is_rejected_until_its_secret_is_right(cluster, client, kafka, function):
    kafka.create(function)
    kafka.send(function, "a")
    login = secret(cluster, f"{function}-login", username=USER, password="wrong")
    root = secret(cluster, f"{function}-root", certificate=(kafka.path / "ca.crt").read_text())
    servers = {"Endpoints": {"KAFKA_BOOTSTRAP_SERVERS": [f"127.0.0.1:{kafka.safe_port}"]}}
    access = [{"Type": "SASL_SCRAM_512_AUTH", "URI": login}, {"Type": "SERVER_ROOT_CA_CERTIFICATE", "URI": root}]
    uuid = client.create_event_source_mapping(
        FunctionName=function, SelfManagedEventSource=servers, Topics=[function], SourceAccessConfigurations=access
    )["UUID"]
    until(lambda: result(client, uuid).startswith("PROBLEM: SASL authentication failed."), "the problem")
    right = json.dumps({"username": USER, "password": PASSWORD})
    cluster.client(service="secretsmanager").put_secret_value(SecretId=login, SecretString=right)
    wait(cluster, function, "a")
    until(lambda: result(client, uuid) == "OK", "the last result")
    assert printed(cluster, function, "EVENT")[0]["eventSource"] == "SelfManagedKafka"


def test_a_poisoned_record_is_found_by_halving_and_sent_to_the_destination(cluster, client, kafka, function):
    kafka.create(function)
    kafka.send(function, "a", "poison", "b")
    sqs = cluster.client(service="sqs")
    url = sqs.create_queue(QueueName=function)["QueueUrl"]
    arn = f"arn:aws:sqs:us-east-1:000000000000:{function}"
    client.create_event_source_mapping(
        FunctionName=function,
        EventSourceArn=MSK,
        Topics=[function],
        StartingPosition="TRIM_HORIZON",
        MaximumRetryAttempts=0,
        BisectBatchOnFunctionError=True,
        DestinationConfig={"OnFailure": {"Destination": arn}},
    )
    wait(cluster, function, "b")
    [message] = until(lambda: sqs.receive_message(QueueUrl=url, WaitTimeSeconds=5).get("Messages"), "the document")
    info = json.loads(message["Body"])["KafkaBatchInfo"]
    assert (info["batchSize"], info["recordsInfo"][f"{function}-0"]["firstRecordOffset"]) == (1, "1")


def rabbit_mapping(cluster, client, function, **login):
    access = [{"Type": "BASIC_AUTH", "URI": secret(cluster, function, **login)}, {"Type": "VIRTUAL_HOST", "URI": "/"}]
    return client.create_event_source_mapping(
        FunctionName=function, EventSourceArn=MQ, Queues=[function], SourceAccessConfigurations=access
    )["UUID"]


def test_messages_stay_in_their_queue_until_the_function_has_processed_them(cluster, client, rabbit, function):
    rabbit.send(function, "a", content_type="text/plain", headers={"n": 10, "t": "x"})
    uuid = rabbit_mapping(cluster, client, function, username="guest", password="guest")
    wait(cluster, function, "a")
    [event] = printed(cluster, function, "EVENT")
    assert (event["eventSource"], event["eventSourceArn"]) == ("aws:rmq", MQ)
    [message] = event["rmqMessagesByQueue"][f"{function}::/"]
    properties = message["basicProperties"]
    assert (message["redelivered"], message["data"], properties["bodySize"]) == (False, "YQ==", 1)
    assert (properties["headers"], properties["contentType"]) == ({"n": 10, "t": {"bytes": [120]}}, "text/plain")
    rabbit.send(function, "poison", "b", "c")
    until(lambda: result(client, uuid) == "PROBLEM: Function call failed", "the failure")
    rabbit.stop()
    rabbit.start()
    rabbit.send(function, "d")
    until(
        lambda: any("d" in batch and "poison" not in batch for batch in printed(cluster, function, "GOT")),
        "a batch without poison",
    )
    client.delete_event_source_mapping(UUID=uuid)
    left = until(lambda: rabbit.channel().basic_get(function, auto_ack=True)[2], "the message that always failed")
    assert left == b"poison"


def test_a_rejected_login_to_rabbitmq_is_shown(cluster, client, rabbit, function):
    uuid = rabbit_mapping(cluster, client, function, username="guest", password="wrong")
    until(lambda: result(client, uuid).startswith("PROBLEM: SASL authentication failed."), "the problem")


def test_other_gateways_read_on(cluster, client, kafka, rabbit, function):
    kafka.create(function)
    rabbit.send(function, "q0")
    rabbit_mapping(cluster, client, function, username="guest", password="guest")
    client.create_event_source_mapping(
        FunctionName=function, EventSourceArn=MSK, Topics=[function], StartingPosition="LATEST"
    )
    kafka.send(function, "t0")
    wait(cluster, function, "q0", "t0")
    for n, gateway in enumerate(cluster.nodes("gateway"), 1):
        cluster.kill(gateway)
        kafka.send(function, f"t{n}")
        rabbit.send(function, f"q{n}")
        wait(cluster, function, f"t{n}", f"q{n}")
        cluster.wait_restarted(gateway)
