"""Lists that are longer than the memory that they may take."""

import base64
import gzip
import http.client
import json
import socket

from readiness import is_readable
from warren import Case

COUNT = 150
# Six times as long in JSON.
ARGUMENTS = {"text": "\x01" * 20_000}


class Asking(Case):
    def ask(self, path: str, user: str = "guest", coding: str = "identity", body: dict | None = None) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self.broker.client.host, self.broker.client.port, timeout=50)
        self.addCleanup(connection.close)
        login = "Basic " + base64.b64encode(f"{user}:{user}".encode()).decode()
        headers = {"authorization": login, "accept-encoding": coding}
        connection.request("POST" if body else "GET", f"/api/{path}", body and json.dumps(body), headers)
        return connection


class Scrapes(Case):
    def scrape(self, path: str = "/metrics/per-object", source: str = "127.0.0.1") -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection("127.0.0.1", self.broker.client.port, timeout=50, source_address=(source, 0))
        self.addCleanup(connection.close)
        connection.request("GET", path)
        return connection

    def test_they_take_turns_and_hold_up_neither_sums_nor_other_addresses(self):
        self.addCleanup(self.delete, f"vhosts/{self.vhost}")
        channel = self.connect().channel()
        for number in range(1500):
            channel.queue_declare(str(number).ljust(250, "q"), exclusive=True)
        unread = [self.scrape().getresponse() for _ in range(8)]
        waiting = self.scrape()
        self.assertEqual(self.scrape("/metrics").getresponse().status, 200)
        self.assertEqual(self.scrape(source="127.0.0.2").getresponse().status, 200)
        self.assertFalse(is_readable(waiting.sock, 1))
        unread[0].read()
        self.assertEqual(waiting.getresponse().status, 200)


class LongLists(Asking):
    def setUp(self) -> None:
        super().setUp()
        self.addCleanup(self.delete, f"vhosts/{self.vhost}")
        channel = self.connect().channel()
        for name in map(str, range(COUNT)):
            channel.queue_declare(name, durable=True, arguments=ARGUMENTS)
            channel.exchange_declare(name, arguments=ARGUMENTS)
            channel.queue_bind("0", name, arguments=ARGUMENTS)
            channel.basic_consume("0", lambda *_: None, arguments=ARGUMENTS)

    def test_they_take_no_memory_while_they_wait_to_be_read(self):
        before = self.broker.memory()
        for path in ("queues", "queues?sort=arguments", "exchanges", "bindings", "consumers", "definitions", f"queues/{self.vhost}/0"):
            connections = [self.ask(path) for _ in range(7)]
            answers = [connection.getresponse() for connection in connections]
            self.assertGreater(len(answers[0].read()), COUNT * 120_000, path)
            self.assertLess(self.broker.memory() - before, 50 << 20, path)
            for open_one in answers + connections:
                open_one.close()

    def test_they_are_whole_and_of_one_moment(self):
        plain, packed = (self.ask(f"definitions/{self.vhost}", coding=it).getresponse() for it in ("identity", "gzip"))
        self.delete(f"queues/{self.vhost}/0")
        export = json.loads(plain.read())
        self.assertEqual(json.loads(gzip.decompress(packed.read())), export)
        for kind in ("queues", "exchanges", "bindings"):
            self.assertEqual([it["arguments"]["text"] for it in export[kind]], [ARGUMENTS["text"]] * COUNT)
        self.assertTrue(self.ask("queues?columns=name").getresponse().getheader("content-length"))

    def test_they_take_turns_and_hold_up_neither_pages_nor_other_users(self):
        user = self.user("slow")
        self.put(f"users/{user}", {"password": user, "tags": "management"})
        unread = [self.ask("queues", user).getresponse() for _ in range(8)]
        waiting = self.ask("queues", user)
        self.assertEqual(self.ask("queues?page=1&page_size=1", user).getresponse().status, 200)
        self.assertEqual(len(self.get(f"queues/{self.vhost}?columns=name")), COUNT)
        events = self.ask("events/stream?topic=queues%3Fcolumns%3Dname", user).getresponse()
        self.assertIn(b'{"name":"0"}', next(line for line in events if line.startswith(b"data:")))
        self.assertFalse(is_readable(waiting.sock, 2))
        unread[0].read()
        unread.append(waiting.getresponse())
        late = self.ask("queues", user)
        self.assertFalse(is_readable(late.sock, 0.5))
        self.delete(f"users/{user}")
        self.assertEqual((len(json.load(unread[-1])), late.getresponse().status), (COUNT, 401))

    def test_without_chunks_they_have_a_length_unless_they_are_too_long(self):
        for size, coding, has_length in ((50, b"identity", True), (COUNT, b"gzip", True), (COUNT, b"identity", False)):
            with socket.create_connection((self.broker.client.host, self.broker.client.port), 50) as connection:
                head = b"GET /api/queues?page=1&page_size=%d HTTP/1.0\r\naccept-encoding: %s\r\nauthorization: Basic %s\r\n\r\n"
                connection.sendall(head % (size, coding, base64.b64encode(b"guest:guest")))
                (answer := http.client.HTTPResponse(connection)).begin()
                text = gzip.decompress(answer.read()) if coding == b"gzip" else answer.read()
                self.assertEqual((len(json.loads(text)["items"]), bool(answer.getheader("content-length"))), (size, has_length))

    def test_they_cannot_be_followed(self):
        events = self.ask("events/stream?topic=queues&topic=vhosts").getresponse()
        batch = json.loads(next(line for line in events if line.startswith(b"data:"))[5:])
        self.assertEqual((list(batch["topics"]), batch["failed"]["queues"]["status"]), (["vhosts"], 413))


