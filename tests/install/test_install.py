"""Installs clusters from the Debian package, on machines with a real systemd: `make test SUITE=install`.

The tests of this file run in order, and those with the fixture `three` continue with one cluster."""

import contextlib
import itertools
import json
import os
import pathlib
import re
import resource
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
import zipfile
from concurrent.futures import ThreadPoolExecutor

import boto3
import botocore.config
import botocore.exceptions
import pytest

from machines import site
from support import namespaces
from support.harness import ROOT, Threads, create, invoke, until, until_equal
from support.namespaces import inside
from support.principals import error_of
from support.stack_cases import trust

PACKAGE = pathlib.Path(os.environ["HEARTH_PACKAGE"])
GUIDE = (ROOT / "docs/operate/install.md").read_text()
INSTALL, INIT, JOIN, CHECK = re.findall(
    r"^```\n((?s:.*?))^```$", GUIDE.replace("hearth_0.1.0_amd64.deb", PACKAGE.name), re.M
)
RECORDER = """
import boto3
s3 = boto3.client("s3")

def handler(event, context):
    if "record" in event:
        s3.put_object(Bucket="events", Key=event["record"], Body=b"")
    return event
"""
PORT_SCANNER = """
import socket

def is_open(host, port):
    with socket.socket() as connection:
        connection.settimeout(1)
        return connection.connect_ex((host, port)) == 0

def handler(event, context):
    return [target for target in event if is_open(*target)]
"""
PACK = "/var/lib/hearth/packs/postgres/bin"
PATRONICTL = f"{PACK}/patronictl -c /etc/hearth/database/patroni.yaml"
SERVER_CERTIFICATE = "/etc/hearth/database/server.pem"
DATABASE_PORTS = [7700, 7701, 7702, 7703]
DEPLOY_ALBUM = """
import os, pathlib, sys, types, boto3
from support import album
cluster = types.SimpleNamespace(client=lambda service: boto3.client(service), env=lambda: os.environ)
assert cluster.client("cloudformation").meta.endpoint_url.startswith("https://")
album.deploy(cluster, "album", pathlib.Path(sys.argv[1]))
print(album.use(cluster, "album"))
"""


def install(machine):
    shutil.copy(PACKAGE, machine.file("/root"))
    machine.run(INSTALL)
    machine.file(f"/root/{PACKAGE.name}").unlink()
    return machine


def replace_executable(machine, version):
    """Installs the package's executable with another version number of the same length: see `hearth_node::version`."""
    path = machine.file("/usr/bin/hearth")
    own = machine.run("hearth --version").stdout.split()[1]
    content = path.read_bytes()
    path.unlink()
    path.write_bytes(content.replace(f"hearth-version={own}".encode(), f"hearth-version={version}".encode()))
    path.chmod(0o755)
    assert machine.run("hearth --version").stdout.split() == ["hearth", version]


def join_command(machine, flags=""):
    return machine.run(f"hearth token create {flags}").stdout.strip()


def members(machine):
    """Returns the ids of all nodes that the cluster lists."""
    return sorted(int(line.split()[0]) for line in machine.run("hearth nodes").stdout.splitlines()[1:])


def copies(machine):
    """Returns the role of each copy of the database that is ready, by its address."""
    servers = json.loads(machine.run(f"{PATRONICTL} list --format json").stdout)
    return {one["Host"].split(":")[0]: one["Role"] for one in servers if one["State"] in ("running", "streaming")}


def move_primary_to(machine):
    name = re.search(r"^name: (.*)", machine.file("/etc/hearth/database/patroni.yaml").read_text(), re.M)[1]
    switch = lambda: machine.run(f"{PATRONICTL} switchover --force --candidate {name}", check=False) and False
    until(lambda: copies(machine)[machine.address] == "Leader" or switch(), f"{name} is the primary", every=1)


