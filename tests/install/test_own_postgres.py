"""A cluster keeps its storage in a PostgreSQL that the operator runs, with TLS from a private CA."""

import re

from machines import site
from support.harness import until
from support.namespaces import inside, run
from test_install import Site

URL = "postgresql://app:right-password@10.0.0.2/app?sslrootcert=/root/db.pem"
START_POSTGRES = """
hearth runtime import /usr/share/hearth/postgres.tar.gz --runtimes-dir /srv/packs
chown -R nobody /srv/db; cd /srv/db
as_user() { program=$1; shift; setpriv --reuid=nobody --clear-groups /srv/packs/postgres/bin/$program "$@"; }
as_user initdb -D data -U admin -E UTF8 --no-sync
echo 'hostssl all app all scram-sha-256' >>data/pg_hba.conf
as_user pg_ctl start -D data -l log -o "-h 10.0.0.2 -k /srv/db -l --ssl_cert_file=/srv/db/cert --ssl_key_file=/srv/db/key"
as_user psql -h /srv/db -U admin postgres -c "create role app login password 'right-password'" \
  -c 'create database app owner app' -c 'create database empty owner app'
"""


def test_init_checks_the_database_a_second_machine_uses_it_and_a_restore_keeps_it(tmp_path):
    with site(tmp_path) as (office, boot):
        machines = Site(office, boot)
        first, second = machines[1], machines[2]
        ca, ca_key, server = first.file("/root/db.pem"), tmp_path / "ca.key", second.file("/srv/db")
        server.mkdir()
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split()
        run(*new, "-subj", "/CN=ca", "-out", ca, "-keyout", ca_key)
        new += "-subj /CN=db -addext subjectAltName=IP:10.0.0.2 -addext basicConstraints=CA:false".split()
        run(*new, "-CA", ca, "-CAkey", ca_key, "-out", server / "cert", "-keyout", server / "key")
        second.run(START_POSTGRES)

        first.rejects(f"HEARTH_POSTGRES_URL='{URL.replace('right', 'wrong')}' hearth init", "password authentication")
        assert not first.file("/etc/hearth").exists()
        first.file("/root/url").write_text(URL)
        printed = first.run("hearth init --postgres-file url").stdout
        first.run("hearth init --postgres-file url; mv db.pem moved.pem")
        second.run(re.findall(r"hearth join \S+.*", printed)[0])
        for machine in (first, second):
            assert not machine.file("/var/lib/hearth/database").exists()
            for user, is_allowed in [("hearth-storage", True), ("hearth-gateway", False), ("nobody", False)]:
                read = machine.run(f"runuser -u {user} -- cat /etc/hearth/postgres/url", check=False)
                assert ("right-password" in read.stdout) == is_allowed

        machines.secrets = dict(re.findall(r"export (\w+)=(\S+)", first.run("hearth context env").stdout))
        with inside(office):
            machines.client(1, "s3").create_bucket(Bucket="data")
            machines.client(1, "s3").put_object(Bucket="data", Key="key", Body=b"kept")
            first.run("systemctl stop hearth@storage")
            stored = until(lambda: machines.client(2, "s3").get_object(Bucket="data", Key="key"), "the object")
            assert stored["Body"].read() == b"kept"
            second.run("hearth backup FILE")
            machines.client(2, "s3").put_object(Bucket="data", Key="newer", Body=b"")

        third = machines[3]
        third.file("/root/db.pem").write_bytes(first.file("/root/moved.pem").read_bytes())
        third.file("/root/FILE").write_bytes(second.file("/root/FILE").read_bytes())
        third.file("/root/SECRETS").write_bytes(first.file("/etc/hearth/secrets").read_bytes())
        init = lambda url: f"HEARTH_POSTGRES_URL='{url}' hearth init"
        restore = lambda url: f"{init(url)} --restore FILE --secrets SECRETS"
        third.rejects(restore(URL), "a running cluster uses the database")
        for machine in (first, second):
            machine.run("systemctl stop 'hearth@*'")
        third.rejects(init(URL), "the data of another cluster")
        assert not third.file("/etc/hearth").exists()
        for url, keys in [(URL, ["key", "newer"]), (URL.replace("/app?", "/empty?"), ["key"])]:
            third.run(restore(url))
            with inside(office):
                s3 = machines.client(3, "s3")
                assert [one["Key"] for one in s3.list_objects_v2(Bucket="data")["Contents"]] == keys
                assert s3.get_object(Bucket="data", Key="key")["Body"].read() == b"kept"
            third.run("hearth leave --delete-data")
