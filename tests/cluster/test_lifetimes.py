"""Queues and exchanges that end with their clients, or by time, while the clients are on their way to another leader."""

import signal

from nodes import Cluster, get
from test_namesakes import go_on_without
from test_operation import ctl, eventually, one_that
from test_standing_in import channel_at, outcome


def test_queues_wait_for_their_consumers_and_end_if_none_comes():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        late = one_that(cluster, "follows")
        stays, ends = channel_at(late), channel_at(cluster.leader())
        for queue, channel in (("expiring-used", stays), ("expiring-left", ends)):
            channel.queue_declare(queue, durable=True)
            channel.basic_consume(queue, print)
        for queue in ("declared-again", "looked-at"):
            ends.queue_declare(queue, auto_delete=True)
            ends.basic_consume(queue, print)
        assert ctl(late, "set_policy", "short", "^expiring", '{"expires": 100}').returncode == 0
        other = channel_at(node := go_on_without(cluster, late))
        other.queue_declare("declared-again", auto_delete=True)
        other.queue_declare("looked-at", passive=True)
        other.connection.sleep(0.5)
        late.signal(signal.SIGCONT)

        def left() -> dict[str, int]:
            stays.connection.sleep(0.2)
            return {queue["name"]: queue["consumers"] for queue in get(node, "queues")}

        eventually(left, {"declared-again": 0, "expiring-used": 1}, seconds=40)


def test_a_client_is_closed_whose_exchange_has_ended_with_a_restart_of_the_other_nodes():
    with Cluster() as cluster:
        cluster.wait_for_voters(3)
        channel = channel_at(late := one_that(cluster, "follows"))
        channel.exchange_declare("transient")
        channel.queue_declare("q", durable=True)
        channel.queue_bind("q", "transient")
        channel.basic_consume("q", print)
        late.freeze()
        others = [node for node in cluster.running() if node is not late]
        for node in others:
            node.end()
        for node in others:
            cluster.start(node.name)
        eventually(lambda: ctl(others[0], "add_vhost", "probe").returncode, 0, 60)
        late.signal(signal.SIGCONT)
        assert outcome(channel.connection.sleep, 15).startswith("320 CONNECTION_FORCED")