def assert_database_is_on(*machines):
    """Each machine has a copy and a vote, no other machine has, and all storage nodes know them."""
    first, addresses = machines[0], sorted(machine.address for machine in machines)
    etcd = lambda at, words: at.run(f"cd /var/lib/hearth/database; {PACK}/etcdctl --endpoints unix://etcd:0 {words}")
    members = lambda: sorted(
        re.findall(r"https://([\d.]+):7703.*, (true|false)$", etcd(first, "member list").stdout, re.M)
    )
    until(lambda: members() == [(address, "false") for address in addresses], "etcd has these voters", every=1)
    roles = ["Leader"] + ["Quorum Standby"] * (len(machines) - 1)
    until(lambda: sorted(copies(first).values()) == roles, "all standbys are synchronous", every=1)
    until(lambda: "synchronous_mode_strict: true" in first.run(f"{PATRONICTL} show-config").stdout, "strict mode")
    [primary] = [machine for machine in machines if copies(first)[machine.address] == "Leader"]
    status = lambda: json.loads(etcd(primary, "endpoint status -w json").stdout)[0]["Status"]
    until(lambda: (own := status())["leader"] != own["header"]["member_id"], "another machine leads etcd", every=1)
    for machine in machines:
        url = machine.file("/var/lib/hearth/storage/tls/postgres.url")
        until(lambda: re.findall(r"([\d.]+):7700", url.read_text()) == addresses, "the URL has these machines")


def request(machine, certificate, url, **options):
    """Sends a request from a machine with a controller, and returns its status."""
    context = ssl.create_default_context(cafile=machine.file("/etc/hearth/ca/ca.pem"))
    context.load_cert_chain(certificate)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with inside(machine.name):
        return opener.open(urllib.request.Request(url, **options), timeout=10).status


def open_ports(namespace, machine, ports=DATABASE_PORTS):
    """Returns the ports of a machine to which root can connect from a network namespace."""

    def is_open(port):
        with inside(namespace), socket.socket() as connection:
            connection.settimeout(5)
            return connection.connect_ex((machine.address, port)) == 0

    return [port for port in ports if is_open(port)]


@contextlib.contextmanager
def idle_connections(namespace, machine, port, count):
    """Tries to open `count` connections that send nothing, and yields how many are accepted."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with contextlib.ExitStack() as connections:
        accepted = 0
        with inside(namespace):
            for _ in range(count):
                with contextlib.suppress(ConnectionRefusedError):
                    connections.enter_context(socket.create_connection((machine.address, port), 30))
                    accepted += 1
                    # Patroni's backlog is short, and a dropped packet costs a second.
                    time.sleep(0.005)
        yield accepted


@contextlib.contextmanager
def container_on(machine):
    """Yields a network namespace whose connections leave with the machine's address, like those of a function."""
    name, link = f"{machine.name}-container", "hearthtest"
    namespaces.run("ip", "netns", "add", name)
    try:
        for namespace, command in [
            (machine.name, f"link add {link} type veth peer name eth0 netns {name}"),
            (machine.name, f"addr add 172.17.0.1/24 dev {link}"),
            (machine.name, f"link set {link} up"),
            (name, "addr add 172.17.0.2/24 dev eth0"),
            (name, "link set eth0 up"),
            (name, "route add default via 172.17.0.1"),
        ]:
            namespaces.run("ip", "-n", namespace, *command.split())
        chain = "type nat hook postrouting priority 100; ip saddr 172.17.0.2 masquerade;"
        machine.run(f"nft 'table ip container {{ chain postrouting {{ {chain} }}; }}'")
        yield name
        machine.run("nft delete table ip container")
    finally:
        namespaces.run("ip", "netns", "del", name)


