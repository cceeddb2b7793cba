"""What callers cannot make the broker do: act for somebody who is gone, or take memory out of all proportion."""

import base64
import http.client
import json
import socket
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor, wait

import pika
from warren import Case, Warren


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

    def test_who_has_lost_its_rights_since_its_login_opens_no_vhost(self):
        methods, (host, port) = pika.spec.Connection, self.broker.listeners["amqp"].split(":")
        changes = (
            lambda name: self.delete(f"users/{name}"),
            lambda name: self.delete(f"permissions/{self.vhost}/{name}"),
            lambda name: self.put(f"users/{name}", {"password": "other", "tags": ""}),
        )
        for change in changes:
            name = self.user("late")
            with socket.create_connection((host, int(port)), timeout=10) as peer, peer.makefile("rb") as frames:

                def ask(*asked) -> object:
                    peer.sendall(b"".join(pika.frame.Method(0, method).marshal() for method in asked))
                    head = frames.read(7)
                    return pika.frame.decode_frame(head + frames.read(int.from_bytes(head[3:]) + 1))[1].method

                peer.sendall(pika.frame.ProtocolHeader().marshal())
                ask()
                self.assertIsInstance(ask(methods.StartOk({}, "PLAIN", f"\0{name}\0{name}")), methods.Tune)
                change(name)
                answer = ask(methods.TuneOk(9, 131072, 0), methods.Open(self.vhost))
                self.assertEqual(getattr(answer, "reply_code", answer.NAME), 530)

    def test_an_administrator_ends_a_redrive_in_any_vhost(self):
        self.put(f"queues/{self.vhost}/to")
        self.put(f"queues/{self.vhost}/from")
        for _ in range(60):
            self.publish("amq.default", "from")
        name, own = self.user("admin"), self.broker.client
        self.put(f"users/{name}", {"password": name, "tags": "administrator"})
        self.delete(f"permissions/{self.vhost}/{name}")
        job = self.post(f"queues/{self.vhost}/from/redrive", {"to": {"queue": "to"}, "rate": 1}).body["id"]
        other = type(own)(f"http://{name}:{name}@{own.host}:{own.port}")
        statuses = [other.call("PUT", f"/api/redrives/{job}", body).status for body in ({"rate": 9}, {"state": "cancelled"})]
        self.assertEqual(statuses, [401, 204])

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


def arguments(values: int) -> dict:
    return {"k": [{"a": 0}] + [0] * (values - 3)}


