"""Real message brokers on loopback: RabbitMQ from Debian's package, Apache Kafka from Maven's (`make test
SUITE=brokers` gets both)."""

import os
import pathlib
import signal
import socket
import subprocess

from support.harness import ROOT, free_port, until

RABBITMQ = pathlib.Path("/usr/lib/rabbitmq/bin/rabbitmq-server")
KAFKA = ROOT / "target" / "kafka"
# The user that logs in to Kafka.
USER, PASSWORD = "reader", "pass"


class Server:
    """A process that can be killed and started again with its data."""

    def start(self):
        with open(self.path / "server.log", "ab") as log:
            self.process = subprocess.Popen(
                self.command, env={**os.environ, **self.env}, stdout=log, stderr=log, start_new_session=True
            )

        def ready():
            if self.process.poll() is not None:
                raise SystemExit((self.path / "server.log").read_text(errors="replace")[-4000:])
            with socket.create_connection(("127.0.0.1", self.port), timeout=1):
                return self.is_ready()

        until(ready, f"{self.command[0]} ready; log: {self.path}/server.log", 90, every=0.2)
        return self

    def is_ready(self):
        return True

    def stop(self):
        # Both start more processes.
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Rabbit(Server):
    def __init__(self, path):
        self.path, self.port = path, free_port()
        self.command = [str(RABBITMQ)]
        name = f"hearth{self.port}"
        self.env = {
            "HOME": str(path),
            "RABBITMQ_NODENAME": f"{name}@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(free_port()),
            "ERL_EPMD_PORT": str(free_port()),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_MNESIA_BASE": str(path / "mnesia"),
            "RABBITMQ_LOG_BASE": str(path / "log"),
            "RABBITMQ_PID_FILE": str(path / "pid"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(path / "plugins"),
        }

    def channel(self):
        import pika

        connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port))
        channel = connection.channel()
        channel.confirm_delivery()
        return channel

    def is_ready(self):
        self.channel().connection.close()
        return True

    def send(self, queue, *texts, **properties):
        import pika

        channel = self.channel()
        channel.queue_declare(queue, durable=True)
        for text in texts:
            channel.basic_publish("", queue, text.encode(), pika.BasicProperties(delivery_mode=2, **properties))
        channel.connection.close()


def certificates(path):
    """A CA, and a certificate of it for 127.0.0.1 with its key in one file."""

    def openssl(*command):
        subprocess.run(["openssl", *command], cwd=path, check=True, capture_output=True)

    openssl(
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-subj",
        "/CN=ca",
        "-days",
        "2",
        "-keyout",
        "ca.key",
        "-out",
        "ca.crt",
    )
    openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=kafka", "-keyout", "server.key", "-out", "server.csr")
    (path / "san").write_text("subjectAltName=IP:127.0.0.1")
    openssl(
        "x509",
        "-req",
        "-days",
        "2",
        "-CA",
        "ca.crt",
        "-CAkey",
        "ca.key",
        "-set_serial",
        "1",
        "-extfile",
        "san",
        "-in",
        "server.csr",
        "-out",
        "server.crt",
    )
    (path / "server.pem").write_text((path / "server.key").read_text() + (path / "server.crt").read_text())


class Kafka(Server):
    """Without a login at `port`, with SASL over TLS at `safe_port`."""

    def __init__(self, path):
        self.path, self.port, self.safe_port, controller = path, free_port(), free_port(), free_port()
        certificates(path)
        own = f"PLAINTEXT://127.0.0.1:{self.port},SASL_SSL://127.0.0.1:{self.safe_port}"
        module = "org.apache.kafka.common.security"
        (path / "server.properties").write_text(f"""
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners={own},CONTROLLER://127.0.0.1:{controller}
advertised.listeners={own}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
log.dirs={path}/data
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
auto.create.topics.enable=false
ssl.keystore.type=PEM
ssl.keystore.location={path}/server.pem
ssl.truststore.type=PEM
ssl.truststore.location={path}/ca.crt
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512
listener.name.sasl_ssl.plain.sasl.jaas.config={module}.plain.PlainLoginModule required username="a" password="a" user_{USER}="{PASSWORD}";
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config={module}.scram.ScramLoginModule required;
""")
        java = ["java", "-Xmx400m", "-cp", f"{KAFKA}/*"]
        self.command, self.env = [*java, "kafka.Kafka", str(path / "server.properties")], {}
        subprocess.run(
            [
                *java,
                "kafka.tools.StorageTool",
                "format",
                "-t",
                "MkU3OEVBNTcwNTJENDM2Qg",
                "-c",
                str(path / "server.properties"),
                "--add-scram",
                f"SCRAM-SHA-512=[name={USER},password={PASSWORD}]",
            ],
            check=True,
            capture_output=True,
        )

    def is_ready(self):
        from kafka.admin import KafkaAdminClient

        KafkaAdminClient(bootstrap_servers=f"127.0.0.1:{self.port}").close()
        return True

    def create(self, topic, partitions=1):
        from kafka.admin import KafkaAdminClient, NewTopic

        admin = KafkaAdminClient(bootstrap_servers=f"127.0.0.1:{self.port}")
        admin.create_topics([NewTopic(topic, partitions, 1)])
        admin.close()

    def send(self, topic, *texts, **members):
        from kafka import KafkaProducer

        producer = KafkaProducer(bootstrap_servers=f"127.0.0.1:{self.port}", acks="all")
        for sent in [producer.send(topic, text.encode(), **members) for text in texts]:
            sent.get(30)
        producer.close()
