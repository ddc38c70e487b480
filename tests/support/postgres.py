"""A throwaway PostgreSQL database on loopback, as a company would provide it: its owner is no superuser."""

import pathlib
import shutil
import signal
import subprocess
import tempfile

from support.broker_servers import certificates
from support.external_servers import POSTGRES
from support.harness import CommandError, free_port, until

PASSWORD = "the-password-of-the-database"
# The server ends with the test process, even if that is killed.
AS_POSTGRES = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups", "--pdeathsig", "QUIT"]


def run(program, *arguments):
    command = [*AS_POSTGRES, POSTGRES / program, *map(str, arguments)]
    done = subprocess.run(command, cwd="/", capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        raise CommandError(f"{program}: {done.stderr}")
    return done.stdout.strip()


class Server:
    """One server process. Its socket is beside its data directory."""

    def __init__(self, parent):
        self.port, self.process = free_port(), None
        self.data = parent / str(self.port)

    def sql(self, statement, database="hearth"):
        """Runs a statement as the superuser, and returns its output."""
        return run("psql", "-h", self.data.parent, "-p", self.port, "-d", database, "-XAtqc", statement)

    def configure(self, **settings):
        with (self.data / "postgresql.conf").open("a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in settings.items())
        if self.process:
            self.process.send_signal(signal.SIGHUP)

    def start(self):
        command = [*AS_POSTGRES, POSTGRES / "postgres", "-D", self.data, "-p", str(self.port), "-k", self.data.parent]
        with self.data.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(command, cwd="/", stdout=log, stderr=log)
        until(lambda: self.sql("SELECT 1", "postgres"), "PostgreSQL accepts connections")

    def crash(self):
        """Ends the server without a checkpoint, and without waiting for clients or standbys."""
        if self.process:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait(60)
            self.process = None


class Database:
    """The database `hearth` of the user `hearth`. Its URL names the primary, and the place of a standby.

    With `tls`, the servers require TLS, and have a certificate of a private CA. Only a `durable` one syncs its files."""

    def __init__(self, tls=False, durable=False, parent="/var/tmp", **settings):
        # The user `postgres` cannot enter pytest's directories.
        self.folder = tempfile.TemporaryDirectory(prefix="hearth-postgres-", dir=parent)
        self.path, self.tls = pathlib.Path(self.folder.name), tls
        self.primary, self.other = Server(self.path), Server(self.path)
        self.hosts = f"127.0.0.1:{self.other.port},127.0.0.1:{self.primary.port}"
        shutil.chown(self.path, "postgres")
        run("initdb", "-D", self.primary.data, "-E", "UTF8", "--no-locale", "--no-sync", "-A", "trust")
        rules = f"local all all trust\nlocal replication all trust\n{'hostssl' if tls else 'host'} all all 127.0.0.1/32 scram-sha-256\n"
        (self.primary.data / "pg_hba.conf").write_text(rules)
        self.primary.configure(listen_addresses="127.0.0.1", fsync=durable, **settings)
        if tls:
            certificates(self.path)
            shutil.chown(key := self.path / "server.key", "postgres")
            self.primary.configure(ssl="on", ssl_cert_file=self.path / "server.crt", ssl_key_file=key)
        self.primary.start()
        self.primary.sql(f"CREATE USER hearth PASSWORD '{PASSWORD}'", "postgres")
        self.primary.sql("CREATE DATABASE hearth OWNER hearth", "postgres")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.primary.crash()
        self.other.crash()
        self.folder.cleanup()

    def url(self, ca=None):
        tls = f"?sslmode=verify-full&sslrootcert={ca or self.path / 'ca.crt'}" if self.tls else ""
        return f"postgresql://hearth:{PASSWORD}@{self.hosts}/hearth{tls}"

    def disconnect(self):
        """Closes the connections of the storage nodes."""
        self.primary.sql("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'hearth'")

    def add_standby(self):
        """Replaces the other server with a copy of the primary, which must then confirm each commit."""
        primary, standby = self.primary, self.other
        standby.crash()
        if standby.data.exists():
            shutil.rmtree(standby.data)
        run("pg_basebackup", "-h", self.path, "-p", primary.port, "-D", standby.data, "-R", "-c", "fast", "--no-sync")
        standby.start()
        primary.configure(synchronous_standby_names="*")
        until(lambda: primary.sql("SELECT sync_state FROM pg_stat_replication") == "sync", "a synchronous standby")

    def promote(self):
        """Makes the standby the primary. The old one is now `other`, and does not learn of it."""
        assert self.other.sql("SELECT pg_promote()") == "t"
        self.primary, self.other = self.other, self.primary
