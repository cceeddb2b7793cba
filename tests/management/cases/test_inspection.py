"""Looking at a broker without changing it: attention, messages where they are, routes, previews, permissions, streams."""

import base64
import contextlib
import http.client
import json
import time
import urllib.parse

import pika

from warren import Answer, Case

EXCHANGE = {"type": "topic", "durable": True}
QUEUE = {"durable": True}


class Attention(Case):
    OPTIONS = ("--set", "management.sample_interval=1s")

    def kinds(self, query: str = "") -> dict[tuple, dict]:
        found = self.get(f"attention?vhost={self.vhost}&{query}")
        return {(item["kind"], item["target"]["kind"], item["target"]["name"]): item for item in found["items"]}

    def test_what_is_full_refuses_or_goes_nowhere_is_told(self):
        arguments = {"x-max-length": 5, "x-overflow": "reject-publish"}
        self.put(f"queues/{self.vhost}/full", {**QUEUE, "arguments": arguments})
        self.put(f"exchanges/{self.vhost}/lonely", EXCHANGE)
        for _ in range(5):
            self.publish("amq.default", "full")
        body = {"properties": {}, "routing_key": "full", "payload": "x", "payload_encoding": "string"}
        self.refused("POST", f"exchanges/{self.vhost}/amq.default/publish", body, 400, "rejected")
        self.publish("lonely", "nowhere")
        self.wait_until("the queue refuses", lambda: ("queue_rejecting", "queue", "full") in self.kinds())
        self.wait_until("messages go nowhere", lambda: ("unroutable", "exchange", "lonely") in self.kinds())
        found = self.kinds()[("queue_rejecting", "queue", "full")]
        self.assertEqual((found["severity"], found["target"]["vhost"]), ("critical", self.vhost))
        self.assertEqual(found["title"], "Queue full refuses messages")
        self.assertLess(abs(found["since"] - time.time() * 1000), 60_000)
        self.assertEqual(list(self.kinds("severity=critical")), [("queue_rejecting", "queue", "full")])
        self.assertEqual(len(self.kinds("limit=1")), 1)
        self.assertEqual(list(self.kinds("kind=unroutable")), [("unroutable", "exchange", "lonely")])

    def test_letters_that_go_nowhere_are_told_before_there_are_any(self):
        arguments = {"x-dead-letter-exchange": "missing"}
        self.put(f"queues/{self.vhost}/jobs", {**QUEUE, "arguments": arguments})
        self.wait_until("it is told", lambda: ("letters_lost", "queue", "jobs") in self.kinds())
        self.put(f"exchanges/{self.vhost}/missing", EXCHANGE)
        self.wait_until("all is well", lambda: not self.kinds())

    def test_many_of_a_kind_hide_nothing_else(self):
        for number in range(5):
            self.put(f"exchanges/{self.vhost}/lonely-{number}", EXCHANGE)
            self.publish(f"lonely-{number}", "nowhere")
        arguments = {"x-max-length": 1}
        self.put(f"queues/{self.vhost}/full", {**QUEUE, "arguments": arguments})
        for _ in range(3):
            self.publish("amq.default", "full")
        self.wait_until("all are told", lambda: len(self.kinds()) == 6)
        found = self.get(f"attention?vhost={self.vhost}&each=2")
        self.assertEqual(found["kinds"], {"unroutable": 5, "queue_dropping": 1})
        self.assertEqual(sorted(item["kind"] for item in found["items"]), ["queue_dropping"] + 2 * ["unroutable"])
        self.assertEqual(found["total"], 6)

    def test_dead_letters_are_told_of_the_queue_that_gets_them(self):
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        self.put(f"queues/{self.vhost}/jobs", {**QUEUE, "arguments": arguments})
        self.put(f"queues/{self.vhost}/dead", QUEUE)
        self.publish("amq.default", "jobs")
        self.post(f"queues/{self.vhost}/jobs/get", {"count": 1, "ackmode": "reject_requeue_false", "encoding": "auto"})
        self.wait_until("a dead letter", lambda: ("dead_letters_growing", "queue", "dead") in self.kinds())

    def test_others_see_what_is_theirs(self):
        self.put(f"exchanges/{self.vhost}/lonely", EXCHANGE)
        self.publish("lonely", "nowhere")
        self.wait_until("messages go nowhere", lambda: self.kinds())
        name = self.user("someone")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        send = self.broker.client.send
        own = send("GET", "/api/attention", login=(name, name)).body
        self.assertEqual({item["target"]["vhost"] for item in own["items"]}, {self.vhost})
        self.delete(f"permissions/{self.vhost}/{name}")
        self.assertEqual(send("GET", "/api/attention", login=(name, name)).body["total"], 0)
        self.refused("GET", "attention?limit=0", None, 400, "limit has to be a number from 1 to 500")
        self.refused("GET", "attention?severity=bad", None, 400, "severity has to be critical, warning or notice")


