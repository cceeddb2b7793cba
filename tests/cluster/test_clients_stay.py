"""Clients of nodes that live keep their connections when the node that leads is gone, and lose nothing by it."""

import base64
import contextlib
import http.client
import itertools
import signal
import socket
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest
from pika import frame, spec

from nodes import Cluster, Node, free_ports, get
from test_operation import ctl, eventually, one_that
from traffic import PERSISTENT, connect


def followers(cluster: Cluster) -> list[Node]:
    leader = cluster.leader()
    return [node for node in cluster.running() if node is not leader]


class Publisher(threading.Thread):
    """Publishes numbers on one connection, each once, as fast as they are confirmed."""

    def __init__(self, node: Node, queue: str):
        super().__init__()
        self.node, self.queue = node, queue
        self.count, self.is_over, self.error = 0, False, None
        self.slowest = 0.0

    def run(self):
        try:
            connection = connect(self.node.amqp)
            channel = connection.channel()
            channel.confirm_delivery()
            while not self.is_over:
                since = time.monotonic()
                channel.basic_publish("", self.queue, str(self.count).encode(), PERSISTENT, mandatory=True)
                self.slowest = max(self.slowest, time.monotonic() - since)
                self.count += 1
            connection.close()
        except Exception as error:  # noqa: BLE001
            self.error = error


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_everything_arrives_once(queue_type, number):
    with Cluster() as cluster:
        node = followers(cluster)[0]
        connection = connect(node.amqp)
        connection.channel().queue_declare("work", durable=True, arguments={"x-queue-type": queue_type})
        connection.close()
        publisher = Publisher(node, "work")
        publisher.start()
        got = []
        connection = connect(node.amqp)
        channel = connection.channel()
        channel.basic_qos(prefetch_count=50)
        ended, end = 0, 0.0
        for method, _, body in channel.consume("work", inactivity_timeout=0.2):
            if method:
                got.append(int(body))
                # Some are held for a while.
                if len(got) % 50 == 0:
                    channel.basic_ack(method.delivery_tag, multiple=True)
            if ended < 2 and len(got) > 300 * (ended + 1):
                leader = cluster.leader()
                # The client's own node may lead by now: then it goes on with that.
                if leader is not node:
                    leader.end(number)
                    cluster.start(leader.name)
                ended += 1
            if ended == 2 and len(got) > 1200 and not publisher.is_over:
                publisher.is_over = True
                publisher.join()
                end = time.monotonic() + 20
            if publisher.is_over and not method and (len(got) >= publisher.count or time.monotonic() > end):
                break
        publisher.is_over = True
        publisher.join()
        assert publisher.error is None, repr(publisher.error)
        assert ended >= 1
        assert got[: publisher.count] == sorted(set(got)), f"{len(got)} of {publisher.count}"
        assert len(got) == publisher.count
        print(f"{publisher.count} messages, slowest confirm {publisher.slowest:.2f} s")
        connection.close()


@pytest.mark.parametrize("way", ["stop", "drain"])
def test_a_leader_that_gives_way_hands_over_what_it_has_delivered(way):
    with Cluster() as cluster, ThreadPoolExecutor() as beside:
        leader, node = cluster.leader(), followers(cluster)[0]
        channel = connect(node.amqp).channel()
        queues, as_new = [f"q{number}" for number in range(10)], []
        for name in queues:
            channel.queue_declare(name, durable=True)
            for number in range(1000):
                channel.basic_publish("", name, f"{name} {number}", PERSISTENT)

        def give_back_once(_channel, method, _properties, body) -> None:
            time.sleep(0.0005)
            if method.redelivered:
                channel.basic_ack(method.delivery_tag)
            else:
                as_new.append(body)
                channel.basic_nack(method.delivery_tag)

        channel.basic_qos(prefetch_count=1)
        for name in queues:
            channel.basic_consume(name, give_back_once)
        gone = beside.submit(lambda: time.sleep(0.3) or (leader.end(signal.SIGTERM) if way == "stop" else ctl(leader, "drain")))

        def come_and_go() -> None:
            while not gone.done():
                connect(node.amqp).close()

        # A node that stops refuses its own clients, not those of others.
        visitors = [beside.submit(come_and_go) for _ in range(4 if way == "stop" else 0)]
        while not gone.done():
            channel.connection.sleep(0.1)
        assert cluster.leader() is not leader
        enough = min(len(as_new) + 200, 9000)
        eventually(lambda: channel.connection.sleep(0.2) or len(as_new) >= enough, True)
        assert len(as_new) == len(set(as_new))
        assert [visitor.exception() for visitor in visitors] == [None] * len(visitors)


def filled(node: Node, queue_type: str, count: int, priority: int | None = None):
    """A channel whose queue `work` has so many numbers, committed."""
    channel = connect(node.amqp).channel()
    lanes = {"x-max-priority": 9} if priority and queue_type == "classic" else {}
    channel.queue_declare("work", durable=True, arguments={"x-queue-type": queue_type, **lanes})
    for number in range(count):
        channel.basic_publish("", "work", str(number), pika.BasicProperties(delivery_mode=2, priority=priority))
    channel.queue_declare("work", passive=True)
    channel.confirm_delivery()
    channel.basic_publish("", "work", str(count), PERSISTENT)
    return channel


