"""A cluster whose nodes have networks and disks of their own, and what can happen to these.

Clients are in the namespace of the tests, on the same bridge as the nodes: what happens between nodes does not happen
to them.
"""

import contextlib
import ctypes
import fcntl
import os
import pathlib
import random
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator

from nodes import Cluster, Node

NODES = "10.0.0.0/25"
CLIENTS = "10.0.0.254/24"
DISK_BYTES = 1 << 29
# Of linux/sched.h.
CLONE_NEWNS, CLONE_NEWNET = 0x00020000, 0x40000000
# Of linux/ext4.h: the file system ends at once, and writes nothing more, not even its journal.
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def run(command: str) -> None:
    done = subprocess.run(command.split(), capture_output=True, text=True)
    assert done.returncode == 0, f"{command}: {done.stderr}"


def why_not() -> str | None:
    """Why there can be no such cluster here."""
    if not os.path.exists("/dev/loop-control"):
        return "there are no loop devices here"
    tried = subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True, text=True)
    return f"namespaces are not allowed here: {tried.stderr.strip()}" if tried.returncode != 0 else None


@contextlib.contextmanager
def namespaces() -> Iterator[None]:
    """Another network and other mounts for this thread and all that it starts. They are gone with the last of these."""
    libc = ctypes.CDLL(None, use_errno=True)

    def call(function: str, *arguments: int) -> None:
        if getattr(libc, function)(*arguments) != 0:
            raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")

    with open("/proc/thread-self/ns/net") as network, open("/proc/thread-self/ns/mnt") as mounts:
        call("unshare", CLONE_NEWNS | CLONE_NEWNET)
        try:
            run("mount --make-rprivate /")
            # Names of networks, and the lock of iptables.
            run("mount -t tmpfs tmpfs /run")
            yield
        finally:
            call("setns", network.fileno(), CLONE_NEWNET)
            call("setns", mounts.fileno(), CLONE_NEWNS)


@contextlib.contextmanager
def remote_cluster(names: str, *options: str) -> Iterator[Cluster]:
    with namespaces(), Cluster(names, begins=False) as cluster:
        run("ip link set lo up")
        run("ip link add nodes type bridge")
        run(f"ip address add {CLIENTS} dev nodes")
        run("ip link set nodes up")
        for number, node in enumerate(cluster.nodes.values(), 1):
            _settle(node, number)
            node.options += options
        cluster.peers = ",".join(f"{node.name}={node.host}:{node.port}" for node in cluster.nodes.values())
        try:
            for name in names:
                cluster.start(name)
            cluster.leader()
            yield cluster
        finally:
            for node in cluster.nodes.values():
                subprocess.run(["umount", "--lazy", node.data.parent], capture_output=True)


def _settle(node: Node, number: int) -> None:
    """Gives a node its network and its disk."""
    name = node.name
    run(f"ip netns add {name}")
    run(f"ip link add name {name} type veth peer name eth0 netns {name}")
    # Only the bridge answers for the clients.
    run(f"ip link set dev {name} arp off master nodes up")
    run(f"ip -n {name} address add 10.0.0.{number}/24 dev eth0")
    run(f"ip -n {name} link set eth0 up")
    run(f"ip -n {name} link set lo up")
    node.host = f"10.0.0.{number}"
    # If the tests are killed, so is it: nothing else would end it.
    node.within = ["setpriv", "--pdeathsig", "KILL", "nsenter", f"--net=/run/netns/{name}"]
    for option in [*(f"{listener}.bind={node.host}" for listener in ("amqp", "stream", "management")), "defaults.loopback_only=[]"]:
        node.options += ["--set", option]
    disk = _disk(node)
    with disk.open("wb") as file:
        file.truncate(DISK_BYTES)
    run(f"mkfs.ext4 -q -m 0 {disk}")
    node.data.mkdir()
    run(f"mount -o loop {disk} {node.data}")
    node.data /= "data"


def _disk(node: Node) -> pathlib.Path:
    return node.log.with_suffix(".disk")


@contextlib.contextmanager
def _dropping(node: Node, *rules: str, target: str = "DROP") -> Iterator[None]:
    """Packets that fit the rules are lost on their way into the node, or out of it."""
    iptables = f"ip netns exec {node.name} iptables --wait"
    with contextlib.ExitStack() as stack:
        for rule in rules:
            run(f"{iptables} --append {rule} --jump {target}")
            stack.callback(run, f"{iptables} --delete {rule} --jump {target}")
        yield


