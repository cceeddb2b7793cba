"""The stream protocol frame by frame: who gets in, who may do what, where readers begin, what clients are told."""

import concurrent.futures
import struct
import time

import pytest
import wire
from brokers import CERTIFICATE, KEY, eventually, started, trust
from wire import code_of, plain, sasl, texts

OK, NO_STREAM, NO_MECHANISM, BAD_LOGIN, NO_VHOST, NOT_ALLOWED, OTHER_MECHANISM, OTHER_USER = 1, 2, 7, 8, 12, 16, 20, 21


@pytest.mark.parametrize("right", ["configure", "write", "read"])
def test_each_command_takes_its_permission(broker, name, right):
    broker.add_user(name, **{right: "^other$"})
    with broker.client() as owner, broker.client(login=plain(name)) as client:
        owner.create(name)
        owner.create(f"{name}-old")
        owner.store_offset(name, "app", 1)
        assert owner.stored_offset(name, "app") == 1
        client.store_offset(name, "app", 2)
        codes = {
            "create": code_of(client.create, f"{name}-new"),
            "delete": code_of(client.ask, wire.DELETE, texts(f"{name}-old")),
            "publish": code_of(client.declare_publisher, name),
            "subscribe": code_of(client.subscribe, name),
            "query offset": code_of(client.stored_offset, name, "app"),
            "resolve": code_of(client.ask, wire.RESOLVE, texts(name) + wire.FIRST),
        }
        refused = {"configure": ["create", "delete"], "write": ["publish"], "read": ["subscribe", "query offset", "resolve"]}
        assert codes == dict.fromkeys(codes, OK) | dict.fromkeys(refused[right], NOT_ALLOWED)
        # StoreOffset has no answer: one that is refused changes nothing.
        assert owner.stored_offset(name, "app") == (1 if right == "read" else 2)


@pytest.fixture(scope="module")
def slowly(broker):
    """What takes seconds, side by side: the broker lets those wait whom it refuses. The outcome of each, by its name."""

    def second_connection(**options):
        with broker.client(**options):
            return code_of(broker.client, **options)

    def third_connection():
        """Those of both protocols count."""
        with started("limits.connections=2") as small, small.amqp(), small.client():
            return code_of(small.client)

    def log_in_again(login):
        with broker.client() as client:
            code = code_of(client.ask, wire.AUTHENTICATE, login)
            if code != OK:
                with pytest.raises(ConnectionError):
                    client.read()
            return code

    def silence():
        began, heard = time.monotonic(), []
        with broker.client(heartbeat=1) as client, pytest.raises(ConnectionError):
            while len(heard) < 20:
                heard.append(client.read())
        return heard, time.monotonic() - began

    broker.add_user("outsider")
    broker.add_user("single")
    broker.ctl("set_user_limits", "single", '{"max-connections": 1}')
    for vhost in ("closed", "narrow"):
        broker.ctl("add_vhost", vhost)
    broker.ctl("set_permissions", "--vhost", "narrow", "guest", ".*", ".*", ".*")
    broker.ctl("set_vhost_limits", "--vhost", "narrow", '{"max-connections": 1}')
    cases = {
        "a wrong password": lambda: code_of(broker.client, login=plain("guest", "wrong")),
        "a vhost that is not there": lambda: code_of(broker.client, vhost="none"),
        "a vhost without permissions": lambda: code_of(broker.client, vhost="closed", login=plain("outsider")),
        "the limit of a user": lambda: second_connection(login=plain("single")),
        "the limit of a vhost": lambda: second_connection(vhost="narrow"),
        "the limit of the broker": third_connection,
        "again with a wrong password": lambda: log_in_again(plain("guest", "wrong")),
        "again with another mechanism": lambda: log_in_again(sasl("AMQPLAIN")),
        "again as another user": lambda: log_in_again(plain("single")),
        "silence": silence,
    }
    with concurrent.futures.ThreadPoolExecutor(len(cases)) as beside:
        return {case: beside.submit(action) for case, action in cases.items()}


