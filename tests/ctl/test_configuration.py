"""The configuration: what new virtual hosts get from it, and reading it again while the broker runs."""

import json
import pathlib
import re
import signal
import socket
import tempfile
import time
import unittest

import support
from support import CtlTest

CONFIGURATION = """
[limits]
vhosts = 3

[defaults]
operator_policies = { devices = { vhost_pattern = "^device", queue_pattern = "^q", expires = "1h", max_length = 5 } }
vhost_limits = [{ pattern = "^device-1$", max_queues = 1 }, { pattern = "^device", max_queues = 7, max_connections = 3 }]

[defaults.users]
device = { vhost_pattern = "^device", password = "its own", tags = ["monitoring"], configure = "^q" }
guest = { password = "not this one", tags = [], read = "^$" }

[log]
level = "info"
"""


class Configured(CtlTest):
    @classmethod
    def setUpClass(cls):
        if support.URI:
            raise unittest.SkipTest("it needs a broker with a configuration of its own")
        folder = tempfile.TemporaryDirectory(prefix="warren-configured-")
        cls.addClassCleanup(folder.cleanup)
        cls.file = pathlib.Path(folder.name) / "broker.toml"
        cls.file.write_text(CONFIGURATION)
        cls.broker = support.Broker("--config", cls.file, "--stream-port", "0")
        cls.addClassCleanup(cls.broker.stop)
        cls.broker.start()

    def setUp(self):
        self.file.write_text(CONFIGURATION)
        self.works("reload")
        for vhost in self.rows("list_vhosts", "name"):
            if vhost["name"] != "/":
                self.works("delete_vhost", vhost["name"])

    def change(self, old, new):
        self.file.write_text(self.file.read_text().replace(old, new))

    def test_a_new_vhost_has_what_its_name_gives_it(self):
        self.works("add_vhost", "device-1")
        self.works("add_vhost", "device-2")
        for vhost, limits in (("device-1", {"max-queues": 1}), ("device-2", {"max-queues": 7, "max-connections": 3})):
            self.assertEqual(json.loads(self.works("list_vhost_limits", "-p", vhost, "-q").out), limits)
            [policy] = self.rows("list_operator_policies", "-p", vhost)
            self.assertEqual((policy["name"], policy["pattern"]), ("devices", "^q"))
            definition = policy["definition"]
            definition = json.loads(definition) if isinstance(definition, str) else definition
            self.assertEqual(definition, {"expires": 3_600_000, "max-length": 5})
        self.assertEqual(self.rows("list_operator_policies", "-p", "/"), [])
        refused = re.escape("cannot create vhost 'third': vhost limit of 3 is reached")
        self.fails(69, refused, "add_vhost", "third")
        third = '{"vhosts": [{"name": "third"}]}'
        self.fails(65, "limits.vhosts is 3, and there would be 4", "import_definitions", "-", stdin=third)

    def test_a_new_vhost_has_its_users(self):
        guest = {"user": "guest", "configure": ".*", "write": ".*", "read": ".*"}
        self.assertEqual(self.rows("list_permissions", "-p", "/"), [guest], "what the first start gives goes before")
        self.assertNotIn("device", [user["user"] for user in self.rows("list_users")], "there is no vhost for it yet")
        self.works("import_definitions", "-", stdin='{"vhosts": [{"name": "device-1"}]}')
        self.works("authenticate_user", "device", "its own")
        self.works("authenticate_user", "guest", "guest")
        device = {"user": "device", "configure": "^q", "write": ".*", "read": ".*"}
        self.assertEqual(self.rows("list_permissions", "-p", "device-1"), [device, {**guest, "read": "^$"}])
        self.assertEqual(self.rows("list_permissions", "-p", "/"), [guest])
        self.change('"its own"', '"another"')
        self.works("reload", out=".*changed: defaults.users\n")
        self.works("delete_user", "device")
        self.works("add_vhost", "device-2")
        self.works("authenticate_user", "device", "another")
        self.works("delete_user", "device")

    def test_what_can_change_changes_and_the_rest_is_named(self):
        self.works("reload", out="Reading the configuration of node .* again ...\nnothing has changed\n")
        self.change("vhosts = 3", "vhosts = 1")
        self.change('level = "info"', 'level = "debug"\n\n[queues]\nshards = 3\n\n[memory]\nhigh_watermark = "1MiB"')
        result = self.works("reload", "-q").out
        changed = ["limits.vhosts", "memory.high_watermark", "log.level"]
        self.assertEqual(set(result.splitlines()), {f"changed: {key}" for key in changed} | {"needs a restart: queues.shards"})
        self.fails(69, "vhost limit of 1 is reached", "add_vhost", "more")
        self.fails(69, "alarms in effect", "check_local_alarms")
        self.assertEqual(self.works("reload", "-q").out, "needs a restart: queues.shards\n", "it still does")
        values = self.works("environment", "--json").json()
        self.assertIn("debug", str(values["log.level"]))
        self.assertNotIn("3", str(values["queues.shards"]["value"]))

    def test_the_environment_has_what_operators_have_set(self):
        self.works("set_vm_memory_high_watermark", "absolute", "900000000")
        self.works("set_log_level", "debug")
        values = self.works("environment", "--json").json()
        self.assertEqual(values["memory.high_watermark"], {"value": "900000000", "origin": "set_vm_memory_high_watermark"})
        self.assertEqual(values["log.level"], {"value": '"debug"', "origin": "set_log_level"})

    def test_the_levels_of_parts_hold_whichever_is_read_again(self):
        def is_told() -> bool:
            before = (self.broker.path / "log").stat().st_size
            self.works("reload", out=".*nothing has changed\n")
            time.sleep(0.5)
            return b"nothing has changed" in (self.broker.path / "log").read_bytes()[before:]

        self.change('level = "info"', 'level = "info"\nlevels = { "server::reload" = "error" }')
        self.works("reload", out=".*changed: log.levels\n")
        self.change('level = "info"', 'level = "debug"')
        self.works("reload", out=".*changed: log.level\n")
        self.assertFalse(is_told())
        self.change('"error"', '"info"')
        self.works("reload")
        self.assertTrue(is_told())

    def test_the_time_for_a_handshake_changes_for_streams_too(self):
        self.change("[log]", '[amqp]\nhandshake_timeout = "200ms"\n[log]')
        self.works("reload")
        host, port = self.broker.listeners["stream"].rsplit(":", 1)
        with socket.create_connection((host, int(port)), timeout=5) as silent:
            self.assertEqual(silent.recv(100), b"")

    def test_a_mistake_changes_nothing(self):
        self.change("vhosts = 3", "vhosts = 1\nbogus = 1")
        self.fails(65, "(?s)nothing has changed.*broker.toml:4.*bogus", "reload")
        self.works("add_vhost", "more")

    def test_sighup_does_the_same(self):
        self.change("vhosts = 3", "vhosts = 1")
        self.broker.process.send_signal(signal.SIGHUP)
        refused = lambda: self.ctl("add_vhost", "more").code == 69 or not self.works("delete_vhost", "more")
        self.eventually(refused, "the limit has not changed")
        log = (self.broker.path / "log").read_text()
        self.assertRegex(log, "configuration read again: changed.*limits.vhosts")