class Site:
    def __init__(self, office, boot):
        self.office, self.boot, self.machines, self.secrets = office, boot, {}, {}

    def __getitem__(self, number):
        if number not in self.machines:
            self.machines[number] = install(self.boot(number))
        return self.machines[number]

    def read_secrets(self, number):
        self.secrets = dict(re.findall(r"export (\w+)=(\S+)", self[number].run("hearth context env").stdout))

    def client(self, number, service="lambda", read_timeout=45, retries=0, **config):
        """Its requests must be sent `inside` the office."""
        return boto3.Session().client(
            service,
            endpoint_url=f"http://10.0.0.{number}:9100",
            region_name="us-east-1",
            aws_access_key_id=self.secrets["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=self.secrets["AWS_SECRET_ACCESS_KEY"],
            config=botocore.config.Config(
                retries={"max_attempts": retries}, connect_timeout=2, read_timeout=read_timeout, proxies={}, **config
            ),
        )


@pytest.fixture(scope="module")
def three(tmp_path_factory):
    with site(tmp_path_factory.mktemp("site")) as (office, boot):
        yield Site(office, boot)


class Load(Threads):
    """Invocations and events through the gateways that are ready, as behind a load balancer. Nothing is retried."""

    def __init__(self, site, numbers):
        super().__init__()
        self.site, self.numbers, self.ready = site, numbers, list(numbers)
        self.accepted, self.responses, self.failures = set(), 0, []
        self.threads = [threading.Thread(target=self.check, args=(number,)) for number in numbers]
        self.threads += [threading.Thread(target=self.send, args=(name,)) for name in "ab"]

    def check(self, number):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with inside(self.site.office):
            while not self.stopping.wait(0.2):
                try:
                    is_ready = opener.open(f"http://10.0.0.{number}:9180/readyz", timeout=2).status == 200
                except OSError:
                    is_ready = False
                with self.lock:
                    self.ready = sorted({*self.ready, number} if is_ready else {*self.ready} - {number})

    def send(self, name):
        clients = {number: self.site.client(number) for number in self.numbers}
        with inside(self.site.office):
            for turn in itertools.takewhile(lambda _: not self.stopping.wait(0.2), itertools.count()):
                ready, key = self.ready or self.numbers, f"{name}-{time.time_ns()}"
                client = clients[ready[turn % len(ready)]]
                try:
                    assert invoke(client, "recorder", {"turn": turn})[1] == {"turn": turn}
                    client.invoke(FunctionName="recorder", InvocationType="Event", Payload=f'{{"record": "{key}"}}')
                    with self.lock:
                        self.responses += 1
                        self.accepted.add(key)
                except (botocore.exceptions.BotoCoreError, botocore.exceptions.ClientError) as error:
                    self.failures.append(f"{time.strftime('%T')} {error}")

    def proceed(self):
        count = self.responses + 20
        until(lambda: self.responses >= count, "20 more responses", 120)

    def assert_all_events_ran(self):
        def missing():
            pages = self.site.client(1, "s3").get_paginator("list_objects_v2").paginate(Bucket="events")
            return self.accepted - {item["Key"] for page in pages for item in page.get("Contents", [])}

        with inside(self.site.office):
            until(lambda: not missing(), "all accepted events have run", 240, every=1)
        print(f"\n{len(self.accepted)} invocations and as many events; {len(self.failures)} failed: {self.failures}")


def test_the_guide_fits_on_one_screen_and_its_commands_form_a_cluster(three):
    assert len(GUIDE.splitlines()) <= 45
    first, *others = (three[number] for number in (1, 2, 3))
    started = time.monotonic()
    printed = first.run(INIT).stdout
    commands = [JOIN.replace("TOKEN", token) for token in re.findall(r"--token (\S+)", printed)]
    assert all(command.removeprefix("sudo ") in printed for command in commands) and "in PostgreSQL" in printed
    with ThreadPoolExecutor() as pool:
        joined = list(pool.map(lambda machine, command: machine.run(command).stdout, others, commands))
    seconds = time.monotonic() - started
    print(printed, *joined, f"ready after {seconds:.0f} s", sep="\n")
    assert members(first) == [11, 12, 13, 21, 22, 23, 31, 32, 33]
    assert "1 invocations, 0 failed" in others[1].run(CHECK).stdout
    print(first.run("hearth doctor").stdout)
    three.read_secrets(1)

    # A second run changes nothing, and other settings are rejected.
    pids = lambda: [machine.run("systemctl show -p MainPID 'hearth@*'").stdout for machine in (first, others[0])]
    before = pids()
    assert "hearth join" not in first.run(INIT).stdout
    others[0].run(commands[0])
    first.rejects("hearth init --region eu-west-1", "exists with other settings")
    others[0].rejects("hearth init", "has joined the cluster")
    assert pids() == before


def test_an_operator_deploys_the_example_over_tls_from_another_computer(three, tmp_path):
    hearth = shutil.copy(three[1].file("/usr/bin/hearth"), tmp_path)
    keys = {name: value for name, value in three.secrets.items() if "KEY" in name}
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "PYTHONPATH": str(ROOT / "tests"), **keys}

    def run(*command, **options):
        command = ["nsenter", f"--net=/run/netns/{three.office}", *command]
        done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=400, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    run(hearth, "context", "import", "-", input=three[2].run("hearth context export").stdout)
    assert "alive, leads" in run(hearth, "nodes")
    assert "photos: 1, bytes: 69" in run(hearth, "exec", "--", sys.executable, "-c", DEPLOY_ALBUM, tmp_path)

    # Browsers need neither `hearth exec` nor a domain.
    direct = ["env", *(f"{name}={value}" for name, value in three.secrets.items())]
    assert "recorded" in run(*direct, sys.executable, ROOT / "examples/photo-album/use.py", "album")

    certificate = tmp_path / ".config/hearth/node.pem"
    before = certificate.read_text()
    run("faketime", "-f", "+2d", hearth, "nodes")
    assert certificate.read_text() != before
    assert "3 of 3 controllers respond" in run(hearth, "doctor")


