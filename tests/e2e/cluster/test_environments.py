"""Environment variables of functions at rest: no disk and no backup holds them in clear, and who has no key runs
nothing without them. The secrets of access keys are searched for with them."""

import base64
import shutil
import subprocess

from support.at_rest import holders, restored
from support.harness import Cluster, active, create, invoke, run_hearth, until
from support.stand_in import StandIn

MARKER = "a-marker-that-is-nowhere-else"
APP = {"app.py": "import os\ndef handler(event, context):\n    return os.environ.get('PASSWORD')\n"}


def test_no_disk_and_no_backup_has_them_in_clear(tmp_path):
    # A snapshot after each few commands, so that there is one.
    with Cluster(
        tmp_path / "c", controllers=3, workers=1, options="[controller.raft]\nsnapshot_every = 5\nkeep_applied = 2\n"
    ) as cluster:
        file = tmp_path / "backup.tar"
        data = cluster.data
        client, iam = cluster.client(), cluster.client(service="iam")
        iam.create_user(UserName="u")
        key = iam.create_access_key(UserName="u")["AccessKey"]
        variables = {"Variables": {"PASSWORD": MARKER}}
        made = create(client, "f", APP, Environment=variables, Publish=True)
        assert made["Environment"] == variables and made["Version"] == "1"
        assert invoke(client, "f")[1] == MARKER
        assert client.get_function(FunctionName="f")["Configuration"]["Environment"] == variables
        client.update_function_configuration(FunctionName="f", Environment={"Variables": {"PASSWORD": f"{MARKER}-2"}})
        active(client, "f")
        assert invoke(client, "f")[1] == f"{MARKER}-2" and invoke(client, "f", Qualifier="1")[1] == MARKER
        for number in range(10):
            client.tag_resource(Resource=made["FunctionArn"], Tags={"n": str(number)})
        until(lambda: list(data.glob("controller-*/**/*snap*")), "a snapshot is written")
        run_hearth("backup", file, "--data-dir", data)
        assert holders("cluster_id", file) and holders("cluster_id", data), "this search finds plain text"
        assert holders(MARKER, data, file) == [] and holders(key["SecretAccessKey"], data, file) == []
    assert holders(MARKER, data) == [] and holders(key["SecretAccessKey"], data) == []

    run_hearth("restore", file, "--data-dir", tmp_path / "with")
    shutil.copy(data / "master.key", tmp_path / "with")
    with restored(tmp_path / "with", tmp_path) as again:
        assert invoke(again.client(), "f")[1] == f"{MARKER}-2"


def test_the_key_may_be_one_that_a_key_service_sealed(tmp_path, monkeypatch):
    services = StandIn(tmp_path)
    variables = {"Variables": {"PASSWORD": MARKER}}
    try:
        kms = services.client("kms")
        key = kms.create_key()["KeyMetadata"]["KeyId"]
        sealed = kms.generate_data_key_without_plaintext(KeyId=key, KeySpec="AES_256")["CiphertextBlob"]
        monkeypatch.setenv("HEARTH_MASTER_KEY", f"kms:{base64.b64encode(sealed).decode()}")
        monkeypatch.setenv("HEARTH_KMS_URL", services.url)
        monkeypatch.setenv("HEARTH_KMS_ACCESS_KEY_ID", "000000000000")
        monkeypatch.setenv("HEARTH_KMS_SECRET_ACCESS_KEY", "secret")
        with Cluster(tmp_path / "c") as cluster:
            create(cluster.client(), "f", APP, Environment=variables)
            assert invoke(cluster.client(), "f")[1] == MARKER
        assert holders(MARKER, tmp_path / "c" / "data") == [] and not cluster.master_key_file.exists()
        # The same key is opened again.
        cluster.start()
        try:
            assert invoke(cluster.client(), "f")[1] == MARKER
        finally:
            cluster.stop()
    finally:
        services.stop()
    # Without the service nothing starts, and the reason is told.
    done = subprocess.run(cluster.command(), capture_output=True, text=True, timeout=60)
    assert done.returncode != 0 and "KMS" in done.stderr, done.stderr