def marks_of(node: Node, count: int) -> dict[int, bool]:
    """Whether each of the next messages of `work` comes as redelivered."""
    with connect(node.amqp) as connection:
        deliveries = connection.channel().consume("work", inactivity_timeout=20)
        return {int(body): method.redelivered for method, _, body in itertools.islice(deliveries, count)}


@pytest.mark.parametrize("priority", [None, 7])
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_what_a_leader_delivered_in_its_last_moment_comes_again_as_redelivered(queue_type, priority):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader = cluster.leader()
        channel = filled(leader, queue_type, 100, priority)
        channel.basic_qos(prefetch_count=10)
        held = [int(body) for _, _, body in itertools.islice(channel.consume("work"), 10)]
        leader.end()
        marks = marks_of(cluster.leader(), 101)
        assert [number for number in held if not marks[number]] == []
        assert not marks[99]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.parametrize("queue_type", ["classic", "quorum"])
def test_nothing_is_called_delivered_behind_a_consumer_that_has_stalled(queue_type, number):
    """A leader that gives way says so at once, and any other in two seconds."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), followers(cluster)[0]
        channel = filled(node, queue_type, 6000)
        channel.basic_qos(prefetch_count=10)
        for method, _, _ in itertools.islice(channel.consume("work"), 3000):
            channel.basic_ack(method.delivery_tag)
        channel.queue_declare("work", passive=True)
        time.sleep(4 if number == signal.SIGKILL else 0)
        leader.end(number)
        # The first consumer is still there, and holds ten.
        assert marks_of(node, 2991) == dict.fromkeys(range(3010, 6001), False)


def test_a_leader_that_stops_delivers_nothing_to_consumers_that_it_has_sent_on():
    with Cluster() as cluster, ThreadPoolExecutor() as beside:
        leader, (one, other), got = cluster.leader(), followers(cluster), set()
        channel = connect(one.amqp).channel()
        channel.queue_declare("q", durable=True)
        channel.basic_consume("q", lambda *delivery: got.add(delivery[-1]), auto_ack=True)
        publishing, count = connect(other.amqp).channel(), 0
        gone = beside.submit(lambda: time.sleep(0.5) or leader.end(signal.SIGTERM))
        while not gone.done():
            publishing.basic_publish("", "q", b"%d" % count, PERSISTENT)
            count += 1
            time.sleep(0.001)
        eventually(lambda: channel.connection.sleep(0.1) or len(got), count)


def test_what_does_not_outlive_a_broker_outlives_its_leader():
    with Cluster() as cluster:
        one, other = followers(cluster)
        server, client = connect(one.amqp), connect(other.amqp)
        serving, asking = server.channel(), client.channel()
        idle = connect(one.amqp).channel()
        own = idle.queue_declare("", exclusive=True).method.queue
        serving.exchange_declare("calls", "topic", durable=False)
        requests = serving.queue_declare("", exclusive=True).method.queue
        serving.queue_bind(requests, "calls", "add.#")

        def answer(channel, method, properties, body):
            channel.basic_publish("", properties.reply_to, body + b"!", pika.BasicProperties(correlation_id="1"))
            channel.basic_ack(method.delivery_tag)

        serving.basic_consume(requests, answer)
        replies = asking.queue_declare("", exclusive=True).method.queue
        came = []
        for queue in [replies, "amq.rabbitmq.reply-to"]:
            asking.basic_consume(queue, lambda *delivery: came.append(delivery[-1]), auto_ack=True)
        for question in range(6):
            if question == 3:
                cluster.leader().end()
            reply_to = [replies, "amq.rabbitmq.reply-to"][question % 2]
            asking.basic_publish("calls", "add.one", b"%d" % question, pika.BasicProperties(reply_to=reply_to))
            end = time.monotonic() + 10
            while len(came) <= question:
                server.process_data_events(0.01)
                client.process_data_events(0.01)
                assert time.monotonic() < end, came
        assert came == [b"%d!" % question for question in range(6)]
        assert idle.queue_declare("", exclusive=True).method.queue != own, "names are not given again"
        server.close()
        client.close()


def test_what_is_published_without_confirms_is_there_once():
    with Cluster() as cluster:
        connection = connect(followers(cluster)[0].amqp)
        channel = connection.channel()
        channel.queue_declare("plain", durable=True)
        frozen = cluster.leader()
        frozen.freeze()
        for number in range(200):
            channel.basic_publish("", "plain", str(number).encode(), PERSISTENT)
        assert channel.queue_declare("plain", passive=True).method.message_count == 200
        frozen.signal(signal.SIGCONT)
        got = [int(channel.basic_get("plain", auto_ack=True)[2]) for _ in range(200)]
        assert got == list(range(200))
        connection.close()


def socket_of(connection: pika.BlockingConnection) -> socket.socket:
    """For what the client would not send so; it is of no use afterwards."""
    found = connection._impl._transport._sock
    found.settimeout(15)
    return found


def test_close_ok_comes_when_a_node_that_leads_has_what_was_said_before():
    with Cluster() as cluster:
        one, other = followers(cluster)
        connections = [connect(node.amqp) for node in (one, other, other)]
        by_channel, by_connection, settling = (connection.channel() for connection in connections)
        for queue in ("channel", "connection", "settled"):
            by_channel.queue_declare(queue, durable=True)
        settling.confirm_delivery()
        settling.basic_publish("", "settled", b"", PERSISTENT)
        tag = settling.basic_get("settled")[0].delivery_tag
        frozen = cluster.leader()
        frozen.freeze()
        for number in range(200):
            by_channel.basic_publish("", "channel", b"%d" % number, PERSISTENT)
            by_connection.basic_publish("", "connection", b"%d" % number, PERSISTENT)
        settling.basic_ack(tag)
        # Without closing their channels first, as this client would.
        for connection in connections[1:]:
            socket_of(connection).sendall(pika.frame.Method(0, pika.spec.Connection.Close(200, "", 0, 0)).marshal())
        by_channel.close()
        for connection in connections[1:]:
            assert socket_of(connection).recv(100) == pika.frame.Method(0, pika.spec.Connection.CloseOk()).marshal()
        channel = connections[0].channel()
        for queue, count in (("channel", 200), ("connection", 200), ("settled", 0)):
            assert channel.queue_declare(queue, passive=True).method.message_count == count, queue
        frozen.signal(signal.SIGCONT)


def test_a_queue_waits_for_no_single_active_consumer_that_has_ended():
    with Cluster() as cluster:
        one, other = followers(cluster)
        first, second = connect(one.amqp).channel(), connect(other.amqp).channel()
        first.queue_declare("alone", durable=True, arguments={"x-single-active-consumer": True})
        second.confirm_delivery()
        for body in (b"1", b"2"):
            second.basic_publish("", "alone", body, PERSISTENT)
        # Its node is not told at once that the log has the second acknowledgement.
        for method, _, body in first.consume("alone"):
            first.basic_ack(method.delivery_tag)
            if body == b"2":
                break
        first.cancel()
        second.basic_publish("", "alone", b"3", PERSISTENT)
        cluster.leader().end()
        assert next(second.consume("alone", inactivity_timeout=10))[2] == b"3"


def test_the_exclusive_queue_of_a_client_that_is_not_let_in_again_is_deleted():
    with Cluster() as cluster:
        node = followers(cluster)[0]
        connection = connect(node.amqp)
        connection.channel().queue_declare("own", exclusive=True)
        assert ctl(node, "clear_permissions", "guest").returncode == 0
        connection.sleep(0.2)
        cluster.leader().end()
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
            connection.sleep(15)
        eventually(lambda: get(cluster.leader(), "queues"), [])


def test_a_node_that_follows_takes_a_large_transaction_and_drops_replies_that_nobody_reads():
    with Cluster() as cluster:
        leader, node = cluster.leader(), followers(cluster)[0]
        connection = connect(node.amqp)
        channel = connection.channel()
        channel.queue_declare("large", durable=True)
        channel.tx_select()
        # A write that waits for ever fails.
        watchdog = threading.Timer(60, node.end)
        watchdog.start()
        for _ in range(48):
            channel.basic_publish("", "large", bytes(1 << 20))
        channel.tx_commit()
        watchdog.cancel()
        assert channel.queue_delete("large").method.message_count == 48

        asking, serving = connection.channel(), connect(leader.amqp).channel()
        serving.queue_declare("calls", durable=True)
        serving.confirm_delivery()
        came = []
        asking.basic_consume("amq.rabbitmq.reply-to", lambda *delivery: came.append(delivery[-1][:3]), auto_ack=True)
        asking.basic_publish("", "calls", b"", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
        asking.queue_declare("calls", passive=True)
        reply_to = serving.basic_get("calls", auto_ack=True)[1].reply_to
        for _ in range(400):
            serving.basic_publish("", reply_to, bytes(512 * 1024))
        asking.queue_declare("calls", passive=True)
        connection.process_data_events(0)
        assert 0 < len(came) < 200


def test_a_node_that_follows_keeps_no_connection_that_the_one_that_leads_has_ended():
    with Cluster(begins=False) as cluster:
        ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
        for name, port in ports.items():
            cluster.nodes[name].options = ["--stream-port", str(port)]
            cluster.start(name)
        node = followers(cluster)[0]
        for port, said in ((ports[node.name], b"\xff" * 8), (node.http, b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n")):
            with socket.create_connection(("127.0.0.1", port), timeout=10) as peer:
                peer.sendall(said)
                while peer.recv(65536):
                    pass
                # A socket that is closed says so to whoever writes. One that is only read any more does not.
                time.sleep(3)
                peer.sendall(b"?")
                time.sleep(0.1)
                assert peer.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) != 0, port


def test_the_single_active_consumer_stays_the_same():
    with Cluster() as cluster:
        one, other = followers(cluster)
        first, second = connect(one.amqp), connect(other.amqp)
        came = []
        for name, connection in [("first", first), ("second", second)]:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=1)
            channel.queue_declare("alone", durable=True, arguments={"x-single-active-consumer": True})

            def take(channel, method, _, _body, name=name):
                came.append(name)
                channel.basic_ack(method.delivery_tag)

            channel.basic_consume("alone", take)
        channel.basic_publish("", "alone", b"1", PERSISTENT)
        wait_for(came, 1, [first, second])
        cluster.leader().end()
        for _ in range(3):
            channel.basic_publish("", "alone", b"2", PERSISTENT)
        wait_for(came, 4, [first, second])
        assert came == ["first"] * 4
        first.close()
        channel.basic_publish("", "alone", b"3", PERSISTENT)
        wait_for(came, 5, [second])
        assert came[-1] == "second"


@pytest.mark.parametrize("priority", [0, 5])
def test_an_acknowledgement_while_none_leads_changes_the_single_active_consumer_as_any_other(priority):
    """Whoever waits gets its turn by a higher priority, and not otherwise."""
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, came = cluster.leader(), []
        # So the one that waits is the first to be back.
        connection = connect(followers(cluster)[0].amqp)
        second, first = connection.channel(), connection.channel()
        first.queue_declare("alone", durable=True, arguments={"x-queue-type": "quorum", "x-single-active-consumer": True})
        first.confirm_delivery()
        for body in (b"1", b"2"):
            first.basic_publish("", "alone", body, PERSISTENT)
        for name, channel, arguments in [("first", first, {}), ("second", second, {"x-priority": priority})]:
            channel.basic_qos(prefetch_count=1)
            channel.basic_consume("alone", lambda *_, name=name: came.append(name), arguments=arguments)
            wait_for(came, 1, [connection])
        leader.freeze()
        if not priority:
            first.basic_ack(1)
            connection.sleep(0.1)
        leader.end()
        if priority:
            first.queue_declare("alone", passive=True)
            first.basic_ack(1)
        wait_for(came, 2, [connection])
        assert came == ["first", "second" if priority else "first"]


def test_a_single_active_consumer_that_may_not_come_back_leaves_its_place():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node, came = cluster.leader(), followers(cluster)[0], []
        assert ctl(leader, "add_user", "first", "a long secret").returncode == 0
        assert ctl(leader, "set_permissions", "first", ".*", ".*", ".*").returncode == 0
        login = pika.PlainCredentials("first", "a long secret")
        connections = [pika.BlockingConnection(pika.ConnectionParameters(port=node.amqp, credentials=login)), connect(node.amqp)]
        first, second = (connection.channel() for connection in connections)
        first.queue_declare("alone", durable=True, arguments={"x-queue-type": "quorum", "x-single-active-consumer": True})
        first.confirm_delivery()
        for body in (b"1", b"2"):
            first.basic_publish("", "alone", body, PERSISTENT)
        for name, channel in [("first", first), ("second", second)]:
            channel.basic_qos(prefetch_count=1)
            channel.basic_consume("alone", lambda *_, name=name: came.append(name))
            wait_for(came, 1, connections)
        assert ctl(leader, "set_permissions", "first", ".*", ".*", "").returncode == 0
        leader.end()
        wait_for(came, 2, connections)
        assert came == ["first", "second"] and first.is_open


def wait_for(came: list, count: int, connections: list) -> None:
    end = time.monotonic() + 10
    while len(came) < count:
        for connection in connections:
            connection.process_data_events(0.01)
        assert time.monotonic() < end, came


def test_a_stop_waits_for_nobody_elses_clients():
    with Cluster() as cluster:
        leader = cluster.leader()
        connection = connect(followers(cluster)[0].amqp)
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("on", durable=True)
        # It does not hear that it is to go.
        busy = connect(leader.amqp)
        leader.signal(signal.SIGHUP)
        for node in followers(cluster):
            node.signal(signal.SIGHUP)
        leader.signal(signal.SIGTERM)
        end = time.monotonic() + 14
        while time.monotonic() < end:
            since = time.monotonic()
            channel.basic_publish("", "on", b"", PERSISTENT, mandatory=True)
            assert time.monotonic() - since < 3
            time.sleep(0.05)
        assert leader.process.wait(10) == 0
        leader.process = None
        with pytest.raises(pika.exceptions.AMQPError):
            busy.process_data_events(1)
        connection.close()


@pytest.mark.parametrize("lost", ["node", "client"])
def test_a_consumer_whose_node_is_lost_keeps_its_messages_for_a_while(lost):
    """As long as x-consumer-disconnected-timeout says. A client that ends by itself is not waited for."""
    timeouts = {"patient": 3_000 if lost == "node" else 600_000, "usual": None}
    with Cluster() as cluster:
        leader = cluster.leader()
        follower = next(node for node in cluster.running() if node is not leader)
        holder = connect(follower.amqp)
        for queue, timeout in timeouts.items():
            channel = holder.channel()
            arguments = {"x-consumer-disconnected-timeout": timeout} if timeout else {}
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum", **arguments})
            channel.basic_publish("", queue, b"held")
            assert next(channel.consume(queue, inactivity_timeout=20))[2] == b"held"
        other = connect(leader.amqp)
        since = time.monotonic()
        if lost == "node":
            follower.end()
        else:
            holder._impl._transport._sock.shutdown(socket.SHUT_RDWR)
        for queue in ("usual", "patient"):
            method, properties, _ = next(other.channel().consume(queue, inactivity_timeout=20))
            assert method.redelivered and properties.headers["x-acquired-count"] == 1
            assert properties.headers.get("x-delivery-count", 0) == (lost == "client"), "a lost node is no poison"
        assert lost == "client" or time.monotonic() - since >= 2.99


@pytest.mark.parametrize("lost", ["node", "client"])
def test_what_a_consumer_held_is_free_at_once_although_its_link_ends_by_a_reset(lost):
    """As a socket does that is closed with much unread."""
    with Cluster() as cluster:
        leader, node = cluster.leader(), followers(cluster)[0]
        holder, other = connect(node.amqp).channel(), connect(leader.amqp).channel()
        other.queue_declare("large", durable=True)
        other.confirm_delivery()
        holder.basic_consume("large", print)
        if lost == "node":
            node.freeze()
        for _ in range(40):
            other.basic_publish("", "large", bytes(1 << 20))
        if lost == "node":
            node.end()
        else:
            socket_of(holder.connection).close()
        eventually(lambda: other.queue_declare("large", passive=True).method.message_count, 40, seconds=10)


@pytest.mark.parametrize("timeout", [100, 4_000], ids=["before", "after"])
def test_a_consumer_that_times_out_has_nothing_with_the_next_leader(timeout):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, (one, other) = cluster.leader(), followers(cluster)
        slow, got, cancelled = connect(one.amqp).channel(), [], []
        slow.add_on_cancel_callback(cancelled.append)
        slow.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        slow.basic_publish("", "q", b"left")
        slow.basic_consume("q", lambda *delivery: got.append(delivery), arguments={"x-consumer-timeout": timeout})
        while not (cancelled if timeout == 100 else got):
            slow.connection.process_data_events(0.1)
        healthy = connect(other.amqp).channel()
        leader.end()
        assert next(healthy.consume("q", inactivity_timeout=20))[2] == b"left"


def test_nobody_acts_before_all_consumers_are_back():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        slow, quick = (connect(node.amqp) for node in followers(cluster))
        waits, acts, got = slow.channel(), quick.channel(), []
        for queue in ("many", "used", "requests"):
            waits.queue_declare(queue, durable=True)
        # They come back one after the other, those that matter last.
        for queue in ["many"] * 500 + ["used", "amq.rabbitmq.reply-to"]:
            waits.basic_consume(queue, lambda *delivery: got.append(delivery[-1]), auto_ack=True)
        waits.confirm_delivery()
        waits.basic_publish("", "requests", b"", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
        reply_to = acts.basic_get("requests", auto_ack=True)[1].reply_to
        # A deletion that the leader may have been sent is not repeated. So its end is to be known first, and no other to lead by then.
        leader, (late, early) = cluster.leader(), followers(cluster)
        late.freeze()
        leader.end()
        eventually(lambda: "another node has ended" in cluster.says(early.name), True)
        time.sleep(0.2)
        threading.Timer(0.1, late.signal, [signal.SIGCONT]).start()
        acts.basic_publish("", reply_to, b"reply")
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="in use"):
            acts.queue_delete("used", if_unused=True)
        slow.process_data_events(10)
        assert got == [b"reply"]


def test_auto_delete_queues_end_with_consumers_of_the_node_that_led():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, other = cluster.leader(), followers(cluster)[0]
        ends, stays = connect(leader.amqp).channel(), connect(other.amqp).channel()
        for queue, channels in (("left", [ends]), ("shared", [ends, stays]), ("unused", [])):
            ends.queue_declare(queue, auto_delete=True)
            for channel in channels:
                channel.basic_consume(queue, print)
        leader.end()
        until = time.monotonic() + 40
        while len(left := get(cluster.leader(), "queues")) == 3:
            assert time.monotonic() < until
            stays.connection.sleep(0.2)
        assert sorted(queue["name"] for queue in left) == ["shared", "unused"]


class Gate:
    """A port that leads to another one while it is open."""

    def __init__(self, target: int):
        self.listener, self.target = socket.create_server(("127.0.0.1", *free_ports(1))), target
        self.port, self.is_open, self.sockets = self.listener.getsockname()[1], True, []
        self.unanswered: list[bool] = []
        """For the next connections: whether the answer to their greeting is lost."""
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            one, _ = self.listener.accept()
            try:
                if not self.is_open:
                    raise ConnectionRefusedError
                other = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                one.close()
                continue
            self.sockets += [one, other]
            is_unanswered, said = bool(self.unanswered) and self.unanswered.pop(0), []
            # The greeting follows the end of the handshake of TLS, which is the second thing that is said.
            answers = (other, one, lambda _, lost=is_unanswered, said=said: lost and len(said) > 1)
            for way in ((one, other, lambda piece, said=said: said.append(len(piece))), answers):
                threading.Thread(target=self._pass_on, args=way, daemon=True).start()

    @staticmethod
    def _pass_on(source: socket.socket, sink: socket.socket, is_lost: Callable[[bytes], bool | None]) -> None:
        with contextlib.suppress(OSError):
            while piece := source.recv(65536):
                if not is_lost(piece):
                    sink.sendall(piece)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.is_open = False
        for each in self.sockets:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)


def ask_to_lead(node: Node) -> bool:
    """Whether it does already."""
    login = {"Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}"}
    lead = urllib.request.Request(f"http://{node.host}:{node.http}/api/nodes/rabbit@{node.name}/lead", b"", login)
    with urllib.request.urlopen(lead, timeout=10) as answer:
        return answer.status == 204


def leads_or_is_asked_to(node: Node) -> bool:
    """Of two nodes that are left, either may win."""
    try:
        if ask_to_lead(node):
            return True
        # Until it is over, the one that leads is about to go.
        time.sleep(1)
    except (OSError, http.client.HTTPException):
        pass
    return False


def begin_with_gate(cluster: Cluster, behind: str = "b") -> Gate:
    """Has a lead, with the queue `orders`. The others reach one node through the gate."""
    (a, b, *_), port = cluster.nodes.values(), cluster.nodes[behind].port
    gate = Gate(port)
    cluster.peers = cluster.peers.replace(f":{port}", f":{gate.port}")
    for name in cluster.nodes:
        cluster.start(name)
    cluster.wait_for_voters(len(cluster.nodes))
    assert cluster.leader() is a
    with connect(b.amqp) as connection:
        connection.channel().queue_declare("orders", durable=True, arguments={"x-queue-type": "quorum"})
    return gate


def test_a_client_that_comes_before_its_node_knows_that_the_same_node_leads_anew_publishes_once():
    """b hears nobody while a is started again and comes to lead. It reaches a all the time."""
    with Cluster(begins=False) as cluster:
        (a, b, _), gate = cluster.nodes.values(), begin_with_gate(cluster)
        gate.close()
        a.end()
        cluster.start("a")
        eventually(lambda: leads_or_is_asked_to(a), True, seconds=60)
        told = cluster.says("b").count("another node leads")
        threading.Timer(1, setattr, (gate, "is_open", True)).start()
        with connect(b.amqp) as connection:
            channel, count, end = connection.channel(), 0, None
            while end is None or time.monotonic() < end:
                for _ in range(500):
                    channel.basic_publish("", "orders", b"order", PERSISTENT)
                count += 500
                if end is None and cluster.says("b").count("another node leads") > told:
                    end = time.monotonic() + 1
            channel.confirm_delivery()
            channel.basic_publish("", "orders", b"last", PERSISTENT)
            assert channel.queue_declare("orders", passive=True).method.message_count == count + 1


def test_what_a_node_was_told_while_it_did_not_lead_does_not_count_when_it_does():
    with Cluster("abcde", begins=False) as cluster:
        (a, b, c, d, _), gate = cluster.nodes.values(), begin_with_gate(cluster)
        # b takes the next process of a for the one that leads, and says that its clients have nothing.
        gate.close()
        c.freeze()
        d.freeze()
        # Until then b looks whether a has ended.
        time.sleep(0.8)
        a.end()
        cluster.start("a")
        with socket.create_connection((b.host, b.amqp)) as client:
            client.sendall(b"AMQP\x00\x00\x09\x01")
            time.sleep(2.5)
        a.freeze()
        gate.is_open = True
        c.signal(signal.SIGCONT)
        d.signal(signal.SIGCONT)
        eventually(lambda: "this node leads" in "".join(map(cluster.says, "bcde")), True)
        a.signal(signal.SIGCONT)
        cluster.wait_for_voters(5)
        eventually(lambda: leads_or_is_asked_to(c), True, seconds=60)
        cluster.wait_for_voters(5)
        with connect(b.amqp) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.basic_publish("", "orders", b"order", PERSISTENT)
            held, told = channel.basic_get("orders")[0], len(cluster.says("a"))
            ask_to_lead(a)
            b.freeze()
            eventually(lambda: "leads" in cluster.says("a")[told:], True)
            time.sleep(0.2)
            b.signal(signal.SIGCONT)
            try:
                channel.basic_ack(held.delivery_tag)
                assert channel.queue_declare("orders", passive=True).method.message_count == 0
            except pika.exceptions.ConnectionClosedByBroker:
                # On a busy machine b stands still for too long.
                assert 'nothing is heard of another node node="b"' in cluster.says("a")[told:]


def test_a_new_leader_does_not_wait_for_the_claims_of_a_node_that_has_just_begun():
    """That one does not learn who leads before the leader has begun."""
    with Cluster() as cluster:
        for _ in range(5):
            cluster.wait_for_voters(3)
            for node in cluster.running():
                node.end()
            for name in cluster.nodes:
                cluster.start(name)
        cluster.wait_for_voters(3)
        assert not [name for name in cluster.nodes if "has not said in time" in cluster.says(name)]


@pytest.mark.parametrize("attempts", [1, 4])
def test_a_client_keeps_what_it_holds_when_its_node_has_to_greet_the_leader_again_and_again(attempts):
    """Each attempt takes three seconds, and four are more than a client waits while nobody leads."""
    # By its name c is the next to lead, but b wins if c is held up for a moment: then nothing is shown.
    assert any(holds_through_greetings(attempts) for _ in range(4))


def holds_through_greetings(attempts: int) -> bool:
    """Whether the node behind the gate has come to lead. The client keeps what it holds either way."""
    with Cluster(begins=False) as cluster:
        (a, b, c), gate = cluster.nodes.values(), begin_with_gate(cluster, behind="c")
        channel = connect(b.amqp).channel()
        channel.confirm_delivery()
        channel.basic_publish("", "orders", b"held", PERSISTENT)
        held, _, _ = channel.basic_get("orders")
        # So that c has no less than b.
        time.sleep(0.5)
        # The first two say what the clients of b and c hold.
        gate.unanswered = [False, False] + [True] * attempts
        a.end()
        assert channel.queue_declare("orders", passive=True).method.message_count == 0
        leader, were_all_tried = cluster.leader(), not gate.unanswered
        channel.basic_ack(held.delivery_tag)
        eventually(lambda: get(leader, "queues/%2F/orders")["messages"], 0)
        assert were_all_tried or leader is not c
        return leader is c


def test_a_client_keeps_however_much_it_holds():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        channel = connect(followers(cluster)[0].amqp).channel()
        channel.confirm_delivery()
        for queue, count, expiration in [("plain", 300, None), ("expiring", 4, "600000")]:
            channel.queue_declare(queue, durable=True, arguments={"x-max-priority": 1})
            for number in range(count):
                properties = pika.BasicProperties(delivery_mode=2, priority=number % 2, expiration=expiration)
                channel.basic_publish("", queue, (b"%d" % number).ljust(1 << 20), properties)
                channel.basic_get(queue)
        other = channel.connection.channel()
        other.queue_declare("weighed", durable=True, arguments={"x-max-length-bytes": 60_000})
        for size in [50_000, 10] * 10:
            other.basic_publish("", "weighed", bytes(size), PERSISTENT)
            other.basic_get("weighed")
        cluster.leader().end()
        other.queue_declare("weighed", passive=True)
        for small in range(2, 21, 2):
            other.basic_nack(small)
        assert other.queue_declare("weighed", passive=True).method.message_count == 10
        for queue in ("plain", "expiring"):
            assert channel.queue_declare(queue, passive=True).method.message_count == 0
        channel.basic_ack(296, multiple=True)
        channel.basic_nack(0, multiple=True)
        for queue, order in [("plain", [297, 299, 296, 298]), ("expiring", [1, 3, 0, 2])]:
            assert [int(channel.basic_get(queue, auto_ack=True)[2]) for _ in order] == order
            eventually(lambda: get(cluster.leader(), f"queues/%2F/{queue}")["message_bytes"], 0)


@pytest.mark.parametrize("then", ["nothing", "commit", "close"])
def test_rejections_are_not_undone_however_long_their_letters_take(then):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), followers(cluster)[0]
        channel = connect(node.amqp).channel()
        channel.queue_declare("dead", durable=True)
        channel.queue_declare("q", durable=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"})
        for _ in range(2000):
            channel.basic_publish("", "q", bytes(50_000), PERSISTENT)
        assert all(channel.basic_get("q")[0] for _ in range(2000))
        if then == "commit":
            channel.tx_select()
        channel.basic_nack(0, multiple=True, requeue=False)
        {"nothing": lambda: channel.connection.sleep(0.1), "commit": channel.tx_commit, "close": channel.connection.close}[then]()
        leader.end()
        channel = connect(cluster.leader().amqp).channel()
        # Where the two queues are in different shards, those of the last moment may arrive twice.
        eventually(lambda: channel.queue_declare("dead", passive=True).method.message_count >= 2000, True)
        assert channel.queue_declare("q", passive=True).method.message_count == 0


def test_limits_refuse_nothing_that_a_client_had_when_another_node_leads():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), followers(cluster)[0]
        connections = [connect(node.amqp) for _ in range(2)]
        channels, without_channel = [connection.channel() for connection in connections], connect(node.amqp)
        assert ctl(leader, "set_vhost_limits", '{"max-connections": 1}').returncode == 0
        assert ctl(leader, "set_user_limits", "guest", '{"max-connections": 1, "max-channels": 1}').returncode == 0
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="user limit of 1"):
            without_channel.channel()
        leader.end()
        for channel in channels:
            channel.queue_declare("", exclusive=True)
        with pytest.raises(pika.exceptions.ProbableAccessDeniedError, match="connection limit"):
            connect(node.amqp)
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="user limit of 1"):
            connections[0].channel()


def test_a_channel_that_no_leader_has_admitted_is_new_to_the_next_one():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), followers(cluster)[0]
        assert ctl(leader, "set_user_limits", "guest", '{"max-channels": 2}').returncode == 0
        connections = [connect(node.amqp) for _ in range(3)]
        connections[0].channel().exchange_declare("amq.direct", passive=True)
        leader.freeze()
        with ThreadPoolExecutor() as pool:
            opened = [pool.submit(connection.channel) for connection in connections[1:]]
        assert sorted("user limit of 2" in str(it.exception()) for it in opened) == [False, True]
        assert [it.result().queue_declare("", exclusive=True) for it in opened if not it.exception()]


def test_who_acknowledges_nothing_gets_everything_once():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node, count = cluster.leader(), followers(cluster)[0], 5000
        channel, got = connect(node.amqp).channel(), {"classic": [], "quorum": []}
        for kind in got:
            channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
            channel.basic_consume(kind, lambda _, method, __, body: got[method.routing_key].append(int(body)), auto_ack=True)
        publishing = connect(leader.amqp).channel()
        publishing.tx_select()
        # So that more is on its way than the sockets between the two nodes take.
        for number in range(count):
            for kind in got:
                publishing.basic_publish("", kind, b"%1000d" % number, PERSISTENT)
        node.freeze()
        publishing.tx_commit()
        leader.end()
        node.signal(signal.SIGCONT)
        eventually(lambda: channel.connection.sleep(0.5) or [numbers[-1:] for numbers in got.values()], [[count - 1]] * 2)
        assert all(numbers == list(range(count)) for numbers in got.values()), [len(numbers) for numbers in got.values()]
        eventually(lambda: [queue["messages"] for queue in get(node, "queues")], [0, 0])


def test_a_queue_that_is_not_durable_has_its_messages_as_long_as_its_node_lives():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        leader, node = cluster.leader(), followers(cluster)[0]
        channel, publishing = connect(node.amqp).channel(), connect(leader.amqp).channel()
        publishing.confirm_delivery()
        queues, held = {"own": {"exclusive": True}, "ranked": {"auto_delete": True, "arguments": {"x-max-priority": 3}}}, []
        channel.basic_qos(prefetch_count=2)
        for queue, how in queues.items():
            channel.queue_declare(queue, **how)
            for number in range(20):
                publishing.basic_publish("", queue, str(number), pika.BasicProperties(priority=2))
            assert channel.basic_get(queue, auto_ack=True)[2] == b"0"
            channel.basic_consume(queue, lambda *delivery: held.append(delivery[-1]))
        eventually(lambda: channel.connection.sleep(0.1) or len(held), 4)
        leader.end()
        for queue in queues:
            assert [channel.basic_get(queue, auto_ack=True)[2] for _ in range(10)] == [b"%d" % number for number in range(3, 13)]
        figures = ("messages_ready", "messages_unacknowledged", "messages_persistent")
        eventually(lambda: [[queue[figure] for figure in figures] for queue in get(node, "queues")], [[7, 2, 0]] * 2)
        for other in cluster.running():
            other.end()
        for name in "abc":
            cluster.start(name)
        assert get(cluster.leader(), "queues") == []


def test_what_is_held_counts_against_no_limit_when_another_node_leads():
    with Cluster() as cluster:
        channel = connect(followers(cluster)[0].amqp).channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True, arguments={"x-max-length-bytes": 50_000, "x-overflow": "reject-publish"})
        for _ in range(4):
            channel.basic_publish("", "q", bytes(50_000), PERSISTENT)
            assert channel.basic_get("q")[0]
        for _ in range(20):
            channel.basic_publish("", "q", b"x", PERSISTENT)
        cluster.leader().end()
        channel.basic_publish("", "q", bytes(49_980), PERSISTENT)
        with pytest.raises(pika.exceptions.NackError):
            channel.basic_publish("", "q", b"x", PERSISTENT)


def test_what_was_on_its_way_to_a_channel_that_closes_comes_next():
    with Cluster() as cluster:
        connection, got, closed = connect(followers(cluster)[0].amqp), [], []
        channel = connection.channel()
        arguments = {"x-queue-type": "quorum", "x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}
        channel.queue_declare("q", durable=True, arguments=arguments)
        channel.tx_select()
        for number in range(6000):
            channel.basic_publish("", "q", b"%1000d" % number)
        channel.tx_commit()
        for _ in range(10):
            # Below what cancels consumers before it closes.
            short = connection.channel()._impl
            short.basic_consume("q", lambda *delivery: got.append(int(delivery[-1])), auto_ack=True)
            short.add_callback(closed.append, [pika.spec.Channel.CloseOk])
            short._send_method(pika.spec.Channel.Close(200, "", 0, 0))
            # Two consumers at once would each get their share.
            eventually(lambda: connection.sleep(0.01) or len(closed), 1)
            closed.clear()
        channel.basic_consume("q", lambda *delivery: got.append(int(delivery[-1])), auto_ack=True)
        eventually(lambda: connection.sleep(0.2) or len(got), 6000)
        assert got == list(range(6000))


@pytest.mark.parametrize("part", ["leads", "follows"])
def test_what_is_got_without_acknowledgement_is_not_lost_with_the_mistake_of_another_channel(part):
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        node, count = one_that(cluster, part), 20
        other = connect(node.amqp).channel()
        other.confirm_delivery()
        other.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        for _ in range(count):
            other.basic_publish("", "q", b"payment", PERSISTENT)
        # The mistake waits for the first answer, and the message comes right behind that.
        methods = [(1, spec.Queue.Declare(queue="q", passive=True)), (1, spec.Channel.Open()), (2, spec.Basic.Get(queue="q", no_ack=True))]
        got = 0
        for _ in range(count):
            connection, heard = connect(node.amqp), b""
            connection.channel(1), connection.channel(2)
            with socket_of(connection) as raw:
                raw.settimeout(10)
                raw.sendall(b"".join(frame.Method(*method).marshal() for method in methods))
                while b"CHANNEL_ERROR" not in heard:
                    heard += raw.recv(4096) or pytest.fail(f"no close in {heard}")
            got += heard.count(b"payment")
        eventually(lambda: other.queue_declare("q", passive=True).method.message_count, count - got)


def test_readers_of_a_stream_that_is_gone_have_held_the_same_and_stay():
    with Cluster() as cluster:
        channels = [connect(node.amqp).channel() for node in followers(cluster)]
        channels[0].queue_declare("s", durable=True, arguments={"x-queue-type": "stream"})
        channels[0].basic_publish("", "s", b"")
        for number, channel in enumerate(channels):
            channel.queue_declare(f"own{number}", exclusive=True)
            channel.basic_qos(prefetch_count=5)
            assert next(channel.consume("s", arguments={"x-stream-offset": "first"}, inactivity_timeout=10))[0]
        channels[0].queue_delete("s")
        cluster.leader().end()
        for number, channel in enumerate(channels):
            channel.queue_declare(f"own{number}", passive=True)