def partitioned(node: Node):
    """No other node reaches it, and it reaches none."""
    return _dropping(node, f"INPUT --source {NODES}", f"OUTPUT --destination {NODES}")


def resetting(node: Node):
    """The same, by a firewall that answers each packet with a reset, as the system does where no process listens."""
    rules = (f"{way} {NODES} --protocol tcp ! --tcp-flags RST RST" for way in ("INPUT --source", "OUTPUT --destination"))
    return _dropping(node, *rules, target="REJECT --reject-with tcp-reset")


def unanswered(node: Node, port: int):
    """What it sends from that port arrives, and no bytes come back."""
    return _dropping(node, f"INPUT {CONTENT} --dport {port}")


def swallowing(node: Node, port: int):
    """Nothing passes on the connection from that port."""
    return _dropping(node, *(f"{way} --protocol tcp --{end} {port}" for way in ("INPUT", "OUTPUT") for end in ("sport", "dport")))


@contextlib.contextmanager
def torn(node: Node, port: int) -> Iterator[None]:
    """The connection from that port ends at this node, and its other end hears nothing more of it."""
    with swallowing(node, port):
        run(f"ip netns exec {node.name} ss --kill --tcp sport = {port} or dport = {port}")
        yield


def no_new_connections(node: Node, other: Node):
    """From the first to the second."""
    return _dropping(node, f"OUTPUT --destination {other.host} --protocol tcp --syn")


def cannot_speak_to(node: Node, other: Node):
    """The connections of the first to the second carry nothing; those of the second work."""
    return _dropping(node, f"OUTPUT --destination {other.host} --protocol tcp --dport {other.port}")


def ports_towards(node: Node, other: Node) -> dict[int, int]:
    """Those from which a node has connections to another one, and the bytes that have come to each."""
    command = [*node.within, "ss", "-HOtni", "state", "established", "dst", f"{other.host}:{other.port}"]
    lines = subprocess.run(command, check=True, capture_output=True, text=True).stdout.splitlines()
    return {int(line.split()[2].rpartition(":")[2]): sum(map(int, re.findall(r"bytes_received:(\d+)", line))) for line in lines}