def test_roles_without_sandboxes_are_confined(three):
    first, roles = three[1], ("controller", "gateway", "storage")
    for role in roles:
        first.run(f"systemd-analyze security --threshold=30 hearth@{role}")
        pid = first.run(f"systemctl show --value --property MainPID hearth@{role}").stdout.strip()
        assert first.run(f"stat --format=%U /proc/{pid}").stdout.strip() == f"hearth-{role}"
        find = f"setpriv --reuid=hearth-{role} --regid=hearth-{role} --clear-groups find"
        assert first.run(f"cd /; {find} /etc/hearth/secrets /opt/hearth -writable").stdout == ""
        others = " ".join(f"/var/lib/hearth/{one} /etc/hearth/{one}.toml" for one in ("worker", *roles) if one != role)
        assert first.run(f"cd /; {find} {others} -maxdepth 0 -readable").stdout == ""


def test_only_storage_nodes_open_the_database_and_no_node_opens_etcd(three):
    first = three[1]
    assert_database_is_on(first, three[2], three[3])
    move_primary_to(first)

    def psql(role, user):
        tls = f"/var/lib/hearth/{role}/tls"
        files = f"sslmode=verify-full sslrootcert={tls}/ca.pem sslcert={tls}/node.pem sslkey=node.pem"
        query = "select rolsuper from pg_roles where rolname = current_user"
        connection = f"host=10.0.0.1 port=7700 dbname=hearth user={user} {files}"
        return first.run(f"install -m 600 {tls}/node.pem .; {PACK}/psql -Atc '{query}' '{connection}'", check=False)

    assert psql("storage", "hearth").stdout == "f\n"
    for role, user in [("storage", "postgres"), ("worker", "hearth"), ("gateway", "hearth")]:
        assert "certificate authentication failed" in psql(role, user).stderr

    worker = first.file("/var/lib/hearth/worker/tls/node.pem")
    for url in ("https://10.0.0.1:7702/version", "https://10.0.0.1:7703/members"):
        assert request(three[2], first.file(SERVER_CERTIFICATE), url) == 200
        with pytest.raises(OSError):
            request(three[2], worker, url)
    with pytest.raises(OSError, match="401"):
        request(three[2], worker, "https://10.0.0.1:7701/reload", data=b"")


def test_the_database_gets_a_new_certificate_when_one_is_due(three):
    first, path = three[1], SERVER_CERTIFICATE
    before = first.file(path).read_text()
    first.run("sed -i 's/^issued_ms = .*/issued_ms = 1/' /etc/hearth/database/certificate.toml")
    until(lambda: first.file(path).read_text() != before, "a new certificate")
    context = ssl.create_default_context(cafile=first.file("/etc/hearth/ca/ca.pem"))
    context.load_cert_chain(first.file(path))

    def has_loaded_it(port):
        with inside(three[2].name), socket.create_connection(("10.0.0.1", port), 5) as connection:
            if port == 7700:
                # PostgreSQL's request for TLS.
                connection.sendall(bytes.fromhex("0000000804d2162f"))
                if connection.recv(1) != b"S":
                    return False
            with context.wrap_socket(connection, server_hostname="10.0.0.1") as secure:
                return ssl.DER_cert_to_PEM_cert(secure.getpeercert(True)) in first.file(path).read_text()

    for port in (7700, 7701, 7702):
        until(lambda: has_loaded_it(port), f"port {port} has the new certificate", every=0.5)