@pytest.mark.parametrize(
    ("case", "code"),
    [
        ("a wrong password", BAD_LOGIN),
        ("a vhost that is not there", NO_VHOST),
        ("a vhost without permissions", NO_VHOST),
        ("the limit of a user", NO_VHOST),
        ("the limit of a vhost", NO_VHOST),
        ("the limit of the broker", NO_VHOST),
        ("again with a wrong password", BAD_LOGIN),
        ("again with another mechanism", OTHER_MECHANISM),
        ("again as another user", OTHER_USER),
    ],
)
def test_a_client_is_told_why_it_does_not_get_in(slowly, case, code):
    assert slowly[case].result() == code


def test_a_silent_client_gets_heartbeats_and_is_given_up(slowly):
    heard, seconds = slowly["silence"].result()
    assert set(heard) == {(wire.HEARTBEAT, b"")}
    assert seconds >= 2, "not before two heartbeats are missing"


def test_a_client_logs_in_again_with_its_new_password_and_keeps_its_publisher(broker, name):
    broker.add_user(name)
    with broker.client(login=plain(name)) as client:
        client.create(name)
        client.declare_publisher(name)
        broker.ctl("change_password", name, "new")
        client.ask(wire.AUTHENTICATE, plain(name, "new"))
        client.publish(range(3))


@pytest.mark.parametrize("right", ["write", "read"])
def test_a_client_that_logs_in_again_loses_what_it_may_not_have_any_more(broker, name, right):
    broker.add_user(name)
    with broker.client(login=plain(name)) as client:
        client.create(name)
        client.declare_publisher(name)
        client.subscribe(name)
        broker.ctl("set_permissions", name, ".*", *("^$" if right == it else ".*" for it in ("write", "read")))
        client.ask(wire.AUTHENTICATE, plain(name))
        assert client.read() == (wire.METADATA_UPDATE, struct.pack(">H", 6) + texts(name))
        eventually(lambda: broker.get(f"queues/%2F/{name}")["consumers"], 0)
        assert broker.get(f"stream/publishers/%2F/{name}") == []


def test_a_publisher_ends_soon_after_its_permission(broker, name):
    def answer() -> int:
        client.send_batch(range(1))
        return client.read()[0]

    broker.add_user(name)
    with broker.client(login=plain(name)) as client:
        client.create(name)
        client.declare_publisher(name)
        client.publish(range(1))
        broker.ctl("set_permissions", name, ".*", "^$", ".*")
        eventually(answer, wire.METADATA_UPDATE)
        assert broker.get(f"stream/publishers/%2F/{name}") == []


def test_a_certificate_is_a_login(broker, name):
    # The certificate of the broker does for a client as well.
    broker.add_user("localhost", configure=f"^{name}$")
    tls = trust()
    tls.load_cert_chain(CERTIFICATE, KEY)
    with broker.client(login=sasl("EXTERNAL"), tls=tls) as client:
        assert texts("EXTERNAL") in client.mechanisms
        assert [code_of(client.create, stream) for stream in (name, "other")] == [OK, NOT_ALLOWED]
        shown = [it for it in broker.get("stream/connections") if it["user"] == "localhost"]
        assert [(it["auth_mechanism"], it["ssl"], it["peer_cert_subject"]) for it in shown] == [("EXTERNAL", True, "CN=localhost")]
    with broker.client() as client:
        assert texts("EXTERNAL") not in client.mechanisms
    assert code_of(broker.client, login=sasl("EXTERNAL")) == NO_MECHANISM


def test_beginnings_are_resolved_to_the_first_offset_of_a_chunk(broker, dated, name):
    def resolved(stream, begin):
        kind, offset = struct.unpack(">HQ", client.ask(wire.RESOLVE, texts(stream) + begin))
        assert kind == 4, "it is an offset"
        return offset

    with broker.client() as client:
        assert [resolved("dated", begin) for begin in (wire.FIRST, wire.LAST, wire.NEXT)] == [0, 6, 9]
        assert [resolved("dated", wire.at(offset)) for offset in (0, 3, 5, 8, 9, 1000)] == [0, 3, 3, 6, 9, 9]
        times = (-1, dated[0], dated[0] + 1, dated[1], dated[2], dated[2] + 1)
        assert [resolved("dated", wire.since(moment)) for moment in times] == [0, 0, 3, 3, 6, 9]
        assert code_of(resolved, name, wire.FIRST) == NO_STREAM
        client.create(name)
        assert [resolved(name, begin) for begin in (wire.FIRST, wire.LAST, wire.NEXT, wire.at(5))] == [0] * 4