class Peek(Case):
    def peek(self, queue: str, **body: object) -> dict:
        return self.post(f"queues/{self.vhost}/{queue}/peek", body).body

    def payloads(self, queue: str, **body: object) -> list[str]:
        return [message["payload"] for message in self.peek(queue, **body)["messages"]]

    def fill(self, queue: str, count: int, size: int = 0, **arguments: object) -> None:
        channel = self.connect().channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, durable=True, arguments=arguments)
        for number in range(count):
            properties = pika.BasicProperties(delivery_mode=2, headers={"n": number, "even": number % 2 == 0})
            channel.basic_publish("", queue, str(number).encode() + b" " * size, properties)

    def test_a_look_changes_nothing(self):
        for kind in ("classic", "quorum"):
            queue = f"q-{kind}"
            self.fill(queue, 20, **{"x-queue-type": kind})
            expected = [str(number) for number in range(20)]
            before = self.get(f"queues/{self.vhost}/{queue}")
            for _ in range(3):
                self.assertEqual(self.payloads(queue), expected)
            self.assertEqual(self.payloads(queue, offset=5, count=3), expected[5:8])
            after = self.get(f"queues/{self.vhost}/{queue}")
            for key in ("messages", "messages_ready", "messages_unacknowledged"):
                self.assertEqual(before[key], after[key])
            channel = self.connect().channel()
            for payload in expected:
                method, properties, body = channel.basic_get(queue, auto_ack=True)
                self.assertEqual((method.redelivered, body.decode()), (False, payload))
                self.assertNotIn("x-delivery-count", properties.headers)
            self.assertEqual(self.peek(queue), {"messages": [], "looked_at": 0, "cursor": None})

    def test_a_cursor_holds_its_place(self):
        self.fill("q", 100)
        first = self.peek("q", count=10)
        self.take("q", 5)
        second = self.peek("q", count=10, cursor=first["cursor"])
        self.assertEqual([message["payload"] for message in second["messages"]], [str(n) for n in range(10, 20)])
        self.assertEqual([message["position"] for message in second["messages"]], list(range(10, 20)))
        self.refused("POST", f"queues/{self.vhost}/q/peek", {"cursor": "x"}, 400, "cursor is not one of an answer for this state")

    def test_filters_look_at_keys_headers_and_bodies(self):
        self.fill("q", 30)
        self.assertEqual(self.payloads("q", filter={"headers": {"n": 7}}), ["7"])
        self.assertEqual(len(self.payloads("q", filter={"headers": {"even": True}})), 15)
        self.assertEqual(self.payloads("q", filter={"body": "2", "headers": {"even": False}}), ["21", "23", "25", "27", "29"])
        self.assertEqual(self.payloads("q", filter={"routing_key": "other"}), [])
        self.refused("POST", f"queues/{self.vhost}/q/peek", {"count": 0}, 400, "count has to be a number from 1 to 500")

    def test_unacknowledged_messages_tell_who_has_them(self):
        self.fill("q", 10)
        channel = self.connect().channel()
        channel.basic_qos(prefetch_count=4)
        channel.basic_consume("q", lambda *_: None, consumer_tag="worker")
        self.wait_until("four are delivered", lambda: len(self.payloads("q", state="unacked")) == 4)
        messages = self.peek("q", state="unacked")["messages"]
        self.assertEqual([message["payload"] for message in messages], ["0", "1", "2", "3"])
        self.assertEqual({message["consumer_tag"] for message in messages}, {"worker"})
        self.assertEqual(self.payloads("q", count=2), ["4", "5"])

    def test_a_search_ends_and_goes_on(self):
        self.fill("q", 6000)
        body: dict = {"filter": {"headers": {"n": 5999}}}
        first = self.peek("q", **body)
        self.assertEqual((first["messages"], first["looked_at"]), ([], 4096))
        second = self.peek("q", cursor=first["cursor"], **body)
        self.assertEqual([message["payload"] for message in second["messages"]], ["5999"])
        self.assertIsNone(second["cursor"])

    def test_it_needs_the_permission_to_read(self):
        self.fill("q", 1)
        name = self.user("writer", read="^other$")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        answer = self.broker.client.send("POST", f"/api/queues/{self.vhost}/q/peek", login=(name, name))
        self.assertEqual((answer.status, answer.body["error"]), (401, "not_authorised"))
        self.assertEqual(self.call("POST", f"queues/{self.vhost}/none/peek").status, 404)


