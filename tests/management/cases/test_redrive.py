"""Dead letters sent back: where they go, and that none is lost or there twice when the broker is killed in the middle."""

import json
import os
import random
import time

import pika

from warren import Case

#: How often the broker is killed, and the messages of each time.
KILLS = int(os.environ.get("WARREN_KILLS", "6"))
MESSAGES = 3000


class Redrive(Case):
    def setUp(self) -> None:
        super().setUp()
        arguments = {"x-dead-letter-exchange": "dlx", "x-dead-letter-routing-key": "died"}
        self.put(f"exchanges/{self.vhost}/dlx", {"type": "topic"})
        self.put(f"exchanges/{self.vhost}/orders", {"type": "topic"})
        self.put(f"queues/{self.vhost}/dead", {"durable": True})
        self.post(f"bindings/{self.vhost}/e/dlx/q/dead", {"routing_key": "#"})
        for queue in ("jobs", "mail"):
            self.put(f"queues/{self.vhost}/{queue}", {"durable": True, "arguments": arguments})
            self.post(f"bindings/{self.vhost}/e/orders/q/{queue}", {"routing_key": f"{queue}.#"})

    def kill_letters(self, queue: str, count: int, first: int = 0) -> None:
        """Publishes messages and rejects them, so that they are dead letters."""
        channel = self.connect().channel()
        for number in range(first, first + count):
            properties = pika.BasicProperties(delivery_mode=2, headers={"n": number})
            channel.basic_publish("orders", f"{queue}.new", str(number).encode(), properties)
        before = self.depth("dead")
        self.wait_until("all are there", lambda: self.depth(queue) == count)
        body = {"count": count, "ackmode": "reject_requeue_false", "encoding": "auto"}
        self.post(f"queues/{self.vhost}/{queue}/get", body)
        self.wait_until("they are dead", lambda: self.depth("dead") == before + count)

    def redrive(self, **body: object) -> dict:
        return self.post(f"queues/{self.vhost}/dead/redrive", {"to": "origin", **body}).body

    def ended(self, job: dict) -> dict:
        self.wait_until("the job ends", lambda: self.get(f"redrives/{job['id']}")["ended"], 60)
        return self.get(f"redrives/{job['id']}")

    def test_messages_go_back_to_where_they_died(self):
        self.kill_letters("jobs", 20)
        self.kill_letters("mail", 10)
        dry = self.redrive(dry_run=True)
        self.assertEqual((dry["state"], dry["queues"]), ("dry_run", [{"queue": "jobs", "count": 20}, {"queue": "mail", "count": 10}]))
        self.assertEqual(self.depth("dead"), 30)
        job = self.ended(self.redrive(filter={"headers": {"x-first-death-queue": "jobs"}}))
        self.assertEqual((job["state"], job["moved"], job["skipped"], job["failed"]), ("done", 20, 10, 0), job)
        self.assertEqual((self.depth("jobs"), self.depth("mail"), self.depth("dead")), (20, 0, 10))
        channel = self.connect().channel()
        for number in range(20):
            method, properties, body = channel.basic_get("jobs", auto_ack=True)
            self.assertEqual((body.decode(), method.redelivered), (str(number), False))
            self.assertEqual((method.exchange, method.routing_key), ("orders", "jobs.new"))
            self.assertEqual((properties.headers["x-death"][0]["queue"], properties.headers["n"]), ("jobs", number))

    def test_messages_go_elsewhere_and_only_so_many(self):
        self.kill_letters("jobs", 20)
        job = self.ended(self.redrive(to={"exchange": "orders", "routing_key": "mail.again"}, limit=5))
        self.assertEqual((job["moved"], self.depth("mail"), self.depth("dead")), (5, 5, 15), job)
        job = self.ended(self.redrive(to={"exchange": "orders", "routing_key": "nowhere"}))
        self.assertEqual((job["moved"], job["failed"], self.depth("dead")), (0, 15, 15), job)
        self.assertIn("exchange 'orders' has no queue for the routing key 'nowhere'", job["log"][1]["text"])
        self.put(f"queues/{self.vhost}/both", {"durable": True})
        self.post(f"bindings/{self.vhost}/e/orders/q/both", {"routing_key": "jobs.#"})
        job = self.ended(self.redrive(to={"exchange": "orders", "routing_key": "jobs.x"}))
        self.assertEqual((job["moved"], self.depth("jobs"), self.depth("both"), self.depth("dead")), (15, 15, 15, 0), job)

    def test_what_a_full_queue_refuses_stays(self):
        self.kill_letters("jobs", 10)
        arguments = {"x-max-length": 4, "x-overflow": "reject-publish"}
        self.put(f"queues/{self.vhost}/small", {"durable": True, "arguments": arguments})
        job = self.ended(self.redrive(to={"queue": "small"}))
        self.assertEqual((job["moved"], job["failed"]), (4, 6), job)
        self.assertEqual((self.depth("small"), self.depth("dead")), (4, 6))
        self.assertEqual(job["queues"], [{"queue": "small", "count": 4}])
        self.assertEqual(list(map(int, self.take("dead"))), list(range(4, 10)))

    def test_what_is_refused_is_where_it_was_in_a_queue_on_the_disk(self):
        count = 1500
        for kind in ("classic", "quorum"):
            source, small = f"{kind}-source", f"{kind}-small"
            self.put(f"queues/{self.vhost}/{source}", {"durable": True, "arguments": {"x-queue-type": kind}})
            channel = self.connect().channel()
            for number in range(count):
                properties = pika.BasicProperties(delivery_mode=2, headers={"rest": number % 3})
                channel.basic_publish("", source, str(number).encode(), properties)
            self.wait_until("all are there", lambda: self.depth(source) == count)
            self.broker.restart()
            arguments = {"x-max-length": 100, "x-overflow": "reject-publish"}
            self.put(f"queues/{self.vhost}/{small}", {"durable": True, "arguments": arguments})
            body = {"to": {"queue": small}, "filter": {"headers": {"rest": 1}}, "rate": 10_000}
            job = self.ended(self.post(f"queues/{self.vhost}/{source}/redrive", body).body)
            # More of them would not fare better.
            self.assertEqual((job["moved"], job["state"]), (100, "failed"), job)
            self.assertIn(f"queue '{small}' is full or gone", job["log"][-1]["text"])
            moved = self.take(small, count)
            left = [str(number) for number in range(count) if str(number) not in moved]
            self.assertEqual((len(moved), self.take(source, count)), (100, left))

    def test_what_is_moved_pushes_nothing_out(self):
        self.kill_letters("jobs", 10)
        for kind in ("classic", "quorum"):
            arguments = {"x-max-length": 4, "x-queue-type": kind}
            self.put(f"queues/{self.vhost}/last-{kind}", {"durable": True, "arguments": arguments})
            self.publish("", f"last-{kind}", "own", delivery_mode=2)
            self.wait_until("it is there", lambda: self.depth(f"last-{kind}") == 1)
            dry = self.redrive(to={"queue": f"last-{kind}"}, dry_run=True)
            room = [{"queue": f"last-{kind}", "count": 3}]
            self.assertEqual((dry["queues"], dry["failed"]), (room, self.depth("dead") - 3), dry)
            job = self.ended(self.redrive(to={"queue": f"last-{kind}"}))
            self.assertEqual((job["moved"], job["queues"], self.depth(f"last-{kind}")), (3, room, 4), job)
            self.assertEqual(self.take(f"last-{kind}")[0], "own")
        self.assertEqual(self.depth("dead"), 4)

    def test_a_short_queue_takes_what_its_consumer_has_room_for_and_nothing_behind_a_gap(self):
        channel, got = self.connect().channel(), []
        self.put(f"queues/{self.vhost}/short", {"durable": True, "arguments": {"x-max-length": 5}})
        for number in range(400):
            channel.basic_publish("", "dead", b"%03d" % number + b" " * 30_000, pika.BasicProperties(delivery_mode=2))
        self.wait_until("all are there", lambda: self.depth("dead") == 400)
        channel.basic_qos(prefetch_count=100)
        channel.basic_consume("short", lambda *delivery: got.append(int(delivery[-1])))
        job = self.ended(self.redrive(to={"queue": "short"}, rate=10_000))
        self.assertEqual((job["moved"], job["state"]), (105, "failed"), job)
        self.wait_until("they come", lambda: channel.connection.sleep(0.05) or len(got) == 100)
        self.assertEqual(got, list(range(100)))

    def test_a_job_ends_with_the_rights_of_its_user(self):
        self.kill_letters("jobs", 200)
        for number, take in enumerate((self.revoke, lambda user: self.delete(f"users/{user}"))):
            user = self.user(str(number))
            self.put(f"users/{user}", {"password": user, "tags": "management"})
            path, body = f"/api/queues/{self.vhost}/dead/redrive", json.dumps({"to": "origin", "rate": 20}).encode()
            answer = self.broker.client.send("POST", path, login=(user, user), body=body)
            self.assertEqual(answer.status, 201, answer)
            take(user)
            job = self.ended(answer.body)
            self.assertEqual(job["state"], "failed", job)
            self.assertIn(f"user '{user}' ", job["log"][-1]["text"])
        self.assertGreater(self.depth("dead"), 100)

    def revoke(self, user: str) -> None:
        self.put(f"permissions/{self.vhost}/{user}", {"configure": "", "write": ".*", "read": "^other$"})

    def test_a_job_is_paused_goes_on_and_is_cancelled(self):
        self.kill_letters("jobs", 200)
        job = self.redrive(rate=40)
        path = f"redrives/{job['id']}"
        self.wait_until("it moves", lambda: self.get(path)["moved"] > 0)
        self.put(path, {"state": "paused"})
        before = self.get(path)["moved"]
        time.sleep(0.8)
        paused = self.get(path)
        self.assertEqual(paused["state"], "paused")
        # A step that is under way, a quarter of a second's messages, ends when the disk has it. No other begins.
        self.assertLessEqual(paused["moved"] - before, 10)
        self.assertLess(paused["moved"], 200)
        self.broker.restart()
        self.assertEqual(self.get(path)["state"], "paused")
        self.put(path, {"state": "running", "rate": 10_000})
        job = self.ended(job)
        self.assertEqual((job["state"], self.depth("jobs"), self.depth("dead")), ("done", 200, 0), job)
        self.refused("PUT", path, {"state": "paused"}, 400, "the job has ended: done")
        self.kill_letters("mail", 100)
        job = self.redrive(rate=10)
        self.put(f"redrives/{job['id']}", {"state": "cancelled"})
        self.assertEqual(self.get(f"redrives/{job['id']}")["state"], "cancelled")
        texts = [line["text"] for line in self.get(path)["log"]]
        self.assertEqual(texts[:3], ["started by guest", "paused by guest", "the broker was restarted"])

    def test_old_messages_are_moved_that_were_returned_behind_a_new_one(self):
        self.put(f"queues/{self.vhost}/held", {"durable": True, "arguments": {"x-queue-type": "quorum"}})
        (channel := self.connect().channel()).confirm_delivery()
        for _ in range(10):
            channel.basic_publish("", "held", b"old")

        def return_the_last_first() -> None:
            held = list(iter(lambda: channel.basic_get("held")[0], None))
            for method in reversed(held):
                channel.basic_nack(method.delivery_tag)
            self.wait_until("all are back", lambda: channel.queue_declare("held", passive=True).method.message_count == len(held))

        return_the_last_first()
        job = self.post(f"queues/{self.vhost}/held/redrive", {"to": {"queue": "mail"}, "rate": 1}).body
        self.put(f"redrives/{job['id']}", {"state": "paused"})
        # A step that is under way ends.
        time.sleep(0.8)
        channel.basic_publish("", "held", b"new")
        return_the_last_first()
        self.put(f"redrives/{job['id']}", {"state": "running", "rate": 1000})
        self.assertEqual((self.ended(job)["state"], self.depth("mail"), self.depth("held")), ("done", 10, 1))

    def test_what_cannot_be_done_is_refused(self):
        path = f"queues/{self.vhost}/dead/redrive"
        self.refused("POST", path, {"to": {"queue": "dead"}}, 400, "the messages are in that queue")
        self.refused("POST", path, {"to": {"queue": "none"}}, 404, "queue_not_found")
        self.refused("POST", path, {"to": "origin", "rate": 0}, 400, "rate has to be a number from 1 to 10000")
        name = self.user("reader", write="^$")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        answer = self.broker.client.send("POST", f"/api/{path}", login=(name, name), body=b'{"to":"origin"}')
        self.assertEqual(answer.status, 401)
        self.assertEqual(self.broker.client.send("GET", "/api/redrives/99999", login=(name, name)).status, 404)

    def test_routing_keys_that_somebody_may_not_use_are_refused(self):
        name = self.user("sender")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        self.put(f"topic-permissions/{self.vhost}/{name}", {"exchange": "orders", "write": "^mail", "read": ".*"})

        def status(**to: str) -> int:
            body = json.dumps({"to": {"exchange": "orders", **to}, "dry_run": True}).encode()
            path = f"/api/queues/{self.vhost}/dead/redrive"
            return self.broker.client.send("POST", path, login=(name, name), body=body).status

        self.assertEqual((status(routing_key="mail.a"), status(routing_key="jobs.a"), status()), (200, 401, 401))
        self.put(f"exchanges/{self.vhost}/inner", {"type": "fanout", "internal": True})
        text = f"ACCESS_REFUSED - cannot publish to internal exchange 'inner' in vhost '{self.vhost}'"
        self.refused("POST", f"queues/{self.vhost}/dead/redrive", {"to": {"exchange": "inner"}}, 401, text)

    def test_a_message_that_dies_as_it_arrives_is_a_letter_again(self):
        self.kill_letters("jobs", 30)
        arguments = {"x-message-ttl": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "again"}
        self.put(f"queues/{self.vhost}/none", {"durable": True, "arguments": arguments})
        self.put(f"queues/{self.vhost}/again", {"durable": True})
        job = self.ended(self.redrive(to={"queue": "none"}))
        self.assertEqual((job["moved"], self.depth("dead")), (30, 0), job)
        self.wait_until("all are letters again", lambda: self.depth("again") == 30)