def test_functions_reach_no_port_of_the_database(three):
    with inside(three.office), socket.create_server(("10.0.0.254", 7704)):
        iam = three.client(1, "iam")
        role = iam.create_role(RoleName="scanner", AssumeRolePolicyDocument=json.dumps(trust("lambda")))["Role"]["Arn"]
        create(three.client(1), "scanner", {"app.py": PORT_SCANNER}, role=role, Timeout=30)
        ports = [[f"10.0.0.{number}", port] for number in (1, 2, 3) for port in range(7700, 7704)]
        assert invoke(three.client(1), "scanner", [*ports, ["10.0.0.254", 7704]])[1] == [["10.0.0.254", 7704]]


def test_other_hosts_users_and_containers_reach_no_port_of_the_database(three):
    first, second = three[1], three[2]
    for machine in (first, second, three[3]):
        assert open_ports(second.name, machine) == DATABASE_PORTS
        assert open_ports(three.office, machine) == []
    with container_on(second) as container:
        for machine in (first, second):
            assert open_ports(container, machine, [7400, *DATABASE_PORTS]) == [7400]

    for user, expected in [("nobody", []), ("hearth-gateway", []), ("hearth-storage", [7700])]:
        for machine in (first, second):
            connect = f"setpriv --reuid={user} bash -c 'exec 3<>/dev/tcp/{machine.address}/%d'"
            assert [port for port in DATABASE_PORTS if not first.run(connect % port, False).returncode] == expected

    # The reload of a host's firewall deletes all tables.
    first.run("nft flush ruleset")
    until_equal(lambda: open_ports(three.office, first), [], "the table is restored", every=1)
    assert "only the cluster's machines reach" in first.run("hearth doctor", check=False).stdout


def test_idle_connections_do_not_stop_postgresql(three):
    first, second = three[1], three[2]
    move_primary_to(first)
    assert_database_is_on(first, second, three[3])
    pid_file = first.file("/var/lib/hearth/database/postgres/postmaster.pid")
    pid = pid_file.read_text().split()[0]
    with idle_connections(second.name, first, 7701, 1100) as accepted:
        assert 20 < accepted <= 32
        assert request(three[3], first.file(SERVER_CERTIFICATE), "https://10.0.0.1:7701/primary") == 200

    # Without the table, Patroni still has enough descriptors.
    first.run("systemctl stop hearth-database; nft delete table inet hearth_database")
    assert "any host can connect" in first.run("hearth doctor", check=False).stdout
    with idle_connections(three.office, first, 7701, 1100) as accepted:
        assert accepted == 1100
        # The watchdog would act after 15 seconds.
        time.sleep(20)
        assert pid_file.read_text().split()[0] == pid

    # As at a boot, a server loads the table before it opens its ports.
    first.run("systemctl restart hearth-etcd")
    until_equal(lambda: open_ports(second.name, first), DATABASE_PORTS, "etcd has started", every=1)
    assert open_ports(three.office, first) == []
    assert "new machines cannot reach" in first.run("hearth doctor", check=False).stdout
    first.run("systemctl start hearth-database")
    assert_database_is_on(first, second, three[3])


def test_the_support_bundle_has_no_secret(three):
    first = three[1]
    first.run("hearth doctor --bundle support.zip")
    with zipfile.ZipFile(first.file("/root/support.zip")) as archive:
        files = {name: archive.read(name).decode() for name in archive.namelist()}
    assert "the storage" in files["storage/log.txt"] and "hearth_raft_is_leader" in files["controller/metrics.txt"]
    secrets = re.findall(r"=(\S+)", first.file("/etc/hearth/secrets").read_text())
    assert not [name for name, text in files.items() for secret in [*secrets, "PRIVATE KEY"] if secret in text]