class ColdPeek(Peek):
    """The same of messages that are on the disk alone: after a restart."""

    def fill(self, queue: str, count: int, size: int = 0, **arguments: object) -> None:
        super().fill(queue, count, size, **arguments)
        self.broker.restart()
        self.assertEqual(self.depth(queue), count)


class LargePeek(Case):
    """A queue that would take hundreds of megabytes of memory, and is on the disk."""

    COUNT = 1_000_000

    def test_a_look_at_a_million_messages_takes_little_memory_and_holds_nobody_up(self):
        queue = self.broker.fill(self.vhost, "many", self.COUNT, 100)
        self.broker.restart()
        self.put(f"queues/{self.vhost}/other", QUEUE)
        self.assertEqual(self.depth(queue), self.COUNT)
        path = f"queues/{self.vhost}/{queue}/peek"
        self.post(path, {"count": 500})
        before = self.broker.memory()
        for offset in (0, self.COUNT // 2, self.COUNT - 3):
            found = self.post(path, {"offset": offset, "count": 500}).body
            positions = [message["position"] for message in found["messages"]]
            self.assertEqual(positions, list(range(offset, min(offset + 500, self.COUNT))))
        self.assertEqual(self.post(path, {"offset": self.COUNT}).body["messages"], [])
        cursor, looked_at, slowest = None, 0, 0.0
        while looked_at == 0 or cursor is not None:
            found = self.post(path, {"cursor": cursor, "filter": {"routing_key": "not there"}}).body
            cursor, looked_at = found["cursor"], looked_at + found["looked_at"]
            self.assertEqual(found["messages"], [])
            began = time.monotonic()
            self.publish("amq.default", "other")
            self.assertEqual(self.take("other"), ["x"])
            slowest = max(slowest, time.monotonic() - began)
        self.assertEqual(looked_at, self.COUNT)
        self.assertLess(slowest, 5)
        self.assertLess(self.broker.memory() - before, 64 << 20)
        self.assertEqual(self.depth(queue), self.COUNT)


class Strangers(Case):
    """What somebody sees of a vhost without permissions there: nothing, whatever is asked, unless it is an administrator."""

    def test_an_administrator_sees_it_and_touches_nothing_but_policies(self):
        """As RabbitMQ 4.3.6 has it."""
        v, name = self.vhost, self.user("stranger")
        self.put(f"queues/{v}/q", QUEUE)
        self.put(f"queues/{v}/s", QUEUE | {"arguments": {"x-queue-type": "stream"}})
        self.put(f"exchanges/{v}/e", EXCHANGE)
        self.post(f"bindings/{v}/e/e/q/q", {"routing_key": "k"})
        self.publish("e", "k")
        self.put(f"users/{name}", {"password": name, "tags": "administrator"})
        self.delete(f"permissions/{v}/{name}")

        def send(method: str, path: str, body: object = None) -> Answer:
            text = None if body is None else json.dumps(body).encode()
            return self.broker.client.send(method, f"/api/{path}", login=(name, name), body=text)

        self.assertEqual(send("PUT", f"policies/{v}/p", {"pattern": "", "definition": {"max-length": 9}}).status, 201)
        for kind in ("queues", "exchanges", "bindings", "policies"):
            self.assertIn(v, [item["vhost"] for item in send("GET", kind).body], kind)
            self.assertTrue(send("GET", f"{kind}/{v}").body, kind)
        message = {"properties": {}, "routing_key": "k", "payload": "", "payload_encoding": "string"}
        for method, path, body in (
            ("PUT", f"queues/{v}/new", QUEUE),
            ("DELETE", f"queues/{v}/q", None),
            ("DELETE", f"queues/{v}/q/contents", None),
            ("POST", f"queues/{v}/q/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}),
            ("POST", f"queues/{v}/q/peek", {}),
            ("POST", f"queues/{v}/q/redrive", {"to": "origin", "dry_run": True}),
            ("PUT", f"exchanges/{v}/new", EXCHANGE),
            ("DELETE", f"exchanges/{v}/e", None),
            ("POST", f"exchanges/{v}/e/publish", message),
            ("POST", f"bindings/{v}/e/e/q/q", {"routing_key": "new"}),
            ("DELETE", f"bindings/{v}/e/e/q/q/k", None),
            ("PUT", f"stream/{v}/s/tracking", {"reference": "app"}),
            ("PUT", f"stream/super-streams/{v}/new", {"partitions": 1}),
            ("DELETE", f"stream/super-streams/{v}/e", None),
        ):
            with self.subTest(f"{method} {path}"):
                self.assertEqual(send(method, path, body).status, 401)
        self.assertEqual([queue["name"] for queue in send("GET", f"queues/{v}").body], ["q", "s"])
        self.assertEqual(send("DELETE", f"policies/{v}/p").status, 204)

    def test_a_vhost_without_permissions_is_not_there(self):
        self.put(f"queues/{self.vhost}/q", QUEUE)
        self.put(f"exchanges/{self.vhost}/e", {"type": "direct"})
        self.put(f"policies/{self.vhost}/p", {"pattern": "", "definition": {"max-length": 9}})
        self.publish("amq.default", "q")
        self.publish("e", "nowhere")
        job = self.post(f"queues/{self.vhost}/q/redrive", {"to": {"exchange": "e"}}).body
        name = self.user("stranger")
        self.put(f"users/{name}", {"password": name, "tags": "management,policymaker"})
        self.delete(f"permissions/{self.vhost}/{name}")

        def send(method: str, path: str, body: object = None) -> Answer:
            text = None if body is None else json.dumps(body).encode()
            return self.broker.client.send(method, f"/api/{path}", login=(name, name), body=text)

        policy = {"pattern": "", "definition": {"max-length": 5}}
        for method, path, body in (
            ("POST", f"queues/{self.vhost}/q/peek", {}),
            ("POST", f"queues/{self.vhost}/q/redrive", {"to": "origin", "dry_run": True}),
            ("POST", f"vhosts/{self.vhost}/route", {"exchange": "e"}),
            ("POST", f"policies/{self.vhost}/p/preview", policy),
            ("GET", f"redrives/{job['id']}", None),
            ("PUT", f"redrives/{job['id']}", {"state": "paused"}),
        ):
            for asked in (path, path.replace(self.vhost, "none")):
                answer = send(method, asked, body)
                expected = (404, {"error": "Object Not Found", "reason": "Not Found"})
                self.assertEqual((answer.status, answer.body), expected, asked)
        self.assertEqual(send("GET", f"health/checks/quorum-queues-without-elected-leaders/vhost/{self.vhost}").status, 404)
        self.assertEqual(send("GET", "redrives").body, [])
        self.assertNotIn(self.vhost, json.dumps(send("GET", "global-parameters").body))
        self.assertEqual(send("GET", f"attention?vhost={self.vhost}").body["total"], 0)
        for path in (f"operator-policies/{self.vhost}/p/preview", "permissions/test"):
            self.assertEqual(send("POST", path, policy).status, 401)
        self.put(f"permissions/{self.vhost}/{name}", {"configure": "", "write": "", "read": ""})
        self.assertEqual(send("POST", f"queues/{self.vhost}/q/peek", {}).status, 401)
        self.assertEqual(send("POST", f"queues/{self.vhost}/q/redrive", {"to": "origin"}).status, 401)
        self.assertEqual(send("POST", f"vhosts/{self.vhost}/route", {"exchange": "e"}).status, 200)


    def test_numbers_of_other_vhosts_are_theirs(self):
        self.put(f"queues/{self.vhost}/q", QUEUE)
        for number in range(5):
            self.publish("", "q", str(number))
        name = self.user("somebody")
        self.put(f"users/{name}", {"password": name, "tags": "management"})

        def messages(user: str) -> int:
            return self.broker.client.send("GET", "/api/overview", login=(user, user)).body["queue_totals"].get("messages", 0)

        self.wait_until("the vhost is told of", lambda: messages(name) == 5)
        self.assertGreaterEqual(messages("guest"), 5)
        self.delete(f"permissions/{self.vhost}/{name}")
        body = self.broker.client.send("GET", "/api/overview", login=(name, name)).body
        self.assertEqual((body["queue_totals"], body["message_stats"]), ({}, {}))


class Routes(Case):
    def route(self, **body: object) -> dict:
        return self.post(f"vhosts/{self.vhost}/route", body).body

    def bind(self, source: str, kind: str, name: str, key: str = "", **arguments: object) -> None:
        self.post(f"bindings/{self.vhost}/e/{source}/{kind}/{name}", {"routing_key": key, "arguments": arguments})

    def test_the_way_through_exchanges_is_told(self):
        for name in ("billing", "mail", "lost"):
            self.put(f"queues/{self.vhost}/{name}", QUEUE)
        self.put(f"exchanges/{self.vhost}/orders", {**EXCHANGE, "arguments": {"alternate-exchange": "unrouted"}})
        self.put(f"exchanges/{self.vhost}/audit", {"type": "headers"})
        self.put(f"exchanges/{self.vhost}/unrouted", {"type": "fanout"})
        self.bind("orders", "e", "audit", "orders.#")
        self.bind("orders", "q", "mail", "*.sent")
        self.bind("audit", "q", "billing", **{"x-match": "all", "tenant": "a"})
        self.bind("unrouted", "q", "lost")
        found = self.route(exchange="orders", routing_key="orders.created", headers={"tenant": "a"})
        self.assertEqual(found["queues"], [{"name": "billing", "through": ["orders", "audit"]}])
        self.assertEqual([it["name"] for it in found["exchanges"]], ["orders", "audit"])
        orders = found["exchanges"][0]
        self.assertEqual(orders["matched"][0]["why"], "orders.# matches orders.created")
        self.assertEqual([(it["destination"], it["why"]) for it in orders["missed"]], [("mail", "word 2 is created, not sent")])
        missed = self.route(exchange="orders", routing_key="orders.created", headers={"tenant": "b"})
        self.assertEqual((missed["routed"], missed["queues"]), (False, []))
        self.assertEqual(missed["exchanges"][1]["missed"][0]["why"], "the header tenant is b, not a")
        lost = self.route(exchange="orders", routing_key="x")
        self.assertEqual(lost["queues"], [{"name": "lost", "through": ["orders", "unrouted"]}])
        self.assertEqual((lost["exchanges"][0]["alternate_used"], lost["exchanges"][1]["reached_by"]), (True, "alternate"))
        self.assertEqual(self.depth("lost"), 0)

    def test_the_default_exchange_and_those_that_are_not_there(self):
        self.put(f"queues/{self.vhost}/q", QUEUE)
        self.assertEqual(self.route(exchange="", routing_key="q")["queues"], [{"name": "q", "through": [""]}])
        self.assertFalse(self.route(exchange="", routing_key="none")["routed"])
        self.assertEqual(self.call("POST", f"vhosts/{self.vhost}/route", {"exchange": "none"}).status, 404)
        self.refused("POST", f"vhosts/{self.vhost}/route", {}, 400, "[{key_missing,exchange}]")


class Previews(Case):
    def test_a_preview_is_what_happens(self):
        for name in ("orders.new", "orders.vip", "other"):
            self.put(f"queues/{self.vhost}/{name}", QUEUE)
        policy = {"pattern": "^orders", "definition": {"max-length": 99}, "priority": 0, "apply-to": "queues"}
        self.put(f"policies/{self.vhost}/low", policy)
        self.put(f"policies/{self.vhost}/vip", {**policy, "pattern": "vip", "priority": 9})
        wanted = {**policy, "definition": {"max-length": 10}, "priority": 5}
        found = self.post(f"policies/{self.vhost}/cap/preview", wanted).body
        counts = {key: found[key] for key in ("exists", "matched", "in_force", "shadowed", "changed", "truncated")}
        self.assertEqual(counts, {"exists": False, "matched": 2, "in_force": 1, "shadowed": 1, "changed": 1, "truncated": False})
        self.assertEqual(found["shadows"], [{"name": "low", "priority": 0, "count": 1}])
        new, vip = found["items"]
        self.assertEqual((new["name"], new["changes"]), ("orders.new", [{"key": "max-length", "before": 99, "after": 10}]))
        self.assertEqual((vip["name"], vip["shadowed_by"]), ("orders.vip", {"name": "vip", "priority": 9}))
        self.assertEqual(self.call("GET", f"policies/{self.vhost}/cap").status, 404)
        self.put(f"policies/{self.vhost}/cap", wanted)
        for item in found["items"]:
            queue = self.get(f"queues/{self.vhost}/{item['name']}")
            self.assertEqual(queue["effective_policy_definition"], item["after"]["definition"])
        now = self.post(f"policies/{self.vhost}/cap/preview").body
        self.assertEqual((now["exists"], now["in_force"], now["items"][0]["after"]["policy"]), (True, 1, "cap"))
        without = self.post(f"policies/{self.vhost}/cap/preview", {"delete": True}).body
        self.assertEqual(without["items"][0]["changes"], [{"key": "max-length", "before": 10, "after": 99}])
        self.assertEqual(self.call("POST", f"policies/{self.vhost}/none/preview").status, 404)
        for number in range(12):
            self.publish("", "orders.new", str(number))
        self.wait_until("all are there", lambda: self.depth("orders.new") == 10)
        found = self.post(f"policies/{self.vhost}/cap/preview", {**wanted, "definition": {"max-length": 3}}).body
        self.assertEqual((found["dropped"], found["items"][0]["messages"], found["items"][0]["dropped"]), (7, 10, 7))
        for limits, dropped in (({"max-length": 3, "overflow": "reject-publish"}, 0), ({"max-length-bytes": 5}, 5)):
            found = self.post(f"policies/{self.vhost}/cap/preview", {**wanted, "definition": limits}).body
            self.assertEqual(found["dropped"], dropped, limits)
        answer = self.call("POST", f"operator-policies/{self.vhost}/x/preview", {"pattern": "", "definition": {"max-age": "1h"}})
        self.assertIn("not recognised policy settings", answer.body["reason"])


class Permissions(Case):
    def test_the_answer_is_what_amqp_says(self):
        name = self.user("app", configure="^tmp", write="^orders", read="")
        self.put(f"exchanges/{self.vhost}/orders", EXCHANGE)
        self.put(f"topic-permissions/{self.vhost}/{name}", {"exchange": "orders", "write": "^us\\.", "read": ".*"})

        def ask(permission: str, resource: str, thing: str, **more: str) -> tuple[bool, str]:
            body = {"user": name, "vhost": self.vhost, "permission": permission, "resource": resource, "name": thing, **more}
            found = self.post("permissions/test", body).body
            return found["allowed"], found["checks"][-1]["check"]

        self.assertEqual(ask("write", "exchange", "orders"), (True, "permission"))
        self.assertEqual(ask("write", "exchange", "orders", routing_key="us.a"), (True, "topic_permission"))
        self.assertEqual(ask("write", "exchange", "orders", routing_key="eu.a"), (False, "topic_permission"))
        self.assertEqual(ask("configure", "queue", "tmp.1"), (True, "permission"))
        self.assertEqual(ask("read", "queue", "tmp.1"), (False, "permission"))
        text = f"ACCESS_REFUSED - write access to topic 'eu.a' in exchange 'orders' in vhost '{self.vhost}' refused for user '{name}'"
        channel = self.connect(name).channel()
        channel.confirm_delivery()
        self.refused_channel(403, text, lambda: channel.basic_publish("orders", "eu.a", b""))
        self.delete(f"permissions/{self.vhost}/{name}")
        self.assertEqual(ask("write", "exchange", "orders"), (False, "vhost"))
        body = {"user": "none", "vhost": "/", "permission": "read", "resource": "queue", "name": "q"}
        self.assertEqual(self.call("POST", "permissions/test", body).status, 404)
        self.refused("POST", "permissions/test", {**body, "user": name, "permission": "own"}, 400,
                     "permission has to be configure, write or read")


class Stream(Case):
    @contextlib.contextmanager
    def follow(self, *topics: str, last: str | None = None, login: str = "guest"):
        client = self.broker.client
        connection = http.client.HTTPConnection(client.host, client.port, timeout=15)
        query = "&".join(f"topic={urllib.parse.quote(topic, '')}" for topic in topics)
        token = base64.b64encode(f"{login}:{login}".encode()).decode()
        headers = {"authorization": f"Basic {token}", "accept": "text/event-stream"}
        if last is not None:
            headers["last-event-id"] = last
        connection.request("GET", f"/api/events/stream?{query}", headers=headers)
        response = connection.getresponse()
        try:
            yield response
        finally:
            connection.close()

    def batch(self, response: http.client.HTTPResponse) -> tuple[str, dict]:
        lines = [response.readline().decode().rstrip("\n") for _ in range(3)]
        self.assertEqual((lines[0][:4], lines[1][:6], lines[2]), ("id: ", "data: ", ""))
        return lines[0][4:], json.loads(lines[1][6:])

    def test_what_changes_is_sent_and_what_a_reader_has_is_not(self):
        queues = f"queues/{self.vhost}?columns=name"
        with self.follow(queues, "vhosts?columns=name", "events") as response:
            self.assertEqual((response.status, response.headers["content-type"]), (200, "text/event-stream"))
            begin, first = self.batch(response)
            self.assertEqual(first["topics"][queues], [])
            self.assertEqual(len(first["topics"]), 2)
            self.put(f"queues/{self.vhost}/new", QUEUE)
            last, second = self.batch(response)
            while queues not in second["topics"]:
                last, second = self.batch(response)
            self.assertEqual(second["topics"], {queues: [{"name": "new"}]})
        self.put(f"queues/{self.vhost}/later", QUEUE)
        with self.follow(queues, "vhosts?columns=name", "events", last=last) as response:
            _, third = self.batch(response)
            self.assertEqual([queue["name"] for queue in third["topics"][queues]], ["later", "new"])
            self.assertEqual(list(third["topics"]), [queues])
            created = [event["name"] for event in third["events"] if event["event"] == "queue.created"]
            self.assertEqual((created, third["missed_events"]), (["later"], 0))

    def test_silence_is_broken_and_failures_are_told_once(self):
        with self.follow(f"queues/{self.vhost}/none") as response:
            _, first = self.batch(response)
            self.assertEqual(first["failed"], {f"queues/{self.vhost}/none": {"status": 404, "reason": "Not Found"}})
            _, second = self.batch(response)
            self.assertEqual((second["topics"], second["failed"]), ({}, {}))
            self.assertGreater(second["at"] - first["at"], 4000)

    def test_topics_are_for_those_who_may_ask(self):
        name = self.user("someone")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        with self.follow("users", f"queues/{self.vhost}", login=name) as response:
            _, first = self.batch(response)
            self.assertEqual((first["failed"]["users"]["status"], list(first["topics"])), (401, [f"queues/{self.vhost}"]))
            self.delete(f"users/{name}")
            self.assertEqual(response.read(), b"")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        with self.follow("events", login=name) as response:
            self.assertEqual(response.status, 401)
        with self.follow(*["overview"] * 9) as response:
            self.assertEqual(response.status, 400)
        with self.follow("definitions", "events/stream?topic=overview") as response:
            _, first = self.batch(response)
            self.assertEqual({answer["status"] for answer in first["failed"].values()}, {404})

    def test_a_user_has_so_many_streams(self):
        with contextlib.ExitStack() as stack:
            open_streams = [stack.enter_context(self.follow("overview")) for _ in range(8)]
            self.assertEqual({response.status for response in open_streams}, {200})
            with self.follow("overview") as response:
                self.assertEqual(response.status, 503)
        self.wait_until("places come back", lambda: self.follows())

    def follows(self) -> bool:
        with self.follow("overview") as response:
            return response.status == 200