def test_chunks_that_are_on_the_disk_alone_are_found_as_well():
    with started() as broker:
        with broker.client() as client:
            client.create("s")
            client.declare_publisher("s")
            times = []
            for first in range(0, 50, 10):
                time.sleep(0.005)
                times.append(int(time.time() * 1000))
                client.publish(range(first, first + 10))
        with broker.restarted().client() as client:
            begins = [*map(wire.since, times), wire.at(15), wire.at(49), wire.LAST]
            resolved = [int.from_bytes(client.ask(wire.RESOLVE, texts("s") + begin)[2:]) for begin in begins]
            assert resolved == [0, 10, 20, 30, 40, 10, 40, 40]
            assert texts("committed_chunk_id") + struct.pack(">q", 40) in client.ask(wire.STATISTICS, texts("s"))


def test_a_subscription_beyond_the_end_begins_with_what_comes_next(broker, name):
    with broker.client() as client, broker.client() as reader:
        client.create(name)
        client.declare_publisher(name)
        client.publish(range(3))
        reader.subscribe(name, wire.at(1000), credit=0)
        client.publish(range(3, 5))
        assert [it["offset_lag"] for it in broker.get("stream/consumers") if it["queue"]["name"] == name] == [2]
        reader.send(wire.CREDIT, struct.pack(">BH", 1, 1))
        assert reader.delivered().offsets == [3, 4]


def test_a_subscription_begins_with_the_first_chunk_that_is_not_older_than_its_timestamp(broker, dated):
    for milliseconds, first in ((-1, 0), (dated[0], 0), (dated[0] + 1, 3), (dated[1], 3), (dated[2], 6)):
        with broker.client() as client:
            client.subscribe("dated", wire.since(milliseconds))
            assert client.delivered().offsets[0] == first, (milliseconds, dated)


def test_the_second_version_of_deliver_tells_the_last_chunk_that_is_committed(broker, dated):
    with broker.client() as client:
        client.ask(wire.VERSIONS, struct.pack(">iHHH", 1, wire.DELIVER, 1, 2))
        client.subscribe("dated")
        committed = []
        for first, written in zip((0, 3, 6), dated, strict=True):
            key, frame = client.read(version=2)
            assert (key, frame[0]) == (wire.DELIVER, 1)
            committed.append(int.from_bytes(frame[1:9]))
            numbers = list(range(first, first + 3))
            assert wire.Chunk.of(frame[9:]) == (numbers, written, b"".join(b"\0\0\0\4%4d" % number for number in numbers))
    assert committed == [6, 6, 6]


def assert_told(client, host, port):
    """Both when the connection opens, and as the place of a stream."""
    with client:
        assert texts("advertised_host", host) in client.opened and texts("advertised_port", str(port)) in client.opened
        client.create(stream := f"at-{port}")
        client.send(wire.METADATA, struct.pack(">Ii", 7, 1) + texts(stream))
        assert client.read()[1].startswith(struct.pack(">IiH", 7, 1, 0) + texts(host) + struct.pack(">I", port))


def test_clients_are_told_the_address_where_they_are(broker):
    assert_told(broker.client(), "localhost", broker.ports["stream"])
    assert_told(broker.client(tls=trust()), "localhost", broker.ports["streams"])


def test_clients_with_and_without_tls_are_told_the_address_that_is_advertised_for_them():
    addresses = ["host=plain.example.com", "port=1111", "tls_host=tls.example.com", "tls_port=2222"]
    with started(*(f"stream.advertised_{setting}" for setting in addresses)) as broker:
        assert_told(broker.client(), "plain.example.com", 1111)
        assert_told(broker.client(tls=trust()), "tls.example.com", 2222)