def test_a_machine_is_powered_off_under_load_and_a_fourth_joins(three):
    first, fourth = three[1], three[4]
    with inside(three.office):
        three.client(1, "s3").create_bucket(Bucket="events")
        iam = three.client(1, "iam")
        role = iam.create_role(RoleName="recorder", AssumeRolePolicyDocument=json.dumps(trust("lambda")))["Role"]["Arn"]
        iam.attach_role_policy(RoleName="recorder", PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
        create(three.client(1), "recorder", {"app.py": RECORDER}, role=role, MemorySize=1024, Timeout=30)
    # Machine 3 is to lead when it is lost, so that the fourth joins during an election.
    first.run(
        "hearth drain 11; hearth drain 21 --wait; hearth drain 11 --wait; hearth drain 11 --undo; hearth drain 21 --undo"
    )
    command = join_command(first)
    with Load(three, [1, 2, 3]) as load:
        load.proceed()
        assert load.failures == []
        three[3].power_off()
        print(fourth.run(command).stdout)
        load.proceed()
    load.assert_all_events_ran()
    # Each client can have had one request at the lost machine, and one more before the health check noticed.
    assert len(load.failures) <= 4

    report = first.run("hearth doctor", check=False)
    assert report.returncode == 1 and "hearth leave --machine 3" in report.stdout, report.stdout
    first.rejects("hearth leave --machine 2", "is running")
    first.run("hearth leave --machine 3")
    assert members(first) == [11, 12, 13, 21, 22, 23, 41, 42, 43]
    assert_database_is_on(first, three[2], fourth)
    until(lambda: "10.0.0.3" not in first.run("nft --terse list table inet hearth_database").stdout, "its ports close")


def test_both_keys_are_rotated_as_documented(three):
    """The tests below restart all nodes, and let another machine join."""
    first, *others = machines = [three[number] for number in (1, 2, 4)]
    old = re.findall(r"(?:MASTER_KEY|SECRET_ACCESS_KEY)=(\S+)", first.file("/etc/hearth/secrets").read_text())
    with Load(three, [1, 2, 4]) as load:
        load.proceed()
        runs = [first.run("hearth master-key rotate"), *(one.run("hearth master-key show") for one in others)]
        load.proceed()
    load.assert_all_events_ran()
    assert load.failures == []
    assert ["No controller accepts a former" in run.stderr for run in runs] == [False, False, True]

    first.run("hearth root-key rotate")
    for machine in others:
        machine.run("hearth root-key show")
    [secrets] = {machine.file("/etc/hearth/secrets").read_text() for machine in machines}
    assert len(old) == 2 and not any(key in secrets for key in old)
    with inside(three.office):
        until(lambda: error_of(three.client(2).list_functions)[0], "the former root key is rejected")
    three.read_secrets(1)


def test_all_machines_are_upgraded_under_load(three):
    machines = [three[number] for number in (1, 2, 4)]
    for machine in machines:
        replace_executable(machine, "0.1.1")
    # The machine that is upgraded last has a new pack, and runs the primary.
    machines[1].run("touch /usr/share/hearth/postgres.tar.gz")
    move_primary_to(machines[1])
    assert_database_is_on(*machines)
    assert "hearth upgrade" in until(lambda: machines[0].run("hearth doctor"), "a healthy cluster", every=1).stdout
    with Load(three, [1, 2, 4]) as load:
        load.proceed()
        printed = [machine.run("hearth upgrade").stdout for machine in [*machines, *machines[:2]]]
        load.proceed()
    print(*printed, sep="\n")
    load.assert_all_events_ran()
    assert load.failures == []
    assert ["The other nodes wait" in text for text in printed] == [True] * 2 + [False] * 3
    assert "".join(printed).count("Restarting the database's servers") == 1
    assert_database_is_on(*machines)
    assert copies(machines[0])["10.0.0.2"] == "Quorum Standby"
    assert machines[0].run("hearth nodes").stdout.count(" 0.1.1") == 9
    for machine in machines:
        assert "releases" not in machine.run("hearth doctor").stdout
        assert len(list(machine.file("/opt/hearth/releases").iterdir())) == 1


def test_a_machine_boots_without_the_first_controller(three):
    three[1].run("systemctl stop hearth@controller")
    three[1].run("systemctl restart hearth@worker hearth@gateway")
    until(lambda: three[1].run("hearth try"), "an invocation through machine 1", every=1)
    three[1].power_off()
    three[1].power_on()
    until(lambda: three[1].run("hearth doctor"), "a healthy cluster", 120, every=1)
    with inside(three.office):
        assert three.client(2, "s3").list_objects_v2(Bucket="events")["KeyCount"] > 0


def test_a_rejected_join_leaves_no_member_and_a_second_try_works(three):
    first, new = three[1], three[5]
    before, command = members(first), join_command(first)
    replace_executable(new, "0.1.0")
    if "0.1.1" in first.run("hearth --version").stdout:
        new.rejects(command, "older release")
    replace_executable(new, "0.1.1")

    expired = join_command(first, "--ttl 1ms")
    pin, secret = command.split(".")[-4:-2]
    new.rejects(expired, "has expired")
    new.rejects(command.replace(secret, "0" * 64), "unknown to this cluster")
    new.rejects(command.replace(pin, "0" * 64), "the token must be from the cluster at this URL")
    new.rejects(command[:-30], "not a token for a machine")
    new.rejects(re.sub(r":7400", ":7401", command), "no controller responds")
    new.rejects(f"faketime -f +3m {command}", "clock differs from the cluster's")
    new.rejects(f"faketime -f -2d {command}", "clock")
    new.rejects(f"{command} --role storage", "does not allow the role storage")
    new.rejects(f"{join_command(first, '--machine-roles worker')},controller", "does not allow the role controller")
    new.rejects(f"setpriv --reuid=65534 {command}", "run it as root")

    new.run("mount -t tmpfs -o size=1M tmpfs /var/lib/hearth")
    new.rejects(command, "MiB free")
    new.run("umount /var/lib/hearth")

    new.run("systemd-run --unit squatter --socket-property ListenStream=9100 /bin/true")
    new.rejects(command, "port 9100 is in use")
    new.run("systemctl stop squatter.socket")
    assert members(first) == before and not new.file("/etc/hearth/secrets").exists()

    # The command is killed after each of its steps, and continues each time.
    for step in ("Writing", "Starting controller", "Starting the database", "Starting worker"):
        with new.start(command) as process:
            assert any(line.startswith(step) for line in process.stdout), process.stderr.read()
            os.killpg(process.pid, signal.SIGKILL)
        until(lambda: new.run("flock -n /run/hearth-machine.lock true"), "the command has ended")
    new.run(command)
    assert len(members(first)) == len(before) + 3

    new.rejects(join_command(first), "with another token")
    new.run("cp /etc/hearth/gateway.toml good.toml; echo typo >>/etc/hearth/gateway.toml")
    new.rejects("hearth leave --delete-data", "cannot be found")
    new.run("cp good.toml /etc/hearth/gateway.toml")
    move_primary_to(new)
    new.run("hearth leave")
    assert members(first) == before
    assert_database_is_on(first, three[2], three[4])
    assert (
        list(new.file("/etc/hearth").iterdir()) == []
        and new.run("systemctl list-units -q 'hearth@*' 'hearth-*'").stdout == ""
    )
    assert "hearth_database" not in new.run("nft list tables").stdout
    until_equal(lambda: open_ports(new.name, first), [], "the ports are closed to it", every=1)
    new.rejects(command, "was used already")


def test_a_machine_with_only_a_worker_has_no_secret(three):
    first, new = three[1], three[5]
    before = members(first)
    number = int(re.search(r"is number (\d+)", new.run(join_command(first, "--machine-roles worker")).stdout)[1])
    assert members(first) == [*before, 10 * number + 2]
    assert sorted(path.name for path in new.file("/etc/hearth").iterdir()) == [
        "cluster.toml",
        "machine.toml",
        "worker.toml",
    ]
    assert open_ports(new.name, first) == []
    new.rejects("hearth token create", "on a machine with a controller")
    assert "3 of 3 controllers respond" in new.run("hearth doctor").stdout
    new.run("touch /var/lib/hearth/storage/other")
    assert f"hearth leave --machine {number}" in new.run("hearth leave; rm /var/lib/hearth/storage/other").stdout
    until(
        lambda: members(first) == before or not first.run(f"hearth leave --machine {number}"), "it is removed", every=1
    )


def test_a_machine_without_a_controller_reaches_only_postgresql_until_it_is_revoked(three):
    first, new = three[1], three[5]
    number = int(re.search(r"is number (\d+)", new.run(join_command(first, "--machine-roles gateway")).stdout)[1])
    until_equal(lambda: open_ports(new.name, first), [7700], "its storage node is admitted", every=1)
    with inside(three.office):
        three.client(5, "s3").list_buckets()
    new.run("hearth leave")
    first.run(f"hearth revoke storage {10 * number + 4}")
    until_equal(lambda: open_ports(new.name, first), [], "the port is closed to it", every=1)


def test_a_cluster_with_other_settings_is_created_and_deleted(three):
    machine = three[5]
    machine.file("/root/options.toml").write_text(
        '[controller.raft]\nelection_timeout = "3s"\nheartbeat_interval = "1s"\n'
    )
    flags = (
        "--name lab --region eu-west-1 --account-id 123456789012 --port 443 --domain lab.example --options options.toml"
    )
    flags += " --sandbox gvisor"
    machine.rejects(f"hearth init {flags}", "raft.election_timeout")
    machine.run("sed -i s/1s/500ms/ options.toml")
    machine.run(f"hearth init {flags}")
    assert "1 invocations, 0 failed" in machine.run("hearth try").stdout
    with machine.start("hearth try --for 10s"):
        until(lambda: machine.run("grep -qsa '^runsc-sandbox' /proc/[0-9]*/cmdline"), "the function runs in gVisor")
    assert "lab.example does not resolve" in machine.run("hearth doctor").stdout
    journal = machine.run("journalctl -o cat -u hearth@controller").stdout
    assert int(re.findall(r'"lease_ms":(\d+)', journal)[-1]) > 2000
    machine.rejects(join_command(three[1]), "belongs to the cluster lab")
    machine.rejects("hearth leave", "--delete-data")
    machine.run("hearth leave --delete-data")
    assert (
        machine.run("find /etc/hearth /opt/hearth /var/lib/hearth/storage /var/lib/hearth/database -type f").stdout
        == ""
    )


def documented_commands(page, word, **values):
    """Returns the code block of a page in docs/operate that has `word`, with values for its placeholders."""
    blocks = re.findall(r"^ *```\w*\n((?s:.*?))^ *```$", (ROOT / "docs/operate" / page).read_text(), re.M)
    [block] = [block for block in blocks if word in block]
    return re.sub(r"\b[A-Z]{4}\b", lambda found: values[found[0]], block)


def test_a_cluster_that_has_lost_most_machines_is_restored_as_documented(three):
    first, new = three[1], three[5]
    first.run("hearth backup cluster.tar; hearth storage backup --out storage.tar")
    with inside(three.office):
        three.client(1, "s3").create_bucket(Bucket="after-the-backup")
    three[2].power_off()
    three[4].power_off()
    assert "Most controllers are lost" in first.run("hearth doctor", check=False).stdout

    name = re.search(r"cluster +(\S+)", first.run("hearth context show").stdout)[1]
    first.run("systemctl stop hearth@controller")
    first.run(documented_commands("operations.md", "--same-cluster", FILE="/root/cluster.tar", NAME=name))
    until(lambda: first.run("hearth nodes"), "the controller leads", every=1)
    first.run("hearth database recover")
    with inside(three.office):
        until(lambda: three.client(1, "s3").head_bucket(Bucket="after-the-backup"), "the copy serves", 120, every=1)
    first.run(documented_commands("database.md", "drop schema", FILE="/root/storage.tar"))
    first.run("systemctl restart hearth@gateway")
    new.run(until(lambda: join_command(first), "a token", every=1))
    until(lambda: first.run("hearth doctor"), "a healthy cluster", 120, every=1)
    with inside(three.office):
        assert invoke(three.client(5), "recorder", {"again": 1})[1] == {"again": 1}
        buckets = {bucket["Name"] for bucket in three.client(5, "s3").list_buckets()["Buckets"]}
    assert "events" in buckets and "after-the-backup" not in buckets


def test_the_second_of_two_machines_leaves_and_events_still_run(three):
    second = three[5]
    log = lambda: second.run("journalctl -o cat _PID=$(systemctl show --value -p MainPID hearth@controller)").stdout
    second.run("hearth drain 1 --wait; hearth drain 1 --undo")
    until(lambda: log().count('"is_leader":true') >= 2, "the second leads the metadata and the message log", every=1)
    second.run("hearth leave")
    with inside(three.office):
        three.client(1).invoke(FunctionName="recorder", InvocationType="Event", Payload='{"record": "alone"}')
        until(lambda: three.client(1, "s3").head_object(Bucket="events", Key="alone"), "the event has run", every=1)
