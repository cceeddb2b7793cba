"""Three nodes on this machine."""

import base64
import contextlib
import http.client
import json
import os
import pathlib
import shutil
import signal as signals
import socket
import subprocess
import tempfile
import time
import urllib.request

BINARY = pathlib.Path(os.environ.get("WARREN_BIN", pathlib.Path(__file__).parents[2] / "target/release/warren")).resolve()
LOGIN = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}"}


# Below those that the system gives to connections: a node that is started again is to find its ports free.
# Tests that run side by side take every fourth, each other ones.
LANES, LANE = 4, int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
assert LANE < LANES
PORTS = (port for port in range(10_000 + os.getpid() % 100 * 20 + LANE, 32_000, LANES) if not 550 <= port % 5_000 < 700)
"""Without the usual ones, which examples take."""


def fetch(name: str) -> str:
    """Where a program is that is run against clusters."""
    tool = pathlib.Path(__file__).with_name("tool")
    return subprocess.run([tool, name], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def free_ports(count: int) -> list[int]:
    found = []
    for port in PORTS:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                found.append(port)
        if len(found) == count:
            return found
    raise AssertionError("no free ports")


class Node:
    def __init__(self, folder: pathlib.Path, name: str, port: int):
        self.name, self.port = name, port
        self.amqp, self.http, self.metrics = free_ports(3)
        self.data, self.log = folder / name, folder / f"{name}.log"
        self.process: subprocess.Popen | None = None
        self.host = "127.0.0.1"
        self.within: list[str] = []
        """The command that starts others where the node is to run."""
        self.options: list[str] = []
        self.environment: dict[str, str] = {}
        self.binary = BINARY
        self.is_named = True

    def start(self, peers: str | None, secret: str = "test") -> None:
        """Without peers it is a broker that is alone."""
        command = [*self.within, self.binary, "serve", "--data-dir", self.data]
        command += ["--node-name", self.name] if self.is_named else []
        command += ["--amqp-port", self.amqp, *self.options]
        if peers:
            command += ["--cluster-listen", f"{self.host}:{self.port}", "--cluster-peers", peers]
        command += ["--management-port", self.http, "--prometheus-port", self.metrics]
        environment = {**os.environ, "WARREN_CLUSTER__SECRET": secret, **self.environment}
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([*map(str, command)], stdout=log, stderr=log, env=environment)

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def freeze(self) -> None:
        """Returns once none of its threads runs any more."""
        self.signal(signals.SIGSTOP)
        threads = pathlib.Path(f"/proc/{self.process.pid}/task")
        while any((thread / "stat").read_text().rpartition(")")[2].split()[0] != "T" for thread in threads.iterdir()):
            time.sleep(0.001)

    def end(self, number: int = signals.SIGKILL) -> None:
        self.signal(number)
        try:
            self.process.wait(30)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self.name} does not end on signal {number}: {self.log.read_text()[-2000:]}") from None
        self.process = None


class Cluster:
    """A cluster that has begun, with a node that leads; or nodes that nobody has started yet."""

    def __init__(self, names: str = "abc", begins: bool = True):
        self.folder = pathlib.Path(tempfile.mkdtemp(prefix="warren-cluster-"))
        ports = free_ports(len(names))
        self.peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in zip(names, ports, strict=True))
        self.nodes = {name: Node(self.folder, name, port) for name, port in zip(names, ports, strict=True)}
        if begins:
            for name in names:
                self.start(name)
            self.leader()

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for node in self.nodes.values():
            if node.process:
                node.process.kill()
                node.process.wait()
        if kind is None:
            shutil.rmtree(self.folder)
        else:
            print(f"what they said is in {self.folder}")
            # The folder is gone with a machine that was made for one run.
            for node in self.nodes.values():
                for line in node.log.read_text(errors="replace").splitlines()[-5:] if node.log.exists() else []:
                    print(f"SAID {node.name}: {line}")

    def start(self, name: str) -> None:
        self.nodes[name].start(self.peers)

    def running(self) -> list[Node]:
        return [node for node in self.nodes.values() if node.process]

    def leader(self, seconds: float = 20) -> Node:
        """The node that leads, as all that run say."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            found = set()
            for node in self.running():
                try:
                    leads = (other["name"] for other in get(node, "nodes") if other["cluster_part"] == "leader")
                    found.add(next(leads, None))
                except (OSError, http.client.HTTPException):
                    found.add(None)
            if len(found) == 1 and None not in found:
                return self.nodes[found.pop().removeprefix("rabbit@")]
            for node in self.running():
                assert node.process.poll() is None, f"{node.name} has ended: {self.says(node.name)}"
            time.sleep(0.05)
        last = {name: self.says(name)[-2000:] for name in self.nodes}
        raise AssertionError(f"nobody leads: {found}\n" + "\n".join(f"--- {name}\n{said}" for name, said in last.items()))

    def parts(self) -> dict[str, str]:
        """What each node is, as the one says that leads."""
        nodes = get(self.leader(), "nodes")
        return {node["name"].removeprefix("rabbit@"): node["cluster_part"] for node in nodes if node["running"]}

    def wait_for_voters(self, count: int, seconds: float = 20) -> None:
        end = time.monotonic() + seconds
        while sorted(parts := self.parts().values()) != ["leader"] + ["voter"] * (count - 1):
            assert time.monotonic() < end, list(parts)
            time.sleep(0.1)

    def says(self, name: str) -> str:
        return self.nodes[name].log.read_text()


def get(node: Node, path: str) -> dict:
    url = f"http://{node.host}:{node.http}/api/{path}"
    request = urllib.request.Request(url, headers=LOGIN)
    with urllib.request.urlopen(request, timeout=5) as answer:
        return json.load(answer)


def scrape(node: Node, path: str = "", port: int | None = None) -> dict[str, float]:
    with urllib.request.urlopen(f"http://{node.host}:{port or node.metrics}/metrics{path}", timeout=10) as answer:
        lines = [line.rpartition(" ") for line in answer.read().decode().splitlines() if line and line[0] != "#"]
    return {series: float(value) for series, _, value in lines}


def send(node: Node, method: str, path: str, body: object = None) -> tuple[int, str]:
    """The status and the text of the answer, whatever they are."""
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http, timeout=60)) as asker:
        asker.request(method, f"/api/{path}", json.dumps(body or {}), {**LOGIN, "Content-Type": "application/json"})
        answer = asker.getresponse()
        return answer.status, answer.read().decode()
