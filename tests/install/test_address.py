"""The addresses and certificates of a cluster of three machines: `make test SUITE=install`.

The tests of this file run in order, and continue with one cluster."""

import os
import re
import runpy
import socket
import ssl
import subprocess
import sys
import time
import types
import urllib.request

import pytest
from playwright.sync_api import expect

from machines import site
from support import album
from support.browser import chromium
from support.harness import until
from support.namespaces import inside
from test_install import Site, assert_database_is_on, copies, join_command, replace_executable

FLOATING = "10.0.0.100"
CHECK_GRPC = """
import sys, grpc
trust = grpc.ssl_channel_credentials(sys.stdin.buffer.read())
with grpc.secure_channel(f"{sys.argv[1]}:9100", trust, [("grpc.ssl_target_name_override", sys.argv[2])]) as channel:
    channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=30)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with site(tmp_path_factory.mktemp("site")) as (office, boot):
        machines = Site(office, boot)
        for address, reason in [("10.0.0.254", "is in use"), ("10.0.0.1", "is in use"), ("10.0.1.9", "subnet")]:
            machines[1].rejects(f"hearth init --floating-ip {address}", reason)
        machines[1].run("mv /usr/sbin/keepalived .")
        machines[1].rejects(f"hearth init --floating-ip {FLOATING}", "apt install keepalived")
        machines[1].run(f"mv keepalived /usr/sbin; hearth init --floating-ip {FLOATING}")
        machines.first_ca = machines[1].run("hearth ca export").stdout
        for number in (2, 3):
            machines[number].run(join_command(machines[1]))
        machines.read_secrets(1)
        yield machines


def verify(cluster, ca, address, name):
    """Connects to an address with TLS and with gRPC, and verifies that the certificate has `name`."""
    with inside(cluster.office), socket.create_connection((address, 9100), timeout=10) as connection:
        ssl.create_default_context(cadata=ca).wrap_socket(connection, server_hostname=name).close()
    command = ["nsenter", f"--net=/run/netns/{cluster.office}", sys.executable, "-c", CHECK_GRPC, address, name]
    subprocess.run(command, input=ca, text=True, env={"PATH": "/usr/bin:/bin"}, check=True, timeout=60)


def test_every_gateway_is_verified_at_its_address_and_its_host_name(cluster):
    ca = cluster[2].run("hearth ca export").stdout
    for machine in (cluster[1], cluster[2], cluster[3]):
        verify(cluster, cluster.first_ca, machine.address, machine.address)
        verify(cluster, ca, machine.address, machine.name)
    verify(cluster, cluster.first_ca, FLOATING, FLOATING)


def test_all_gateways_generate_the_same_urls(cluster):
    with inside(cluster.office):
        api = cluster.client(2, "apigatewayv2").create_api(Name="a", ProtocolType="HTTP")["ApiId"]
        urls = {cluster.client(number, "apigatewayv2").get_api(ApiId=api)["ApiEndpoint"] for number in (1, 2, 3)}
    assert urls == {f"http://{FLOATING}:9100/_aws/execute-api/{api}"}
    assert f"AWS_ENDPOINT_URL=http://{FLOATING}:9100" in cluster[3].run("hearth context env").stdout
    assert f"{FLOATING}:9100" in cluster[3].run("hearth context export").stdout


def holders(cluster):
    running = [machine for machine in cluster.machines.values() if machine.pid]
    return [machine for machine in running if f"{FLOATING}/" in machine.run("ip address").stdout]


def peers(machine):
    config = machine.file("/run/hearth-floating-ip/keepalived.conf").read_text()
    return re.findall(r"unicast_peer {([^}]*)}", config)[0].split()


def assert_moves(cluster, disturb):
    """Disturbs the holder of the address, and returns it once another gateway responds there."""
    [holder] = holders(cluster)
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    started = time.monotonic()
    disturb(holder)
    until(lambda: [other for other in holders(cluster) if other is not holder], "another machine has the address")
    with inside(cluster.office):
        until(lambda: opener.open(f"http://{FLOATING}:9100/_hearth/endpoint", timeout=0.5), "a gateway responds")
    assert time.monotonic() - started <= 5
    verify(cluster, cluster.first_ca, FLOATING, FLOATING)
    return holder


def wait_until_healthy(machine):
    until(lambda: machine.run("hearth doctor"), "a healthy cluster", 120, every=1)


def test_the_address_leaves_a_stopped_gateway_and_does_not_return(cluster):
    assert holders(cluster) == [cluster[1]]
    former = assert_moves(cluster, lambda holder: holder.run("systemctl stop --no-block hearth@gateway"))
    former.run("systemctl restart hearth@gateway")
    until(lambda: former.file("/run/hearth-floating-ip/fault").read_text() == "0\n", "the gateway is ready")
    wait_until_healthy(former)
    assert len(holders(cluster)) == 1 and former not in holders(cluster)


def test_a_client_that_was_told_of_another_holder_is_corrected(cluster):
    """That happens when two machines take the address at once."""
    other = next(cluster[number] for number in (1, 2, 3) if [cluster[number]] != holders(cluster))
    wrong = other.file("/sys/class/net/eth0/address").read_text().strip()
    neighbor = lambda *words: subprocess.check_output(
        ["ip", "-n", cluster.office, "neigh", *words, "dev", "switch"], text=True
    )
    # The later rounds begin just after an announcement.
    for _ in range(3):
        neighbor("replace", FLOATING, "lladdr", wrong, "nud", "reachable")
        until(lambda: wrong not in neighbor("show", FLOATING), "the holder announces the address", 5)


def test_the_address_survives_a_power_cut(cluster):
    former = assert_moves(cluster, lambda holder: holder.power_off())
    wait_until_healthy(former.power_on())
    [holder] = holders(cluster)
    assert holder is not former
    for machine in (former, holder):
        assert re.search(rf"{FLOATING} is on .*{holder.address}\b", machine.run("hearth doctor", check=False).stdout)


def test_the_photo_album_works_in_a_browser_also_after_the_address_has_moved(cluster, tmp_path):
    env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), **cluster.secrets}
    user = types.SimpleNamespace(client=lambda service: cluster.client(100, service), env=lambda: env)
    picture = runpy.run_path(str(album.FOLDER / "use.py"))["PICTURE"]

    def upload(page, count):
        file = {"name": f"photo {count}.png", "mimeType": "image/png", "buffer": picture}
        page.get_by_label("Add photos").set_input_files(file)
        expect(page.locator("figure")).to_have_count(count, timeout=90_000)
        page.wait_for_function("[...document.images].every(image => image.naturalWidth > 0)")
        expect(page.locator("#status")).to_have_text("Uploaded.")

    with inside(cluster.office), chromium(FLOATING) as browser:
        album.deploy(user, "album", tmp_path)
        [stack] = user.client("cloudformation").describe_stacks(StackName="album")["Stacks"]
        page = browser.new_page()
        page.goto(next(one["OutputValue"] for one in stack["Outputs"] if one["OutputKey"] == "Url"))
        upload(page, 1)
        former = assert_moves(cluster, lambda holder: holder.run("systemctl stop --no-block hearth@gateway"))
        page.reload()
        upload(page, 2)
        page.screenshot(path=tmp_path / "album.png")
    former.run("systemctl restart hearth@gateway")
    wait_until_healthy(former)


def test_a_primary_whose_patroni_hangs_is_stopped_before_another_takes_over(cluster):
    machines = [cluster[number] for number in (1, 2, 3)]
    assert_database_is_on(*machines)
    [primary] = [one for one in machines if copies(one)[one.address] == "Leader"]
    other = next(one for one in machines if one is not primary)
    primary.run("systemctl kill --kill-whom=main --signal=STOP hearth-patroni")
    until(lambda: "Leader" != copies(other).get(primary.address), "its lease has ended", every=0.2)
    with inside(other.name), pytest.raises(ConnectionRefusedError):
        socket.create_connection((primary.address, 7700), 5).close()
    primary.run("systemctl kill --kill-whom=main --signal=CONT hearth-patroni")
    assert_database_is_on(*machines)


def test_patroni_does_not_run_without_its_watchdog(cluster):
    machines = [cluster[number] for number in (1, 2, 3)]
    [primary] = [one for one in machines if copies(one)[one.address] == "Leader"]
    patroni = lambda: int(primary.run("systemctl show --value -p MainPID hearth-patroni").stdout)
    former = patroni()
    [watchdog] = re.findall(
        r"[-─] *(\d+) .*watchdog\.py", primary.run("systemctl status --full --lines=0 hearth-patroni").stdout
    )
    primary.run(f"kill -KILL {watchdog}")
    until(lambda: patroni() not in (0, former), "Patroni has restarted")
    assert_database_is_on(*machines)


def test_the_database_follows_a_replacement_of_the_ca(cluster):
    first, *others = machines = [cluster[number] for number in (1, 2, 3)]
    name = re.search(r'^cluster_id = "(.*)"', first.file("/etc/hearth/controller.toml").read_text(), re.M)[1]
    opener, s3 = urllib.request.build_opener(urllib.request.ProxyHandler({})), cluster.client(100, "s3")

    def states():
        """Returns the different pairs of an issuer and trusted CAs that the nodes show."""
        urls = [f"http://{one.address}:{port}/metrics" for one in machines for port in (7480, 7580, 7680, 9180)]
        texts = [opener.open(url, timeout=10).read().decode() for url in urls]
        return {re.findall(r'hearth_tls_ca_info{issuer="(\w*)",trusted="([\w,]*)"', text)[0] for text in texts}

    with inside(cluster.office):
        s3.create_bucket(Bucket="rotation")
        for step, file in [("begin", "ca.pem"), ("switch", "ca.key"), ("finish", "ca.pem")]:
            before = states()
            first.run(f"hearth ca rotate --dir /etc/hearth/ca --cluster-id {name} {step}")
            for machine in others:
                machine.file(f"/etc/hearth/ca/{file}").write_bytes(first.file(f"/etc/hearth/ca/{file}").read_bytes())
            until(lambda: len(now := states()) == 1 and now != before, f"all nodes follow `{step}`", 120, every=1)
            s3.put_object(Bucket="rotation", Key=step, Body=b"")
        # New connections need the new certificates.
        for machine in machines:
            machine.run("systemctl restart hearth@storage hearth-patroni")
            assert_database_is_on(*machines)
        wait_until_healthy(first)
        assert until(lambda: s3.list_objects_v2(Bucket="rotation"), "the objects")["KeyCount"] == 3


def test_a_machine_that_was_down_learns_of_a_replacement(cluster):
    cluster[4].run(join_command(cluster[1]))
    cluster[3].power_off()
    cluster[5].run(join_command(cluster[1]))
    assert "Releasing the floating address" in cluster[2].run("hearth leave").stdout
    cluster[3].power_on()
    machines = [cluster[number] for number in (1, 3, 4, 5)]
    for machine in machines:
        expected = [other.address for other in machines if other is not machine]
        until(lambda: peers(machine) == expected, f"{machine.address} has its peers", 120, every=1)
    wait_until_healthy(cluster[1])
    assert len(holders(cluster)) == 1 and cluster[2] not in holders(cluster)


def test_an_upgrade_moves_the_address_first(cluster):
    [holder] = holders(cluster)
    replace_executable(holder, "0.1.1")
    assert "Moving the floating address" in holder.run("hearth upgrade").stdout
    assert len(holders(cluster)) == 1 and holder not in holders(cluster)