class Arguments(Case):
    def test_they_have_no_more_values_than_over_amqp(self):
        self.put(f"queues/{self.vhost}/bound")
        ends = {"source": "amq.direct", "destination": "bound", "destination_type": "queue"}
        for values, is_refused in ((1025, True), (1024, False)):
            given = {"arguments": arguments(values)}
            for method, path, body in (
                ("PUT", f"queues/{self.vhost}/q", given),
                ("PUT", f"exchanges/{self.vhost}/x", given),
                ("POST", f"bindings/{self.vhost}/e/amq.direct/q/bound", given),
                ("PUT", f"stream/super-streams/{self.vhost}/s", {"partitions": 1, **given}),
                ("POST", f"definitions/{self.vhost}", {"queues": [{"name": "imported", **given}]}),
                ("POST", f"definitions/{self.vhost}", {"exchanges": [{"name": "imported", "type": "topic", **given}]}),
                ("POST", f"definitions/{self.vhost}", {"bindings": [{**ends, "routing_key": "imported", **given}]}),
            ):
                with self.subTest(values=values, path=path, of=list(body)):
                    answer = self.call(method, path, body)
                    self.assertEqual(answer.status // 100, 4 if is_refused else 2, answer)
                    self.assertEqual("more than 1024 values" in str(answer.body), is_refused, answer)

    def test_what_a_client_may_declare_is_exported_and_imported(self):
        self.put(f"vhosts/{self.vhost}", {"default_queue_type": "quorum"})
        self.connect().channel().queue_declare("q", durable=True, arguments=arguments(1024))
        self.post(f"definitions/{self.vhost}", self.get(f"definitions/{self.vhost}"))


class Channels(Case):
    def test_they_keep_nothing_of_what_is_answered(self):
        connection = self.connect()
        connection.channel().queue_declare("q", durable=True)
        channels = [connection.channel() for _ in range(500)]
        before = self.broker.memory()
        for channel in channels:
            channel.queue_declare("q", durable=True, arguments={"k": "x" * 120_000})
        self.assertLess(self.broker.memory() - before, 25 << 20)


class Bodies(Case):
    def manager(self) -> str:
        name = self.user("manager")
        self.put(f"users/{name}", {"password": name, "tags": "management"})
        return name

    def begin(self, user: str, length: int | None, name: str = "x") -> http.client.HTTPConnection:
        """The head of a declaration; without a length its body comes in chunks."""
        connection = http.client.HTTPConnection(self.broker.client.host, self.broker.client.port, timeout=50)
        self.addCleanup(connection.close)
        connection.putrequest("PUT", f"/api/exchanges/{self.vhost}/{name}")
        connection.putheader("authorization", "Basic " + base64.b64encode(f"{user}:{user}".encode()).decode())
        connection.putheader(*(("content-length", length) if length else ("transfer-encoding", "chunked")))
        connection.endheaders()
        return connection

    def test_little_text_does_not_become_much_memory(self):
        reason = "the body has more than 65536 JSON values"
        self.refused("PUT", f"queues/{self.vhost}/q", {"unknown": [0] * 3_000_000}, 400, reason)
        answer = self.call("PUT", f"stream/super-streams/{self.vhost}/s", {"binding-keys": "," * 9_000_000})
        self.assertEqual(answer.status, 400)
        self.assertLess(self.broker.memory("VmHWM"), 200 << 20)

    def test_small_ones_of_many_values_take_turns(self):
        nested = b"[" * 100 + b"0" + b"]" * 100
        body = b'{"unknown": [' + b",".join([nested] * 300) + b"]}"
        connections = [self.begin("guest", len(body), f"x{number}") for number in range(200)]
        for part in (body[:-1], body[-1:]):
            for connection in connections:
                connection.send(part)
        self.assertEqual({connection.getresponse().status for connection in connections}, {201})
        self.assertLess(self.broker.memory("VmHWM"), 200 << 20)

    def test_large_ones_take_turns_and_hold_up_neither_small_ones_nor_other_users(self):
        user, body = self.manager(), b"{" + b" " * 9_000_000 + b"}"
        slow = [self.begin(user, len(body)) for _ in range(3)]
        for connection in slow:
            connection.send(body[:-1])

        def send(connection: http.client.HTTPConnection, data: bytes) -> int:
            connection.send(data)
            return connection.getresponse().status // 100

        with ThreadPoolExecutor(40) as pool:
            others = [pool.submit(send, self.begin(user, len(body)), body) for _ in range(39)]
            others.append(pool.submit(send, self.begin(user, None), b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)))
            self.assertEqual(send(self.begin(user, None), b"2\r\n{}\r\n0\r\n\r\n"), 2)
            self.assertEqual(send(self.begin("guest", len(body)), body), 2)
            self.assertFalse(wait(others, timeout=1).done)
            self.assertEqual([send(connection, b"}") for connection in slow], [2] * 3)
            self.assertEqual([other.result() for other in others], [2] * 40)
        self.assertLess(self.broker.memory("VmHWM"), 125 << 20)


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


