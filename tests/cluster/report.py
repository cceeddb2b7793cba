"""What runs of test_nemesis.py came to, in the form of docs/guarantees.md."""

import collections
import pathlib
import subprocess
import time

FAULTS = {
    "partitioned": ("a node is cut off", ""),
    "split": ("two nodes are cut off from the others", "the two still hear each other"),
    "pair cut": ("two nodes do not reach each other", "both reach all others"),
    "deaf": ("a node hears nobody, and is heard", ""),
    "mute": ("a node is heard by nobody, and hears", ""),
    "lossy": ("packets are lost (5 %)", ""),
    "flapping": ("a network that comes and goes", "every 200 to 700 ms"),
    "delayed": ("100 ms of delay", ""),
    "frozen": ("a node is frozen for seconds", "when it goes on it says nothing old"),
    "frozen for long": ("a node is frozen for 30 s (`SIGSTOP`)", "the others serve all clients meanwhile"),
    "killed": ("a node is killed (`kill -9`)", ""),
    "without power": ("a node loses its power", ""),
    "full": ("a full disk", "if it is that of the node that leads, another one leads"),
    "full and started again": ("a full disk, and a restart on it", "the node waits for space"),
    "all without power": ("all nodes lose their power at once", "what was not synced is gone from the disks"),
    "restarted in turn": ("all nodes are restarted, one after the other", "with `SIGTERM`, as for an update"),
    "emptied": ("a node comes back with an empty disk", "it counts again once it has everything"),
    "forgotten": ("a node is taken out, and joins again", "`forget_cluster_node`, then an empty disk"),
    "shrunk": ("a node stops counting, and counts again", "`shrink` and `grow`; any node loses its power in between"),
    "lost in turn": ("two nodes are lost, one after the other", "the rest serve all clients meanwhile"),
    "replaced": ("a voter gives its vote up for a spare", "as a result of the faults above"),
}
COLUMNS = ["connections", "confirmed", "deliveries", "redeliveries"]


class Outcome:
    """Of one cluster."""

    def __init__(self) -> None:
        self.faults: collections.Counter[str] = collections.Counter()
        self.counts: collections.Counter[tuple[str, str]] = collections.Counter()
        """By library and column."""
        self.lost_on_the_way = self.doubled_letters = 0
        self.verdict = ""
        self.failure: str | None = None


class Report:
    def __init__(self, settings: str) -> None:
        self.head = f"{time.strftime('%Y-%m-%d', time.gmtime())}, revision {_revision()}, `{settings}`"
        self.outcomes: dict[int, Outcome] = {}
        """By number of nodes."""

    def __str__(self) -> str:
        outcomes = self.outcomes.values()
        faults = [[what, *(each.faults[name] for each in outcomes), remark] for name, (what, remark) in FAULTS.items()]
        counts = sum((each.counts for each in outcomes), collections.Counter())
        libraries = sorted({library for library, _ in counts})
        totals = [[library, *(counts[library, column] for column in COLUMNS)] for library in libraries]
        totals.append(["all", *(sum(counts[library, column] for library in libraries) for column in COLUMNS)])
        tables = [
            _table(["Fault", *(f"{size} nodes" for size in self.outcomes), ""], faults),
            _table(["Client", *map(str.title, COLUMNS)], totals),
        ]
        verdicts = [f"{size} nodes: {'FAILED' if each.failure else each.verdict}" for size, each in self.outcomes.items()]
        return "\n\n".join([self.head, *tables, *verdicts])


def _revision() -> str:
    """Of the sources that these tests are part of."""
    command = ["git", "-C", pathlib.Path(__file__).parent, "describe", "--always", "--dirty", "--exclude=*"]
    try:
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return "unknown"


def _table(heads: list[str], rows: list[list]) -> str:
    def cell(value: int | str) -> str:
        return (f" {value:,}" if isinstance(value, int) else f" {value}".rstrip()) + " |"

    return "\n".join("|" + "".join(map(cell, row)) for row in [heads, ["---"] * len(heads), *rows])