def can_tear() -> bool:
    """Not every kernel ends connections on request."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        subprocess.run(f"ss --kill --tcp dst 127.0.0.1:{server.getsockname()[1]}".split(), capture_output=True)
        return client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0


@contextlib.contextmanager
def split(some: list[Node], others: list[Node]) -> Iterator[None]:
    """Nothing passes between the two sides. Within each all is well, and so it is for nodes that are on neither."""
    hosts = ",".join(node.host for node in others)
    with contextlib.ExitStack() as stack:
        for node in some:
            stack.enter_context(_dropping(node, f"INPUT --source {hosts}", f"OUTPUT --destination {hosts}"))
        yield


# In one direction only what has content is lost: without the acknowledgements of TCP the other one would soon end, too.
CONTENT = "--protocol tcp --tcp-flags PSH PSH"


def deaf(node: Node):
    """It hears nobody, and the others hear it."""
    return _dropping(node, f"INPUT --source {NODES} {CONTENT}")


def mute(node: Node):
    """Nobody hears it, and it hears the others."""
    return _dropping(node, f"OUTPUT --destination {NODES} {CONTENT}")


def black_hole(sender: Node, receiver: Node):
    """Large packets are lost on that way, and nobody is told: as by a wrong MTU."""
    return _dropping(receiver, f"INPUT --source {sender.host} --protocol tcp --match length --length 1400:65535")


def lossy(node: Node):
    """One packet of twenty is lost."""
    chance = "--match statistic --mode random --probability 0.05"
    return _dropping(node, f"INPUT --source {NODES} {chance}", f"OUTPUT --destination {NODES} {chance}")


@contextlib.contextmanager
def flapping(node: Node, dice: random.Random) -> Iterator[None]:
    """Its network is cut and healed again and again."""
    is_over = threading.Event()
    pauses = [dice.uniform(0.2, 0.7) for _ in range(1000)]

    def flap() -> None:
        for cut, healed in zip(pauses[::2], pauses[1::2], strict=True):
            with partitioned(node):
                is_over.wait(cut)
            if is_over.wait(healed):
                return

    thread = threading.Thread(target=flap)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


@contextlib.contextmanager
def delayed(node: Node, seconds: float = 0.1) -> Iterator[None]:
    """All that it is sent, and that it sends, comes later, also to clients and from them."""
    name = node.name
    run(f"ip link add name {name}-late type veth peer name {name}-relay")
    run(f"ip link set dev {name}-late arp off master nodes up")
    run(f"ip link set dev {name}-relay arp off up")
    run(f"ip link set dev {name} nomaster")
    program = pathlib.Path(__file__).with_name("delay.py")
    relay = subprocess.Popen([*node.within[:3], sys.executable, program, name, f"{name}-relay", str(seconds)])
    try:
        yield
    finally:
        relay.kill()
        relay.wait()
        run(f"ip link delete dev {name}-late")
        run(f"ip link set dev {name} master nodes")


@contextlib.contextmanager
def narrow(node: Node, megabits: int) -> Iterator[None]:
    """No more than so many a second reach it."""
    run(f"tc qdisc add dev {node.name} root tbf rate {megabits}mbit burst 64k latency 50ms")
    try:
        yield
    finally:
        run(f"tc qdisc delete dev {node.name} root")


@contextlib.contextmanager
def narrow_from(node: Node, megabits: int, queue_ms: int) -> Iterator[None]:
    """No more than so many a second go from it to other nodes. Packets that would wait longer are lost."""
    tc = f"ip netns exec {node.name} tc"
    run(f"{tc} qdisc add dev eth0 root handle 1: htb")
    try:
        run(f"{tc} class add dev eth0 parent 1: classid 1:2 htb rate {megabits}mbit quantum 1600")
        run(f"{tc} qdisc add dev eth0 parent 1:2 tbf rate {megabits}mbit burst 3200 latency {queue_ms}ms")
        run(f"{tc} filter add dev eth0 parent 1: protocol ip u32 match ip dst {NODES} flowid 1:2")
        yield
    finally:
        run(f"{tc} qdisc delete dev eth0 root")


@contextlib.contextmanager
def frozen(node: Node) -> Iterator[None]:
    """It does nothing, and then goes on as if no time had passed."""
    node.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        node.signal(signal.SIGCONT)


@contextlib.contextmanager
def killed(cluster: Cluster, *nodes: Node) -> Iterator[None]:
    for node in nodes:
        node.signal(signal.SIGKILL)
    for node in nodes:
        node.end()
    yield
    for node in nodes:
        cluster.start(node.name)


@contextlib.contextmanager
def without_power(cluster: Cluster, *nodes: Node) -> Iterator[None]:
    """They are killed, and their disks have no more than had been written: only what was synced is sure to be there."""
    with killed(cluster, *nodes):
        for node in nodes:
            top = os.open(node.data.parent, os.O_RDONLY)
            fcntl.ioctl(top, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
            os.close(top)
        for node in nodes:
            disk, copy = _disk(node), _disk(node).with_suffix(".copy")
            # As it is now: the end of the mount may still write.
            run(f"cp --sparse=always {disk} {copy}")
            # A client that is just being started has, for a moment, all that was open here.
            run(f"umount --lazy {node.data.parent}")
            copy.replace(disk)
            run(f"mount -o loop {disk} {node.data.parent}")
        yield


@contextlib.contextmanager
def full(node: Node) -> Iterator[None]:
    """Its disk has no room, and then has again."""
    filler = node.data.with_name("filler")
    with filler.open("wb") as file:
        size = DISK_BYTES
        while size >= 4096:
            try:
                os.posix_fallocate(file.fileno(), file.seek(0, os.SEEK_END), size)
            except OSError:
                size //= 2
    try:
        yield
    finally:
        filler.unlink()
        # Or it would be back after a loss of power.
        top = os.open(filler.parent, os.O_RDONLY)
        os.fsync(top)
        os.close(top)


@contextlib.contextmanager
def full_at_start(cluster: Cluster, node: Node) -> Iterator[None]:
    """Its disk has no room, neither when it is killed nor when it is started again."""
    with full(node):
        with killed(cluster, node):
            pass
        yield