class BetweenShards(Redrive):
    """The same where queues are in different shards; and with a broker that is killed."""

    OPTIONS = ("--set", "queues.shards=4")

    def test_each_queue_gets_its_messages_in_their_order(self):
        """Some go to one queue, and others to four."""
        queues, channel = [f"q{number}" for number in range(4)], self.connect().channel()
        for queue in queues:
            self.put(f"queues/{self.vhost}/{queue}", {"durable": True})
            for key in ("all", queue):
                self.post(f"bindings/{self.vhost}/e/orders/q/{queue}", {"routing_key": key})
        self.put(f"queues/{self.vhost}/mixed", {"durable": True})
        self.post(f"bindings/{self.vhost}/e/amq.fanout/q/mixed", {})
        keys = [("all", *queues)[number % 5] for number in range(2000)]
        channel.tx_select()
        for number, key in enumerate(keys):
            channel.basic_publish("amq.fanout", key, b"%04d" % number + b" " * 2000, pika.BasicProperties(delivery_mode=2))
        channel.tx_commit()
        job = self.post(f"queues/{self.vhost}/mixed/redrive", {"to": {"exchange": "orders"}, "rate": 10_000}).body
        self.assertEqual(self.ended(job)["moved"], len(keys))
        for queue in queues:
            wanted = [number for number, key in enumerate(keys) if key in ("all", queue)]
            self.assertEqual(list(map(int, self.take(queue, 1000))), wanted, queue)

    def test_what_is_in_memory_does_not_overtake_what_has_to_be_read(self):
        self.kill_letters("jobs", 100)
        self.broker.restart()
        self.kill_letters("jobs", 100, first=100)
        self.ended(self.redrive(rate=10_000))
        self.assertEqual(self.take("jobs", 200), list(map(str, range(200))))

    def test_a_limit_holds_when_the_broker_is_killed(self):
        self.kill_letters("jobs", 400)
        job = self.redrive(rate=100, limit=200)
        self.wait_until("three steps are done", lambda: self.depth("jobs") >= 75)
        self.broker.kill()
        self.broker.start()
        job = self.ended(job)
        is_in_doubt = any("25 more messages may have been moved" in line["text"] for line in job["log"])
        self.assertIn((job["moved"], self.depth("jobs")), [(175, 175), (175, 200)] if is_in_doubt else [(200, 200)])

    def test_nothing_is_lost_or_doubled_when_the_broker_is_killed(self):
        lots = random.Random(7)
        everything = {str(number) for number in range(MESSAGES)}
        middles = 0
        for kill in range(KILLS):
            self.kill_letters("jobs", MESSAGES)
            job = self.redrive(rate=5000)
            moved = lots.randrange(MESSAGES)
            self.wait_until(f"{moved} are moved", lambda: self.depth("jobs") >= moved)
            time.sleep(lots.uniform(0, 0.06))
            self.broker.kill()
            self.broker.start()
            job = self.ended(job)
            middles += "the broker was restarted" in [line["text"] for line in job["log"]]
            payloads = []
            while part := self.take("jobs", 1000):
                payloads += part
            self.assertEqual((self.depth("dead"), len(payloads)), (0, MESSAGES), f"kill {kill}: {len(set(payloads))} different ones")
            self.assertEqual(set(payloads), everything, f"kill {kill}")
        self.assertGreater(middles, KILLS // 2, "most kills are in the middle of the job")


class BetweenGroups(BetweenShards):
    """The same where each queue is kept by a group: a message's new record and the death of the old one are two proposals."""

    def put(self, path: str, body: object = None) -> None:
        if path.startswith("queues/"):
            body = {**body, "arguments": {**body.get("arguments", {}), "x-queue-type": "quorum"}}
        super().put(path, body)
