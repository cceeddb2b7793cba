"""A command does no more than was asked, and at no other broker."""

import http.server
import json
import threading
import unittest

from support import URI, CtlTest, program


@unittest.skipIf(URI, "it is about a broker of this machine")
class Restraint(CtlTest):
    vhost = "ctl-restraint"

    def setUp(self):
        self.works("add_vhost", self.vhost)
        self.addCleanup(self.works, "delete_vhost", self.vhost)
        # It fails if a test has deleted it.
        self.addCleanup(self.works, "list_queues", "-p", self.vhost)
        self.here = {"WARREN_NODE__DATA_DIR": str(self.broker.path / "data")}

    def test_a_dry_run_does_nothing(self):
        self.works("delete_vhost", self.vhost, "--dry-run", out="Dry run: nothing was done\n")

    def test_help_does_nothing(self):
        self.works("delete_vhost", self.vhost, "-h", out=".*Usage.*")

    def test_a_switch_is_true_or_false(self):
        self.fails(64, "Invalid options", "list_vhost_limits", "--global=no")
        self.works("list_vhost_limits", "-p", self.vhost, "--global=False", out=f".*{self.vhost}.*")

    def test_a_second_node_of_this_machine_is_not_the_first(self):
        for node in "rabbit2", "hare@localhost":
            self.assertEqual(program("ctl", "-n", node, "delete_vhost", self.vhost, environment=self.here).code, 65)
        renamed = {**self.here, "RABBITMQ_NODENAME": "hare@localhost"}
        self.assertEqual(program("ctl", "-n", "hare@localhost", "ping", environment=renamed).code, 0)
        self.assertEqual(program("ctl", "-n", "hare", "ping", environment=renamed).code, 0)
        for node in "hair", "hair@localhost":
            self.assertEqual(program("ctl", "-n", node, "delete_vhost", self.vhost, environment=renamed).code, 65)

    def test_the_node_at_hand_is_not_the_one_that_the_variable_names(self):
        other = {**self.here, "RABBITMQ_NODENAME": "rabbit@other"}
        for named in [], ["-n", "rabbit@other"]:
            self.assertEqual(program("ctl", *named, "delete_vhost", self.vhost, environment=other).code, 65)
        self.assertEqual(program("ctl", "--data-dir", self.here["WARREN_NODE__DATA_DIR"], "ping", environment=other).code, 0)

    def test_the_node_of_this_machine_is_not_that_of_an_address(self):
        elsewhere = {"WARREN_NODE__NAME": "own", "WARREN_URI": f"http://{self.broker.listeners['management']}"}
        self.assertEqual(program("ctl", "-n", "rabbit@own", "delete_vhost", self.vhost, environment=elsewhere).code, 65)

    def test_a_directory_counts_although_another_setting_is_wrong(self):
        self.assertEqual(program("ctl", "ping", environment={**self.here, "WARREN_AMQP__PORT": "x"}).code, 0)

    def test_limits_that_are_refused_are_not_set_in_part(self):
        self.assertNotEqual(self.ctl("set_vhost_limits", "-p", self.vhost, '{"max-connections": 0, "max-quues": 5}').code, 0)
        self.assertNotIn("max-connections", self.works("list_vhost_limits", "-p", self.vhost).out)

    def test_a_part_is_not_taken_for_the_whole(self):
        export = json.dumps({"vhosts": [{"name": "other"}], "queues": [{"vhost": "other", "name": "q"}]})
        self.fails(65, "other virtual hosts", "import_definitions", "-p", self.vhost, stdin=export)
        self.fails(65, "no name", "clear_topic_permissions", "guest", "")
        self.fails(65, "one level", "set_log_level", "--category", "connection", "info")


class Repeating(unittest.TestCase):
    def test_a_change_of_service_whose_answer_is_lost_is_asked_for_once_more_and_a_deletion_is_not(self):
        class LosesEveryOtherAnswer(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                asked.append(self.path)
                self.rfile.read(int(self.headers.get("content-length", 0)))
                if len(asked) % 2 == 0:
                    self.send_response(204)
                    self.end_headers()

            do_DELETE = do_POST

            def log_message(self, *_):
                pass

        asked = []
        with http.server.HTTPServer(("127.0.0.1", 0), LosesEveryOtherAnswer) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            uri = f"http://127.0.0.1:{server.server_port}"
            codes = [program("ctl", "--uri", uri, *words).code for words in (["stop_app"], ["delete_vhost", "v"])]
            server.shutdown()
        self.assertEqual((codes, asked), ([0, 69], ["/api/warren/app/stopped"] * 2 + ["/api/vhosts/v"]))
