"""What operators see of quorum queues, on a node that is alone."""

from warren import Case

# All that RabbitMQ shows of one, apart from the times of delayed messages, which are there when there are some.
KEYS = set(
    "arguments auto_delete consumer_capacity consumer_details consumer_utilisation consumers delayed_retry deliveries "
    "delivery_limit durable effective_policy_definition exclusive garbage_collection incoming internal internal_owner leader "
    "members memory message_bytes message_bytes_dlx message_bytes_persistent message_bytes_ram message_bytes_ready "
    "message_bytes_unacknowledged message_stats messages messages_active_priorities messages_by_priority messages_delayed "
    "messages_details messages_dlx messages_persistent messages_ram messages_ready messages_ready_details "
    "messages_ready_returned messages_unacknowledged messages_unacknowledged_details name node online open_files "
    "operator_policy policy publishers reductions reductions_details single_active_consumer_tag state type vhost".split()
)
# Those that only one queue and the detailed list have.
DETAILS = {"consumer_details", "deliveries", "garbage_collection", "incoming", "log_id", "operator_policy", "policy"}


class Quorum(Case):
    def setUp(self) -> None:
        super().setUp()
        self.put(f"queues/{self.vhost}/q", {"arguments": {"x-queue-type": "quorum"}})
        self.put(f"queues/{self.vhost}/plain")
        self.node = self.get("overview")["node"]

    def shows(self, **wanted: object) -> dict:
        """The queue once it has these fields."""
        found = {}

        def does() -> bool:
            found.update(self.get(f"queues/{self.vhost}/q"))
            return all(found.get(key) == value for key, value in wanted.items())

        self.wait_until(f"the queue shows {wanted}", does)
        return found

    def take_one(self, ackmode: str) -> dict:
        body = {"count": 1, "ackmode": ackmode, "encoding": "auto"}
        return self.post(f"queues/{self.vhost}/q/get", body).body[0]

    def test_a_queue_has_the_fields_of_its_type(self) -> None:
        for payload, properties in (("a", {}), ("b", {}), ("urgent", {"priority": 9})):
            self.publish("amq.default", "q", payload, **properties)
        self.assertEqual(self.take_one("reject_requeue_true")["payload"], "urgent")
        queue = self.shows(messages_ready=3, messages_ready_returned=1)
        self.assertEqual(set(queue), KEYS | {"log_id"}, "RabbitMQ's, and the number of its log")
        wanted = {
            "type": "quorum", "state": "running", "leader": self.node, "members": [self.node], "online": [self.node],
            "messages": 3, "messages_persistent": 3, "messages_by_priority": {"4": 2}, "messages_active_priorities": 1,
            "messages_delayed": 0, "messages_dlx": 0, "message_bytes_dlx": 0, "messages_ram": 0, "delivery_limit": 20,
            "delayed_retry": "disabled", "single_active_consumer_tag": None, "open_files": {self.node: 0},
        }
        self.assertEqual({key: queue[key] for key in wanted}, wanted)
        listed = next(queue for queue in self.get(f"queues/{self.vhost}") if queue["name"] == "q")
        self.assertEqual(set(listed), KEYS - DETAILS)
        plain = self.get(f"queues/{self.vhost}/plain")
        self.assertFalse({"leader", "members", "delivery_limit", "messages_dlx"} & set(plain))

    def test_its_consumers(self) -> None:
        channel = self.connect().channel()
        channel.basic_qos(prefetch_count=1)
        channel.basic_consume("q", lambda *_: None, consumer_tag="first")
        self.publish("amq.default", "q")
        queue = self.shows(single_active_consumer_tag="first", messages_unacknowledged=1)
        self.assertEqual([(each["activity_status"], each["active"]) for each in queue["consumer_details"]], [("up", True)])

    def test_its_publishers_are_the_open_channels_that_have_published(self) -> None:
        one, other = self.connect(), self.connect()
        channels = [one.channel(), one.channel(), other.channel(), other.channel()]
        channels[0].confirm_delivery()
        for channel in channels[:3] * 2:
            channel.basic_publish("", "q", b"")
        channels[3].basic_publish("", "plain", b"")
        self.shows(messages=6, publishers=3)
        channels[0].close()
        self.shows(publishers=2)
        other.close()
        self.shows(publishers=1)
        channels[1].queue_delete("q")
        channels[1].queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
        one.close()
        self.shows(messages=0, publishers=0)

    def test_how_messages_are_given_back_is_counted(self) -> None:
        self.publish("amq.default", "q")
        self.assertEqual(self.take_one("ack_requeue_true")["properties"], {})
        self.assertEqual(self.take_one("reject_requeue_true")["properties"], {"headers": {"x-acquired-count": 1}})
        again = self.take_one("ack_requeue_false")
        self.assertTrue(again["redelivered"])
        self.assertEqual(again["properties"], {"headers": {"x-acquired-count": 2, "x-delivery-count": 1}})

    def test_the_status_tells_how_far_the_log_is(self) -> None:
        path = f"queues/quorum/{self.vhost}"
        member = {"Node Name": self.node, "Raft State": "leader", "Membership": "voter", "Term": 1, "Machine Version": 8}
        indexes = ["Last Log Index", "Last Written", "Last Applied", "Commit Index"]

        def status(last: int, snapshot: int) -> list:
            return [{**member, **dict.fromkeys(indexes, last), "Snapshot Index": snapshot}]

        self.assertEqual(self.get(f"{path}/q/status"), status(0, -1))
        self.publish("amq.default", "q")
        self.publish("amq.default", "q")
        self.wait_until("two messages are in the log", lambda: self.get(f"{path}/q/status") == status(2, -1))
        self.take("q", 1)
        self.wait_until("one is not needed any more", lambda: self.get(f"{path}/q/status") == status(2, 1))
        answer = self.call("GET", f"{path}/plain/status")
        self.assertEqual((answer.status, answer.body), (503, {"status": "failed", "reason": "classic_queue_not_supported"}))
        self.assertEqual(self.call("GET", f"{path}/none/status").status, 404)

    def test_members_are_where_they_can_be(self) -> None:
        path = f"queues/quorum/{self.vhost}"
        here, elsewhere = {"node": self.node}, {"node": "rabbit@elsewhere"}
        self.assertEqual(self.call("POST", f"{path}/q/replicas/add", here).status, 204)
        self.refused("POST", f"{path}/q/replicas/add", elsewhere, 400, "Node is not a cluster member")
        self.refused("POST", f"{path}/q/replicas/add", {}, 400, "[{key_missing,node}]")
        self.refused("POST", f"{path}/none/replicas/add", here, 503, "not_found")
        self.refused("POST", f"{path}/plain/replicas/add", here, 503, "classic_queue_not_supported")
        self.assertEqual(self.call("GET", f"{path}/q/replicas/add").status, 405)
        self.refused("DELETE", f"{path}/q/replicas/delete", elsewhere, 400, "Node is not a cluster member")
        self.refused("DELETE", f"{path}/q/replicas/delete", here, 503, "last_node")
        grow = f"queues/quorum/replicas/on/{self.node}/grow"
        patterns = {"vhost_pattern": ".*", "queue_pattern": ".*"}
        self.assertEqual(self.call("POST", grow, {**patterns, "strategy": "all"}).status, 204)
        self.refused("POST", grow, {**patterns, "strategy": "bogus"}, 400, "Invalid strategy value")
        missing = "[{key_missing,vhost_pattern},\n {key_missing,queue_pattern},\n {key_missing,strategy}]"
        self.refused("POST", grow, {}, 400, missing)
        self.assertEqual(self.call("DELETE", f"queues/quorum/replicas/on/{self.node}/shrink").status, 202)
        self.assertEqual(self.get(f"queues/{self.vhost}/q")["members"], [self.node])

    def test_a_node_that_is_alone_is_not_critical(self) -> None:
        checks = "health/checks"
        self.assertEqual(self.get(f"{checks}/node-is-quorum-critical"), {"status": "ok", "reason": "single node cluster"})
        leaders = f"{checks}/quorum-queues-without-elected-leaders"
        for which in ("all-vhosts", "all-vhosts/pattern/.*", f"vhost/{self.vhost}", f"vhost/{self.vhost}/pattern/q"):
            self.assertEqual(self.get(f"{leaders}/{which}"), {"status": "ok"}, which)

    def test_a_look_at_a_message_changes_nothing(self) -> None:
        for payload, properties in (("a", {}), ("urgent", {"priority": 9})):
            self.publish("amq.default", "q", payload, **properties)
            self.publish("amq.default", "plain", payload)
        places = f"warren/queues/{self.vhost}"
        for _ in range(2):
            self.assertEqual([self.get(f"{places}/q/messages/{at}")["payload"] for at in (1, 2)], ["urgent", "a"])
            self.assertEqual([self.get(f"{places}/plain/messages/{at}")["payload"] for at in (1, 2)], ["a", "urgent"])
        self.refused("GET", f"{places}/q/messages/3", None, 404, "no_message_at_pos")
        for place in ("0", "x", "65537"):
            self.refused("GET", f"{places}/q/messages/{place}", None, 400, "the position has to be from 1 to 65536")
        first = self.take_one("ack_requeue_false")
        self.assertEqual((first["payload"], first["redelivered"]), ("urgent", False))


class AfterARestart(Case):
    def test_a_message_that_is_in_the_log_only_can_be_looked_at(self) -> None:
        self.put(f"queues/{self.vhost}/q", {"arguments": {"x-queue-type": "quorum"}})
        for number in range(300):
            self.publish("amq.default", "q", str(number))
        self.assertEqual(self.broker.stop(), 0)
        self.broker.start()
        places = f"warren/queues/{self.vhost}/q/messages"
        self.assertEqual([self.get(f"{places}/{at}")["payload"] for at in (300, 1)], ["299", "0"])
