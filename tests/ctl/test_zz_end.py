"""The last module: every verb has been run, and the broker stops when it is told to."""

import subprocess
import sys
import tempfile

from support import RUN, TIMEOUT, CtlTest, broker, program

# Takes the order to stop, ceases to listen, and is busy until its input ends.
SLOW_TO_END = """
import socket, sys
with socket.socket(socket.AF_UNIX) as listener:
    listener.bind(sys.argv[1])
    listener.listen()
    print(flush=True)
    request = b""
    while b"/api/warren/stop" not in request:
        with listener.accept()[0] as client:
            request = client.recv(65536)
            client.sendall(b"HTTP/1.1 200 OK\\r\\nconnection: close\\r\\ncontent-length: 2\\r\\n\\r\\n{}")
            while client.recv(65536):
                pass
sys.stdin.read()
"""


class End(CtlTest):
    def test_a_every_verb_has_been_run(self):
        verbs = set(self.works("autocomplete").out.split())
        # Those of the next test.
        self.assertEqual(verbs - RUN - {"stop", "shutdown"}, set())

    def test_a_broker_that_has_ceased_to_answer_has_not_stopped(self):
        with tempfile.TemporaryDirectory() as folder:
            command = [sys.executable, "-c", SLOW_TO_END, f"{folder}/warren.sock"]
            with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as slow:
                slow.stdout.readline()
                result = program("ctl", "--data-dir", folder, "--timeout", "2", "stop")
                slow.kill()
        self.assertEqual(result.code, 75, result)

    def test_a_broker_that_ends_within_its_answer_is_not_taken_for_something_else(self):
        cut = SLOW_TO_END.replace("length: 2", "length: 9").replace("while client.recv(65536)", "if False")
        with tempfile.TemporaryDirectory() as folder:
            with subprocess.Popen([sys.executable, "-c", cut, f"{folder}/warren.sock"], stdout=subprocess.PIPE) as ending:
                ending.stdout.readline()
                result = program("ctl", "--data-dir", folder, "list_queues")
                ending.kill()
        self.assertEqual((result.code, "answer was broken off" in result.err), (69, True), result)

    def test_a_question_is_asked_again_if_its_connection_ends_without_a_word(self):
        every_second = SLOW_TO_END.replace("        with listener", "        listener.accept()[0].recv(65536)\n        with listener")
        with tempfile.TemporaryDirectory() as folder:
            with subprocess.Popen([sys.executable, "-c", every_second, f"{folder}/warren.sock"], stdout=subprocess.PIPE) as node:
                node.stdout.readline()
                result = program("ctl", "--data-dir", folder, "-q", "ping")
                node.kill()
        self.assertEqual(result.code, 0, result)

    def test_a_connection_that_is_reset_is_not_blamed_on_the_socket(self):
        unread = SLOW_TO_END.replace("            request = client.recv(65536)\n", "            client.recv(1)\n            continue\n")
        with tempfile.TemporaryDirectory() as folder:
            with subprocess.Popen([sys.executable, "-c", unread, f"{folder}/warren.sock"], stdout=subprocess.PIPE) as node:
                node.stdout.readline()
                asked, ordered = (program("ctl", "--data-dir", folder, *words) for words in (["list_users"], ["rotate_logs"]))
                node.kill()
        self.assertEqual((asked.code, "There was no answer" in asked.err), (69, True), asked)
        self.assertEqual((ordered.code, "may have been done or not" in ordered.err), (69, True), ordered)

    def test_b_the_broker_stops(self):
        if not self.is_warren():
            for verb in ("stop", "shutdown"):
                self.fails(69, "is not Warren", verb)
            return
        if self.broker.process is None:
            self.skipTest("not ours to stop")
        self.works("stop", out="Stopping and halting node .* ...\n")
        self.assertEqual(self.broker.process.wait(TIMEOUT), 0)
        self.broker.process.stdout.close()
        self.broker.start()
        self.works("shutdown", out="Shutting down Warren node .* running at PID \\d+\nWarren node is no longer running\n")
        self.assertEqual(self.broker.process.wait(TIMEOUT), 0)


def tearDownModule():
    broker().stop()