class Definitions(Case):
    OPTIONS = ("--set", "memory.definitions_limit=1MiB")

    def setUp(self):
        super().setUp()
        self.addCleanup(self.delete, f"vhosts/{self.vhost}")

    def fill(self) -> int:
        channel = self.connect().channel()
        with self.assertRaisesRegex(pika.exceptions.ChannelClosedByBroker, "one vhost may take 786432 bytes"):
            for count in range(1000):
                channel.queue_declare(str(count), durable=True)
        return count

    def test_one_vhost_leaves_room_to_others_and_is_noticed(self):
        self.assertGreater(self.fill(), 200)
        self.put("queues/%2F/other")
        self.wait_until("it needs attention", lambda: "definitions_memory" in json.dumps(self.get("attention")))

    def test_a_start_imports_its_file_whatever_room_there_is(self):
        with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
            queues = [{"vhost": "/", "name": str(number), "durable": True} for number in range(400)]
            guest = {"name": "guest", "password": "guest", "tags": "administrator"}
            permission = {"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
            json.dump({"vhosts": [{"name": "/"}], "users": [guest], "permissions": [permission], "queues": queues}, file)
            file.flush()
            broker = Warren(*self.OPTIONS, "--set", f"definitions.load={file.name}")
        self.addCleanup(broker.remove)
        with broker.connect() as connection:
            channel = connection.channel()
            for queue in queues:
                channel.queue_declare(queue["name"], passive=True)

    def test_an_export_fits_where_it_came_from_and_more_is_refused_as_a_whole(self):
        count, path = self.fill(), f"definitions/{self.vhost}"
        exported = self.get(path)
        self.post(path, exported)
        self.delete(f"vhosts/{self.vhost}")
        self.put(f"vhosts/{self.vhost}")
        binding = {"source": "amq.topic", "destination": "0", "destination_type": "queue", "routing_key": "." * 99}
        for query in ("", "?dry_run=true"):
            self.assertEqual(self.call("POST", path + query, exported | {"bindings": [binding]}).status, 400)
        self.assertEqual(self.get(f"queues/{self.vhost}"), [])
        self.post(path, exported)
        self.assertEqual(len(self.get(f"queues/{self.vhost}")), count)


class Policies(Case):
    OPTIONS = ("--set", "memory.definitions_limit=128MiB")

    def test_a_long_policy_is_refused_before_it_is_copied(self):
        channel = self.connect().channel()
        for name in map(str, range(200)):
            channel.queue_declare(name)
            channel.exchange_declare(name)
        before, text = self.broker.memory(), "x" * 500_000
        for key in "dead-letter-exchange", "alternate-exchange":
            reason = f"Validation failed\n\n{key} is longer than 255 bytes\n"
            self.refused("PUT", f"policies/{self.vhost}/p", {"pattern": "", "definition": {key: text}}, 400, reason)
        self.assertLess(self.broker.memory() - before, 40 << 20)

    def hoard(self, path: str, body: dict, client) -> int:
        """How many of these are taken. The process grows by about what they may take."""
        before = self.broker.memory()
        for count in range(5000):
            if (answer := client.call("PUT", f"/api/{path}/{count}", body)).status == 400:
                self.assertIn("policies and parameters may take", answer.body["reason"])
                return count
            self.assertLess(self.broker.memory() - before, 64 << 20, count)
        self.fail("none is refused")

    def test_they_take_about_what_they_may_and_give_it_back(self):
        for pattern in (r"\w{20}", r"\d{99}", ".{999}", "(?i)" + "ks" * 999, "".join(f"(?=a+{it}+)b+" for it in range(20))):
            with self.subTest(pattern=pattern[:20]):
                body = {"pattern": pattern, "definition": {"alternate-exchange": "x"}}
                self.assertGreater(self.hoard(f"policies/{self.vhost}", body, self.broker.client), 15)
                self.put(f"policies/{self.vhost}/0", body | {"priority": 1})
                self.assertEqual(self.call("POST", f"definitions/{self.vhost}", {"policies": [body | {"name": "more"}]}).status, 400)
                self.post(f"definitions/{self.vhost}", self.get(f"definitions/{self.vhost}"))
            self.delete(f"vhosts/{self.vhost}")
            self.put(f"vhosts/{self.vhost}")

    def test_others_leave_room_to_administrators(self):
        name, own = self.user("maker"), self.broker.client
        self.put(f"users/{name}", {"password": name, "tags": "policymaker"})
        maker, body = type(own)(f"http://{name}:{name}@{own.host}:{own.port}"), {"value": [{"a": [0]}] * 999}
        counts = [self.hoard("global-parameters", body, client) for client in (maker, own)]
        self.assertTrue(10 < counts[0] < counts[1] * 0.6, counts)
        for number in range(counts[1]):
            self.delete(f"global-parameters/{number}")


class LittleInput(Case):
    OPTIONS = ("--prometheus-port", "0")
    BOMBS = (
        "(a)" + "".join(rf"(\g<{it}>\g<{it}>)" for it in range(1, 22)),
        "^(?:(?:(?:(?=a)a{0}){9999}){9999}){9999}b",
        "(?:(?=" * 4 + "()" * 30 + "." + ").)*" * 4 + "b",
        r"(a{999})(\1{25})(\2{25})(\3{25})(\4{25})(?<=\5+)",
        "".join(rf"(?=\w{{{it}}})" for it in range(100, 150)),
    )

    def tearDown(self):
        self.assertLess(self.broker.memory("VmHWM"), 200 << 20)

    def scrape(self, *patterns: str) -> int:
        query = urllib.parse.urlencode({"family": "queue_metrics", "queue": patterns}, doseq=True)
        try:
            answer = urllib.request.urlopen(f"http://{self.broker.listeners['prometheus']}/metrics/detailed?{query}", timeout=20)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return answer.status

    def test_costly_patterns_are_refused(self):
        self.put(f"queues/{self.vhost}/a")
        for pattern in self.BOMBS:
            listed = self.call("GET", f"queues?page=1&use_regex=true&name={urllib.parse.quote(pattern)}")
            policy = self.call("PUT", f"policies/{self.vhost}/p", {"pattern": pattern, "definition": {"max-length": 1}})
            self.assertEqual((self.scrape(pattern), listed.status, policy.status), (400, 400, 400), pattern)
        self.assertEqual([self.scrape(*[r"\w{50}"] * count) for count in (1, 150)], [200, 400])

    def test_a_scrape_gives_up_on_slow_patterns(self):
        channel = self.connect().channel()
        for number in range(2000):
            channel.queue_declare("a" * 200 + str(number), exclusive=True)
        self.assertEqual(self.scrape(*[r"(a|aa)*\1$"] * 50), 400)

    def test_a_policy_is_refused_whose_pattern_is_slow_with_the_names_that_there_are(self):
        channel = self.connect().channel()
        for number in range(2000):
            channel.queue_declare("a" * 200 + str(number), exclusive=True)
        policy = {"name": "p", "pattern": r"(a|aa)*\1$", "definition": {"max-length": 1}}
        reason = f"Validation failed\n\nthe pattern of policy 'p' takes more than 2000 ms for the names in vhost '{self.vhost}'\n"
        self.refused("PUT", f"policies/{self.vhost}/p", policy, 400, reason)
        self.refused("PUT", f"parameters/operator_policy/{self.vhost}/p", {"value": policy}, 400, reason)
        self.refused("POST", f"definitions/{self.vhost}", {"policies": [policy]}, 400, reason)
        self.assertEqual(self.get(f"policies/{self.vhost}"), [])

    def test_a_route_has_no_copy_of_a_header_for_each_binding(self):
        channel = self.connect().channel()
        channel.queue_declare("q")
        for number in range(200):
            channel.queue_bind("q", "amq.headers", "", {"a": str(number)})
        told = self.post(f"vhosts/{self.vhost}/route", {"exchange": "amq.headers", "headers": {"a": "é" * 100_000}}).body
        self.assertIn(f"the header a is {'é' * 100}…, not 7", [it["why"][:200] for it in told["exchanges"][0]["missed"]])


class LargePatterns(Case):
    """Each takes some 5 MiB."""

    def tearDown(self):
        self.assertLess(self.broker.memory("VmHWM"), 200 << 20)

    def policy(self, number: int) -> dict:
        return {"pattern": rf"^(\w{{1,80}}|{number})$", "definition": {"max-length": 1}}

    def begin(self, path: str, body: bytes) -> http.client.HTTPConnection:
        """A request that lacks its last byte."""
        connection = http.client.HTTPConnection(self.broker.client.host, self.broker.client.port, timeout=30)
        self.addCleanup(connection.close)
        headers = {"authorization": "Basic " + base64.b64encode(b"guest:guest").decode(), "content-length": len(body)}
        connection.request("PUT", f"/api/{path}", body[:-1], headers | {"content-type": "application/json"})
        return connection

    def test_requests_that_wait_keep_none_that_was_replaced(self):
        for number in range(60):
            self.put(f"policies/{self.vhost}/p", self.policy(number))
            self.begin(f"queues/{self.vhost}/q", b"{}")

    def test_they_are_set_one_after_the_other(self):
        bodies = [json.dumps({**self.policy(number), "value": self.policy(number)}).encode() for number in range(60)]
        for path in "policies", "parameters/operator_policy":
            connections = [self.begin(f"{path}/{self.vhost}/p", body) for body in bodies]
            for connection in connections:
                connection.send(b"}")
            # A busy machine does not get to the last ones in time.
            self.assertLessEqual({connection.getresponse().status for connection in connections} - {503}, {201, 204})
            self.get(f"{path}/{self.vhost}/p")


class Nesting(Case):
    def test_what_is_taken_is_read_at_the_next_start(self):
        for depth, status in ((64, 201), (65, 400)):
            arguments = {"a": json.loads("[" * depth + "]" * depth)}
            body = {"durable": True, "type": "direct", "arguments": arguments}
            for kind in ("queues", "exchanges"):
                self.assertEqual(self.call("PUT", f"{kind}/{self.vhost}/{depth}", body).status, status)
            self.assertEqual(self.call("POST", f"bindings/{self.vhost}/e/64/q/64", body).status, status)
        self.assertEqual(self.call("POST", f"definitions/{self.vhost}", {"queues": [body | {"name": "q"}]}).status, 400)
        self.broker.kill()
        self.broker.start()
        self.assertEqual([queue["name"] for queue in self.get(f"queues/{self.vhost}")], ["64"])

    def test_a_parameter_that_is_taken_is_exported_and_imported_as_it_was(self):
        values = [json.loads("[" * depth + "905136476563.4275" + "]" * depth) for depth in (64, 125)]
        self.assertEqual([self.call("PUT", "global-parameters/deep", {"value": value}).status for value in values], [201, 400])
        self.post("definitions", self.get("definitions"))
        self.assertEqual(self.get("global-parameters/deep")["value"], values[0])

    def test_the_trace_of_deep_headers_can_be_read(self):
        self.put(f"vhosts/{self.vhost}", {"tracing": True})
        self.put(f"queues/{self.vhost}/q")
        self.post(f"bindings/{self.vhost}/e/amq.rabbitmq.trace/q/q", {"routing_key": "publish.#"})
        self.publish("amq.direct", "", headers={"a": json.loads("[" * 63 + "]" * 63)})
        self.wait_until("it is traced", lambda: self.depth("q") == 1)
        (trace,) = self.post(f"queues/{self.vhost}/q/get", {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}).body
        self.assertEqual(trace["properties"]["headers"]["exchange_name"], "amq.direct")


class SmallNode(Case):
    OPTIONS = ("--set", "memory.high_watermark=256MiB")

    def test_one_request_takes_a_small_part_of_its_memory(self):
        channel = self.connect().channel()
        channel.confirm_delivery()
        channel.queue_declare("q", durable=True)
        for _ in range(20):
            channel.basic_publish("", "q", b"x" * (1 << 20))
        self.assertEqual([len(self.take("q")) for _ in range(3)], [8, 8, 4])


class Priorities(Case):
    def test_those_that_are_not_used_any_more_take_no_memory(self):
        channel = self.connect().channel()
        channel.confirm_delivery()
        for name in map(str, range(2000)):
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", "x-max-length": 1})
            channel.queue_bind(name, "amq.fanout")
        sizes = []
        for priorities in ([0] * 32, range(32)):
            for priority in priorities:
                channel.basic_publish("amq.fanout", "", b"", pika.BasicProperties(priority=priority))
            sizes.append(self.broker.memory())
        self.assertLess(sizes[1] - sizes[0], 25 << 20)


class Recovered(Case):
    OPTIONS = ("--set", "memory.high_watermark=100MiB", "--set", "memory.definitions_limit=1GiB")

    def test_an_alarm_ends_with_the_definitions_that_a_start_has_read(self):
        channel = self.connect().channel()
        channel.queue_declare("q", durable=True)
        for number in range(400):
            channel.queue_bind("q", "amq.direct", str(number), {"text": "x" * 100_000})
        self.broker.kill()
        self.broker.start()
        self.wait_until("there is an alarm", lambda: self.get("nodes")[0]["mem_alarm"])
        self.delete(f"queues/{self.vhost}/q")
        self.wait_until("the alarm ends", lambda: not self.get("nodes")[0]["mem_alarm"])


class Partitions(Case):
    OPTIONS = ("--set", "stream.super_stream_partitions_max=3")

    def test_a_super_stream_has_as_many_as_clients_of_streams_may_ask_for(self):
        answers = [self.call("PUT", f"stream/super-streams/{self.vhost}/s", {"partitions": count}) for count in (4, 3)]
        self.assertEqual([answer.status for answer in answers], [400, 204])
