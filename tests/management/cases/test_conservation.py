"""Messages are not lost by limits that they meet between queues, nor by a state that holds for a moment only."""

import json
import os
import socket
import tempfile
import time
from pathlib import Path
from unittest import mock

import pika

from warren import Case

KEEPS = {"x-queue-type": "quorum", "x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}


def to(queue: str) -> dict:
    return {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": queue}


class WithQueues(Case):
    def setUp(self) -> None:
        super().setUp()
        self.addCleanup(self.delete, f"vhosts/{self.vhost}")
        self.open_channel()

    def open_channel(self) -> None:
        self.channel = self.connect().channel()
        self.channel.confirm_delivery()

    def queues(self, **queues: dict) -> None:
        for queue, arguments in queues.items():
            self.channel.queue_declare(queue, durable=True, arguments=arguments)

    def fan_out(self, *queues: str) -> None:
        for queue in queues:
            self.channel.queue_bind(queue, "amq.fanout")

    def put_into(self, queue: str, count: int) -> None:
        for _ in range(count):
            self.channel.basic_publish("", queue, b"", pika.BasicProperties(delivery_mode=2))

    def set_policy(self, pattern: str, definition: dict) -> None:
        self.put(f"policies/{self.vhost}/only", {"pattern": pattern, "definition": definition})

    def count_of(self, queue: str) -> int:
        return self.channel.queue_declare(queue, passive=True).method.message_count

    def come_to(self, **counts: int) -> None:
        self.wait_until(f"queues have {counts}", lambda: {queue: self.count_of(queue) for queue in counts} == counts)

    def redrive(self, where: object, **more: object) -> dict:
        path = f"redrives/{self.post(f'queues/{self.vhost}/dead/redrive', {'to': where, **more}).body['id']}"
        self.wait_until("the job ends", lambda: self.get(path)["ended"])
        return self.get(path)


class OnTheirWay(WithQueues):
    def test_kept_letters_wait_for_a_queue_that_would_make_letters_of_them(self):
        self.set_policy("full", {"max-length": 5, "overflow": "reject-publish-dlx"})
        self.queues(full=to("nowhere"), source={**KEEPS, **to("full"), "x-message-ttl": 0})
        self.put_into("source", 20)
        self.come_to(full=5, source=0)
        self.set_policy("full", {"max-length": 100})
        self.come_to(full=20)

    def test_a_refusal_behind_one_target_counts_although_another_refuses_too(self):
        self.set_policy("near|far", {"max-length": 1, "overflow": "reject-publish"})
        source = {**KEEPS, "x-dead-letter-exchange": "amq.fanout", "x-message-ttl": 0}
        self.queues(near={}, far={}, through={**to("far"), "x-message-ttl": 0}, source=source)
        self.fan_out("near", "through")
        self.put_into("source", 20)
        self.come_to(near=1, far=1, source=0)
        self.set_policy("near|far", {"max-length": 1000})
        self.wait_until("both have all", lambda: min(map(self.count_of, ["near", "far"])) >= 20)

    def test_letters_of_an_earlier_policy_push_no_message_out(self):
        kept = {"dead-letter-exchange": "none", "overflow": "reject-publish", "dead-letter-strategy": "at-least-once"}
        self.set_policy("source", {**kept, "message-ttl": 0})
        self.queues(source={"x-queue-type": "quorum", "x-max-length": 5})
        self.put_into("source", 5)
        self.delete(f"policies/{self.vhost}/only")
        self.put_into("source", 7)
        self.come_to(source=5)

    def test_what_a_policy_drops_meets_the_new_limit_of_the_next_queue(self):
        targets = [f"target{number}" for number in range(12)]
        self.set_policy("^target", {"max-length": 1})
        for target in targets:
            self.queues(**{target: {}, f"to-{target}": to(target)})
            self.put_into(f"to-{target}", 6)
        self.set_policy("target", {"max-length": 3})
        self.come_to(**dict.fromkeys(targets, 3))

    def test_what_is_sent_back_may_go_the_same_way_again(self):
        self.queues(dead={}, second={**to("dead"), "x-message-ttl": 10}, first={**to("second"), "x-message-ttl": 10})
        self.put_into("first", 20)
        self.come_to(dead=20)
        self.assertEqual(self.redrive("origin")["moved"], 20)
        self.come_to(dead=20)
        self.assertEqual([death["count"] for death in self.channel.basic_get("dead")[1].headers["x-death"]], [2, 2])

    def redrive_past(self, overflow: str) -> dict:
        self.queues(dead={}, audit={}, full={"x-max-length": 5, "x-overflow": overflow})
        self.fan_out("audit", "full")
        self.put_into("dead", 20)
        job = self.redrive({"exchange": "amq.fanout"})
        self.assertEqual(job["queues"], [{"queue": "audit", "count": 20}, {"queue": "full", "count": 5}])
        return job

    def test_what_one_of_its_queues_rejects_stays(self):
        job = self.redrive_past("reject-publish")
        self.assertEqual((job["state"], job["moved"], job["failed"]), ("failed", 5, 15))
        self.come_to(dead=15, audit=20, full=5)

    def test_a_job_tells_of_a_full_queue_that_it_has_left_out(self):
        job = self.redrive_past("drop-head")
        self.assertEqual((job["state"], job["moved"]), ("done", 20))
        self.assertIn("full or gone", str(job["log"]))


class ForAMoment(WithQueues):
    def policy(self, name: str, definition: dict, priority: int = 0) -> dict:
        return {"vhost": self.vhost, "name": name, "pattern": "^old", "definition": definition, "priority": priority}

    def begin_post(self, path: str, body: dict) -> socket.socket:
        text, connection = json.dumps(body), socket.create_connection((self.broker.client.host, self.broker.client.port))
        head = f"Host: localhost\r\nAuthorization: Basic Z3Vlc3Q6Z3Vlc3Q=\r\nContent-Type: application/json\r\nContent-Length: {len(text)}"
        connection.sendall(f"POST /api/{path} HTTP/1.1\r\n{head}\r\n\r\n{text}".encode())
        return connection

    def test_the_policies_of_an_import_hold_together_and_find_its_queues(self):
        self.queues(old={})
        self.put_into("old", 20)
        wide = {"max-length": 15, "dead-letter-exchange": "", "dead-letter-routing-key": "dead"}
        policies = [self.policy("narrow", {"max-length": 1}), self.policy("wide", wide, 9)]
        self.post(f"definitions/{self.vhost}", {"policies": policies, "queues": [{"name": "dead"}]})
        self.come_to(old=15, dead=5)

    def test_the_last_file_of_a_directory_has_the_only_word(self):
        self.queues(old={})
        self.put_into("old", 20)
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        settings = {"WARREN_DEFINITIONS__LOAD": str(directory), "WARREN_DEFINITIONS__SKIP_IF_UNCHANGED": "true"}
        for narrow in 1, 2:
            for name, length in ("1.json", narrow), ("2.json", 100):
                (directory / name).write_text(json.dumps({"policies": [self.policy("only", {"max-length": length})]}))
            self.channel.connection.close()
            self.broker.stop()
            with mock.patch.dict(os.environ, settings):
                self.broker.start()
            self.open_channel()
            self.assertEqual(self.get(f"policies/{self.vhost}/only")["definition"], {"max-length": 100})
            self.come_to(old=20)

    def test_a_start_that_imports_and_its_maintenance_store_the_definitions_one_after_the_other(self):
        self.channel.connection.close()
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "definitions.json")
        file.write_text(json.dumps({"policies": [self.policy("only", {"max-length": 100})]}))
        for length in range(40):
            # No snapshot has that, so maintenance begins with one.
            self.put(f"policies/{self.vhost}/only", {"pattern": "^$", "definition": {"max-length": length}})
            self.assertEqual(self.broker.stop(), 0)
            with mock.patch.dict(os.environ, {"WARREN_DEFINITIONS__LOAD": str(file)}):
                self.broker.start()

    def test_an_import_goes_on_without_its_client(self):
        queues = [{"name": str(number)} for number in range(3000)]
        bindings = [{"source": "amq.direct", "destination": "0", "destination_type": "queue"}]
        with self.begin_post(f"definitions/{self.vhost}", {"queues": queues, "bindings": bindings}):
            while self.call("GET", f"queues/{self.vhost}/0").status == 404:
                pass
        self.wait_until("it has ended", lambda: self.get(f"exchanges/{self.vhost}/amq.direct/bindings/source"), 60)

    def test_a_look_that_is_given_up_is_no_failed_delivery(self):
        self.queues(old={"x-queue-type": "quorum", "x-delivery-limit": 0})
        self.put_into("old", 500)
        with self.begin_post(f"queues/{self.vhost}/old/get", {"count": 500, "ackmode": "ack_requeue_true", "encoding": "auto"}):
            end = time.monotonic() + 1
            while self.count_of("old") == 500 and time.monotonic() < end:
                pass
        self.come_to(old=500)

    def test_a_queue_has_all_the_time_that_a_new_policy_gives_it(self):
        self.queues(old={})
        time.sleep(3)
        began = time.monotonic()
        self.set_policy("old", {"expires": 3000})
        self.expires_in_three_seconds(began)

    def expires_in_three_seconds(self, began: float) -> None:
        self.wait_until("it has expired", lambda: self.call("GET", f"queues/{self.vhost}/old").status == 404)
        self.assertGreater(time.monotonic() - began, 2.9)

    def test_no_queue_expires_while_no_client_can_come(self):
        self.queues(old={"x-expires": 3000})
        self.channel.connection.close()
        self.post("warren/app/stopped")
        time.sleep(3.5)
        began = time.monotonic()
        self.delete("warren/app/stopped")
        self.expires_in_three_seconds(began)

    def test_no_queue_expires_while_its_messages_are_moved(self):
        self.queues(target={}, dead={})
        self.put_into("dead", 20)
        self.set_policy("dead", {"expires": 3000})
        self.assertEqual(self.redrive({"queue": "target"}, rate=4)["moved"], 20)


class Counting(WithQueues):
    def test_a_channel_counts_what_it_has_got_and_what_its_transaction_settles(self):
        def counts() -> tuple:
            (shown,) = (it for it in self.get(f"vhosts/{self.vhost}/channels") if it["transactional"])
            keys = "messages_unacknowledged", "acks_uncommitted", "messages_uncommitted"
            return *(shown[key] for key in keys), shown["message_stats"]["ack"]

        self.queues(work={})
        self.put_into("work", 4)
        channel = self.connect().channel()
        channel.tx_select()
        for _ in range(4):
            channel.basic_get("work")
        self.assertEqual(counts(), (4, 0, 0, 0))
        for end, after in (channel.tx_rollback, (4, 0, 0, 0)), (channel.tx_commit, (1, 0, 0, 2)):
            channel.basic_ack(2, multiple=True)
            channel.basic_nack(3, requeue=False)
            channel.basic_publish("", "nowhere", b"")
            self.wait_until("they are counted", lambda: counts() == (1, 2, 1, 0))
            end()
            self.assertEqual(counts(), after)

    def test_a_publish_that_is_refused_is_not_confirmed_and_a_reply_is_routed(self):
        self.queues(short={"x-max-length": 1, "x-overflow": "reject-publish"})
        self.put_into("short", 1)
        self.assertRaises(pika.exceptions.NackError, self.put_into, "short", 1)
        self.put_into("amq.rabbitmq.reply-to.nobody.there", 1)
        (shown,) = self.get(f"vhosts/{self.vhost}/channels")
        self.assertEqual([shown["message_stats"][key] for key in ("publish", "confirm")], [3, 2])
        self.assertEqual(self.get(f"exchanges/{self.vhost}/amq.default")["message_stats"]["publish_in"], 3)

    def test_the_capacity_of_consumers_is_that_of_the_last_seconds(self):
        def capacity() -> float:
            return self.get(f"queues/{self.vhost}/work")["consumer_capacity"]

        self.queues(work={})
        self.channel.basic_qos(prefetch_count=1)
        tag = self.channel.basic_consume("work", lambda *_: None)
        self.wait_until("an idle consumer has all", lambda: capacity() == 1)
        self.put_into("work", 2)
        self.wait_until("one that hangs has less and less", lambda: capacity() < 0.8)
        self.channel.basic_cancel(tag)
        self.wait_until("nobody has none", lambda: capacity() == 0)


class Safeguards(WithQueues):
    def test_they_hold_however_they_are_spelt(self):
        self.queues(dead={}, target={})
        self.put_into("dead", 5)
        redrive, target = f"queues/{self.vhost}/dead/redrive", {"to": {"queue": "target"}}
        for spelling in "{}-{}=True", "{}_{}=1", "{}-{}":
            dry_run = spelling.format("dry", "run")
            self.assertEqual(self.call("DELETE", f"queues/{self.vhost}/dead?{spelling.format('if', 'empty')}").status, 400)
            self.assertTrue(self.post(f"definitions/{self.vhost}?{dry_run}", {"queues": [{"name": "new"}]}).body["dry_run"])
            self.assertEqual(self.post(f"{redrive}?{dry_run}", target).body["state"], "dry_run")
        self.assertEqual(self.call("POST", redrive, {**target, "dry-run": True}).status, 400)
        self.come_to(dead=5)
        self.delete(f"queues/{self.vhost}/dead?if-empty=False")