class UsersOfTheConfiguration(unittest.TestCase):
    """What the log says of users and virtual hosts at the start."""

    def setUp(self):
        if support.URI:
            self.skipTest("it needs a broker of its own")
        self.broker = support.Broker("--bind", "127.0.0.1")
        self.addCleanup(self.broker.stop)

    def start(self, *flags):
        """Starts it, again if need be; what the log says meanwhile."""
        if self.broker.process:
            self.broker.process.terminate()
            self.assertEqual(self.broker.process.wait(support.TIMEOUT), 0)
            self.broker.process.stdout.close()
            self.broker.log.close()
        log = self.broker.path / "log"
        before = len(log.read_text()) if log.exists() else 0
        self.broker.flags = flags
        self.broker.start()
        # The log is written beside the line that says it is ready; its own such line is the last of the start.
        end = time.monotonic() + support.TIMEOUT
        while "ready amqp=" not in (told := log.read_text()[before:]):
            self.assertLess(time.monotonic(), end, told)
            time.sleep(0.05)
        return told

    def ctl(self, *words):
        result = support.program("ctl", *words, "--data-dir", str(self.broker.path / "data"))
        self.assertEqual(result.code, 0, result)

    def test_the_default_password_is_that_of_a_user(self):
        everywhere = ("--bind", "0.0.0.0", "--set", "management.port=-1")
        risk = "amqp.bind is open to the network while user guest has the default password"
        self.assertNotIn("default password", self.start())
        self.assertIn(f"{risk}; guest stays limited to this host", self.start(*everywhere, "--set", "defaults.user=admin"))
        anybody = self.start(*everywhere, "--set", "defaults.loopback_only=")
        self.assertIn(f"{risk}; anybody can log in; `warren ctl change_password guest`", anybody)
        self.ctl("change_password", "guest", "another")
        self.assertNotIn("default password", self.start(*everywhere))

    def test_what_the_configuration_has_and_the_broker_has_not(self):
        given = ("--set", "defaults.user=admin", "--set", "defaults.vhosts=shop")
        missing = "the configuration has what is not there: user admin, virtual host shop: "
        self.assertNotIn("is not there", self.start())
        self.assertIn(f"{missing}they are made with a new data directory alone", self.start(*given))
        self.ctl("add_user", "admin", "x")
        self.ctl("add_vhost", "shop")
        self.assertNotIn("is not there", self.start(*given))

    def test_definitions_without_users_leave_nobody(self):
        file = self.broker.path / "definitions.json"
        file.write_text('{"vhosts": [{"name": "/"}]}')
        told = self.start("--set", f"definitions.load={file}", "--set", "defaults.user=admin", "--bind", "0.0.0.0")
        self.assertIn("user admin: definitions.load takes the place of what a new data directory would get", told)
        self.assertIn("there is no user: nobody can log in", told)
        self.assertNotIn("default password", told)
