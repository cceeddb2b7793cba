"""Brokers for tests that need more than the one of ../run has: the API, metrics, users, settings."""

import contextlib
import json
import os
import pathlib
import re
import signal
import ssl
import subprocess
import sys
import time

import pika
from wire import Client

sys.path.append(str(pathlib.Path(__file__).parents[2] / "cluster"))
from nodes import BINARY, Cluster, free_ports, get  # noqa: E402, F401
from traffic import connect  # noqa: E402

AUTHORITY = pathlib.Path(os.environ["TEST_CA_FILE"])
CERTIFICATE, KEY = AUTHORITY.with_name("server.pem"), AUTHORITY.with_name("server.key")


def eventually(found, expected) -> None:
    end = time.monotonic() + 20
    while (last := found()) != expected:
        assert time.monotonic() < end, f"{last}, not {expected}"
        time.sleep(0.05)


def trust() -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=AUTHORITY)
    # From Python 3.13 on it asks for extensions that the authority of ../run does not have.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


class Broker:
    def __init__(self, node):
        self.node = node
        eventually(lambda: bool(self._ready()), True)
        self.ports = {name: int(port) for name, port in re.findall(r"(\w+)=127.0.0.1:(\d+)", self._ready()[0])}
        node.amqp, node.http, node.metrics = (self.ports[name] for name in ("amqp", "management", "prometheus"))

    def _ready(self):
        assert self.node.process.poll() is None, self.node.log.read_text()
        return re.search(r"^ready .*\n", self.node.log.read_text(), re.MULTILINE)

    def restarted(self) -> "Broker":
        self.node.end(signal.SIGTERM)
        self.node.log.write_text("")
        self.node.amqp = self.node.http = self.node.metrics = 0
        self.node.start(None)
        return Broker(self.node)

    def amqp(self) -> pika.BlockingConnection:
        return connect(self.node.amqp)

    def client(self, **options) -> Client:
        return Client(self.ports["streams" if "tls" in options else "stream"], **options)

    def get(self, path: str):
        return get(self.node, path)

    def ctl(self, *words: str) -> str:
        command = [BINARY, "ctl", "--data-dir", self.node.data, *words]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def rows(self, *words: str) -> list[dict]:
        return json.loads(self.ctl(*words, "--formatter", "json"))

    def add_user(self, name: str, configure=".*", write=".*", read=".*") -> None:
        """The password is the name."""
        self.ctl("add_user", name, name)
        self.ctl("set_permissions", name, configure, write, read)


@contextlib.contextmanager
def started(*settings: str):
    """A broker that is alone, on ports that the system chooses."""
    ports = ["stream.port=0", "stream.tls_port=0", "amqp.tls_port=0", "management.tls_port=-1", "prometheus.tls_port=-1"]
    tls = [f"tls.certificate_file={CERTIFICATE}", f"tls.key_file={KEY}"]
    with Cluster("a", begins=False) as cluster:
        node = cluster.nodes["a"]
        node.amqp = node.http = node.metrics = 0
        node.options = [word for setting in (*ports, *tls, *settings) for word in ("--set", setting)]
        node.start(None)
        yield Broker(node)
        assert "panicked" not in cluster.says("a")