class Messages(Asking):
    def test_few_long_answers_wait_to_be_read(self):
        channel = self.connect().channel()
        channel.confirm_delivery()
        for name in ("large", "small"):
            channel.queue_declare(name, durable=True)
        for _ in range(45):
            channel.basic_publish("", "large", b"x" * 1_000_000)
        getting = {"count": 15, "ackmode": "ack_requeue_false", "encoding": "auto"}
        for verb, body in (("peek", {"count": 15, "payload_bytes": 1_000_000}), ("get", getting)):
            path = f"queues/{self.vhost}/large/{verb}"
            unread = [self.ask(path, body=body).getresponse() for _ in range(2)]
            waiting = self.ask(path, body=body)
            self.assertEqual(is_readable(waiting.sock, 2 if verb == "peek" else 30), verb == "get")
            channel.basic_publish("", "small", b"goes on")
            self.assertEqual(self.take("small"), ["goes on"])
            answers = [*map(json.load, unread), json.load(waiting.getresponse())]
            sizes = [[len(it["payload"]) for it in (answer["messages"] if verb == "peek" else answer)] for answer in answers]
            self.assertEqual(sizes, [[1_000_000] * count for count in (15, 15, 15 if verb == "peek" else 2)])
        self.wait_until("the rest is there", lambda: self.depth("large") == 13)

    def test_a_look_that_has_waited_is_judged_by_the_permissions_of_its_turn(self):
        user = self.user("looking")
        self.put(f"users/{user}", {"password": user, "tags": "management"})
        channel = self.connect().channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        for _ in range(15):
            channel.basic_publish("", "q", b"x" * 1_000_000)
        path, body = f"queues/{self.vhost}/q/peek", {"count": 15, "payload_bytes": 1_000_000}
        unread = [self.ask(path, user, body=body).getresponse() for _ in range(2)]
        waiting = self.ask(path, user, body=body)
        self.assertFalse(is_readable(waiting.sock, 0.5))
        self.put(f"permissions/{self.vhost}/{user}", {"configure": "", "write": "", "read": ""})
        unread[0].read()
        self.assertEqual(waiting.getresponse().status, 401)
