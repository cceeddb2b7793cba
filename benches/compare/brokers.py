"""The brokers that are compared."""
import json
import os
import re
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
START_SECONDS = 600

# Options of `warren perf`.
PERSISTENT = "--size 1KiB --persistent --ack-every 100 --prefetch 1000"
QUORUM = f"{PERSISTENT} --queue-argument x-queue-type=quorum"


class Broker:
    """A process that listens at an address."""

    name = address = stream = pid = None

    def uri(self):
        return f"amqp://guest:guest@{self.address}/"

    def memory(self):
        """Resident KiB."""
        for line in Path(f"/proc/{self.pid}/status").read_text().splitlines():
            if line.startswith("VmRSS:"):
                return int(line.split()[1])
        raise RuntimeError(f"{self.name}: process {self.pid} has no VmRSS")

    def cpu(self):
        """Seconds of a processor that it has used."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def start(self):
        """Starts it, with what an earlier life has left on the disk; returns once it says that it is ready."""

    def stop(self):
        """Ends it gracefully."""

    def kill(self):
        os.kill(self.pid, signal.SIGKILL)
        while Path(f"/proc/{self.pid}").exists():
            time.sleep(0.01)

    def remove(self):
        """Ends it, and removes what it has left on the disk."""


class Running(Broker):
    """One that somebody else has started and will stop."""

    def __init__(self, name, address, pid):
        self.name, self.address, self.pid = name, address, pid
        self.memory()  # is it there?


def name_of(binary):
    version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout.split()[-1]
    return f"Warren {version}"


class Warren(Broker):
    """A broker of its own, with its defaults."""

    def __init__(self, binary, http=False):
        self.binary = binary
        self.http_port = "0" if http else "-1"
        self.management = self.metrics = None
        self.name = name_of(binary)
        self.directory = tempfile.mkdtemp(prefix="warren-compare-")
        self.log = open(Path(self.directory) / "log", "a")
        self.process = None

    def data(self):
        return Path(self.directory) / "data"

    def start(self):
        port = self.address.rpartition(":")[2] if self.address else "0"
        self.process = subprocess.Popen(
            [self.binary, "serve", "--data-dir", self.data(), "--amqp-port", port, "--stream-port", "0",
             "--management-port", self.http_port, "--prometheus-port", self.http_port],
            stdout=subprocess.PIPE, stderr=self.log, text=True)
        ready = self.process.stdout.readline()
        listeners = dict(word.split("=", 1) for word in ready.split()[1:] if "=" in word)
        if "amqp" not in listeners:
            raise RuntimeError(f"{self.binary} did not start: {Path(self.log.name).read_text()}")
        self.address, self.stream, self.pid = listeners["amqp"], listeners["stream"], self.process.pid
        self.management, self.metrics = listeners.get("management"), listeners.get("prometheus")

    def stop(self):
        self.process.terminate()
        self.process.wait(60)

    def kill(self):
        self.process.kill()
        self.process.wait(60)

    def remove(self):
        if self.process and self.process.poll() is None:
            self.stop()
        self.log.close()
        shutil.rmtree(self.directory, ignore_errors=True)


class RabbitMQ(Broker):
    """The newest one of Debian, in a folder of its own. Nodes 2 and 3 join node 1, which has to start first."""

    def __init__(self, node=1):
        self.node = str(node)
        self.script("install")
        self.script("clear")
        self.name = "RabbitMQ " + self.script("version", capture=True)

    @staticmethod
    def script(*command, capture=False):
        # What it says while it installs goes to standard error: standard output is the table's.
        out = subprocess.PIPE if capture else sys.stderr
        done = subprocess.run([HERE / "rabbitmq", *command], check=True, text=True, stdout=out)
        return done.stdout.strip() if capture else ""

    def data(self):
        return Path(self.script("data", self.node, capture=True))

    def start(self):
        self.script("start", self.node)
        self.address = self.script("address", self.node, capture=True)
        self.pid = int(self.script("pid", self.node, capture=True))

    def stop(self):
        """All nodes."""
        self.script("stop")

    def remove(self):
        self.script("stop")
        self.script("clear")

    @property
    def stream(self):
        """Somebody listens there if $COMPARE_STREAMS is set when it starts."""
        return self.script("stream", capture=True)


class Client:
    """As much of AMQP 0-9-1 as queues and confirms take; a client library would be what is measured."""

    def __init__(self, address):
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout=START_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(b"AMQP\0\0\x09\x01")
        self.expect(0, 10, 10)
        self.send(0, 10, 11, struct.pack(">I", 0) + short("PLAIN") + long(b"\0guest\0guest") + short("en_US"))
        tune = self.expect(0, 10, 30)
        self.send(0, 10, 31, tune[:6] + struct.pack(">H", 0))
        self.send(0, 10, 40, short("/") + short("") + b"\0")
        self.expect(0, 10, 41)
        self.send(1, 20, 10, short(""))
        self.expect(1, 20, 11)

    def send(self, channel, class_id, method_id, arguments):
        payload = struct.pack(">HH", class_id, method_id) + arguments
        self.socket.sendall(struct.pack(">BHI", 1, channel, len(payload)) + payload + b"\xce")

    def expect(self, channel, class_id, method_id):
        kind, number, length = struct.unpack(">BHI", self.input.read(7))
        payload = self.input.read(length + 1)[:-1]
        found = struct.unpack(">HH", payload[:4])
        if (kind, number, found) != (1, channel, (class_id, method_id)):
            raise RuntimeError(f"expected method {class_id}.{method_id}, got {found}: {payload[4:]}")
        return payload[4:]

    def declare(self, queue, passive=False):
        """The number of messages in the durable queue."""
        bits = 0b11 if passive else 0b10
        self.send(1, 50, 10, struct.pack(">H", 0) + short(queue) + struct.pack(">BI", bits, 0))
        answer = self.expect(1, 50, 11)
        return struct.unpack(">II", answer[-8:])[0]

    def declare_quorum(self, queue):
        arguments = short("x-queue-type") + b"S" + long(b"quorum")
        self.send(1, 50, 10, struct.pack(">H", 0) + short(queue) + b"\2" + long(arguments))
        self.expect(1, 50, 11)

    def consume_own(self, queue):
        """Declares an exclusive queue, and consumes from it."""
        self.send(1, 50, 10, struct.pack(">H", 0) + short(queue) + struct.pack(">BI", 0b100, 0))
        self.expect(1, 50, 11)
        self.send(1, 60, 20, struct.pack(">H", 0) + short(queue) + short("") + struct.pack(">BI", 0, 0))
        self.expect(1, 60, 21)

    def confirm(self):
        """Whatever is published from now on is confirmed with `basic.ack`."""
        self.send(1, 85, 10, b"\0")
        self.expect(1, 85, 11)

    def publish(self, queue, body):
        """A persistent message."""
        self.send(1, 60, 40, struct.pack(">H", 0) + short("") + short(queue) + b"\0")
        header = struct.pack(">HHQHB", 60, 0, len(body), 1 << 12, 2)
        for kind, payload in (2, header), (3, body):
            self.socket.sendall(struct.pack(">BHI", kind, 1, len(payload)) + payload + b"\xce")

    def delete(self, queue):
        self.send(1, 50, 40, struct.pack(">H", 0) + short(queue) + b"\0")
        self.expect(1, 50, 41)

    def close(self):
        self.send(0, 10, 50, struct.pack(">H", 200) + short("") + struct.pack(">HH", 0, 0))
        self.socket.close()


def short(text):
    return bytes([len(text)]) + text.encode()


def long(content):
    return struct.pack(">I", len(content)) + content


class Load:
    """`warren perf` with its idle connections; the rates it tells each second, with the time it told them at."""

    def __init__(self, binary, uri, connections, words):
        command = [binary, "perf", "--uri", uri, "--name", "load", "--duration", "100000", "--idle", str(connections)]
        self.process = subprocess.Popen(command + words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        self.rates = []
        threading.Thread(target=self.read, daemon=True).start()
        while not self.rates:
            if self.process.poll() is not None:
                raise RuntimeError("the load ended")
            time.sleep(0.1)

    def read(self):
        for line in self.process.stdout:
            if found := re.search(r"published (\d+)/s", line):
                self.rates.append((time.monotonic(), float(found[1])))

    def between(self, begin, end):
        """Rates of the seconds that lie within, whole."""
        return [rate for at, rate in self.rates if begin + 1 <= at <= end]

    def stop(self):
        self.process.terminate()
        self.process.wait(60)


def idle_cpu(brokers, seconds=60):
    """Percent of a processor that each uses when it is left alone. The system counts in hundredths of a second, and charts are written
    once a minute: a shorter look would be coarse, and have that or not by chance."""
    time.sleep(10)
    before = [broker.cpu() for broker in brokers]
    time.sleep(seconds)
    return [(broker.cpu() - used) * 100 / seconds for broker, used in zip(brokers, before)]


def generate(generator, broker, *words):
    """The summary of a run of `warren perf`."""
    command = [generator, "perf", "--json", "--uri", broker.uri(), "--name", "compare", *words]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(f"{broker.name}: {' '.join(command)}: {done.stderr.strip().splitlines()[-1]}")
    return json.loads(done.stdout)


def machine():
    model = next((line.split(":", 1)[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines()
                  if line.startswith("model name")), "unknown processor")
    return f"{os.cpu_count()} × {model}, Linux {os.uname().release}"


def show(number):
    if number >= 100:
        return f"{float(f'{number:.3g}'):,.0f}"
    return f"{number:.3g}"


def ratio(ours, theirs, more_is_better):
    """How many times better the median of ours is."""
    ours, theirs = statistics.median(ours), statistics.median(theirs)
    better, worse = (ours, theirs) if more_is_better else (theirs, ours)
    return f"{show(better / worse)}×" if worse > 0 else "–"


def cell(values):
    text = show(statistics.median(values))
    return text if len(values) == 1 else f"{text} ({show(min(values))}–{show(max(values))})"
