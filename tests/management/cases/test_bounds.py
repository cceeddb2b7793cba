"""What callers cannot make the broker do: act for somebody who is gone, or take memory out of all proportion."""

import base64
import http.client
import json
import socket

import pika
from warren import Case


class Callers(Case):
    def begin(self, method: str, path: str, length: int = 0) -> http.client.HTTPConnection:
        """The head of a request of an administrator, who is deleted then."""
        name = self.user("gone")
        self.put(f"users/{name}", {"password": name, "tags": "administrator"})
        connection = http.client.HTTPConnection(self.broker.client.host, self.broker.client.port, timeout=10)
        self.addCleanup(connection.close)
        connection.putrequest(method, f"/api/{path}")
        connection.putheader("authorization", "Basic " + base64.b64encode(f"{name}:{name}".encode()).decode())
        connection.putheader("content-type", "application/json")
        connection.putheader("content-length", length)
        if length:
            connection.putheader("expect", "100-continue")
        connection.endheaders()
        # It is let in.
        self.assertRegex(connection.sock.recv(12, socket.MSG_PEEK).decode(), "HTTP/1.1 [12]00")
        self.delete(f"users/{name}")
        return connection

    def test_who_is_deleted_before_its_body_has_come_changes_nothing(self):
        body = json.dumps({"password": "x", "tags": "administrator"}).encode()
        connection = self.begin("PUT", "users/back", len(body))
        connection.send(body)
        self.assertEqual((connection.getresponse().status, self.call("GET", "users/back").status), (401, 404))

    def test_who_is_deleted_hears_no_more_events(self):
        events = self.begin("GET", "warren/events").getresponse()
        self.put(f"queues/{self.vhost}/secret")
        self.assertNotIn(b"secret", events.read())

    def test_an_exclusive_queue_is_not_emptied_by_others(self):
        self.connect().channel().queue_declare("own", exclusive=True)
        reason = "the queue is exclusive: only its connection takes messages from it"
        self.refused("POST", f"queues/{self.vhost}/own/redrive", {"to": "origin"}, 400, reason)

    def test_the_partitions_of_a_super_stream_have_only_so_many_arguments(self):
        body = {"partitions": 1000, "arguments": {"x-pad": "x" * 2000}}
        self.assertEqual(self.call("PUT", f"stream/super-streams/{self.vhost}/s", body).status, 400)
        self.assertEqual(self.get(f"queues/{self.vhost}"), [])

    def test_headers_that_are_little_on_the_wire_and_much_as_json_are_shown_within_bounds(self):
        channel = self.connect().channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        for _ in range(60):
            channel.basic_publish("", "q", b"", pika.BasicProperties(headers={"a": [None] * 100_000}))
        page = self.post(f"queues/{self.vhost}/q/peek", {"count": 60}).body
        self.assertTrue(page["messages"] and page["cursor"])
        self.assertTrue(self.take("q"))
        self.assertLess(self.broker.memory("VmHWM"), 300 << 20)


class Transactions(Case):
    OPTIONS = ("--set", "memory.high_watermark=200MiB")

    def test_open_transactions_do_not_cause_an_alarm_that_their_commits_would_wait_for(self):
        large, small = (self.connect().channel() for _ in range(2))
        small.queue_declare("q", durable=True)
        large.tx_select()
        small.tx_select()
        for _ in range(99):
            large.basic_publish("", "q", bytes(1 << 20))
        large.queue_declare("q", passive=True)
        for _ in range(3):
            small.basic_publish("", "q", bytes(300_000))
        small.tx_commit()
        with self.assertRaisesRegex(pika.exceptions.ConnectionClosedByBroker, "506.*half of memory.high_watermark"):
            large.basic_publish("", "q", bytes(2 << 20))
            large.tx_commit()
        self.wait_until("the small one is there", lambda: self.depth("q") == 3)
