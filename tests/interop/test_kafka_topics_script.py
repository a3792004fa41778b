"""`ottla kafka-topics` against Kafka's own tool: each runs the same command lines on a broker of its own."""

import difflib
import re
import shlex

import pytest

from ottla.cli.main import main
from ottla.client.sync import Admin
from ottla.model import format_uuid
from ottla.testing import EmbeddedBroker
from tests.interop.clients.scripts import run_script

pytestmark = pytest.mark.soak

ACTIONS = ("--create --topic x", "--list", "--describe", "--alter --topic x --partitions 9", "--delete --topic x")
RESTRICTED = (
    *("--config retention.ms=1", "--partitions 1", "--replication-factor 1", "--replica-assignment 1"),
    *("--if-exists", "--if-not-exists", "--exclude-internal", "--topics-with-overrides", "--unavailable-partitions"),
)
CASES = """
B --list
B --describe
B --create --topic a --partitions 2 --config retention.ms=5 --config cleanup.policy=compact,delete
B --create --topic a
B --create --topic a --if-not-exists --partitions 7
B --create --topic=orders --partitions=3 --replication-factor=3 --config=min.insync.replicas=3 stray
B -create -topic b.c --config 'segment.ms = 100000' --config max.message.bytes=9 --config flush.ms=1
B --create --topic b_c
B --create --topic __consumer_offsets
B --create --topic placed --replica-assignment '1:2, 2:3,'
B --create --topic --if-not-exists
B --create --topic 'c d'
B --create --topic c --topic d
B --create --topic c --partitions
B --create --topic c --partitions x
B --create --topic c --partitions 0
B --create --topic c --partitions -1
B --create --topic c --partitions 2147483648
B --create --topic c --partitions 10001
B --create --topic c --replication-factor 4
B --create --topic c --replication-factor 32768
B --create --topic c --replica-assignment 1:1
B --create --topic c --replica-assignment 1,1:2
B --create --topic c --replica-assignment x
B --create --topic c --replica-assignment 9
B --create --topic c --replica-assignment 1 --partitions 1
B --create --topic c --replica-assignment 1 --replication-factor 1
B --create --topic c --config foo=1
B --create --topic c --config foo
B --create --topic c --config retention.ms=
B --create --topic c --config retention.ms=1=2
B --create
B --list
B --list --exclude-internal
B --list --topic 'a|o.*'
B --list --topic nope
B --list --command-config FILE
B --list --delete-config x
B --describe
B --describe --topic ' a, "b.c"'
B --describe --topic "'a'"
B --describe --topic ''
B --describe --topic '('
B --describe --topic nope
B --describe --topic nope --if-exists
B --describe --topic-id ID
B --describe --topic-id ID --topic orders --if-exists
B --describe --topic-id AAAAAAAAAAAAAAAAAAAAAg
B --describe --topic-id AAAAAAAAAAAAAAAAAAAAAA --topic a
B --describe --topics-with-overrides --exclude-internal
B --describe --topics-with-overrides --unavailable-partitions
B --describe --topic orders --partition-size-limit-per-response 1
B --alter --topic a
B --alter --topic a --partitions 1
B --alter --topic a --partitions 2
B --alter --topic a --partitions 0
B --alter --topic a,b.c --partitions 3
B --alter --topic placed --partitions 3 --replica-assignment 1:2,2:3,3:1
B --alter --topic placed --partitions 5 --replica-assignment 1:2,2:3,3:1,1:3
B --alter --topic nope --partitions 3
B --alter --topic nope --partitions 3 --if-exists
B --describe --topic a,b.c,placed
STOP
B --describe --topic orders,placed
B --describe --topic orders,placed --under-replicated-partitions
B --describe --topic orders,placed --under-min-isr-partitions
B --describe --topic orders,placed --at-min-isr-partitions --unavailable-partitions
B --delete --topic nope
B --delete --topic nope --if-exists
B --delete --topic 'a|b.*'
B --delete
B --list
B --list --create
B --lis
B -x --list
B
--list
--help
"""
WORDED_DIFFERENTLY = """
B --create --topic orders --if-not-exists --config retention.ms=x
B --create --topic c --config cleanup.policy=x
B --create --topic ''
B --describe --topic-id x
B --list --command-config missing.properties
--list --bootstrap-server localhost:x
B --zookeeper zookeeper:2181 --list
"""


class Side:
    """One tool, with a cluster of three nodes."""

    def __init__(self, broker, run, file):
        self.broker, self._run, self._file = broker, run, file

    def run(self, case):
        """Return the exit code, stdout and, for a usage error, the first line of stderr."""
        if "ID" in case:
            with Admin(self.broker.address) as admin:
                case = case.replace("ID", format_uuid(admin.describe_topic("a").topic_id))
        case = re.sub("^B", f"--bootstrap-server {self.broker.address}", case).replace("FILE", str(self._file))
        code, out, err = self._run(shlex.split(case))
        out = re.sub(r"TopicId: [\w-]{22}", "TopicId: ID", out)
        out = re.sub(r"^\[\d{4}-.*\n", "", out, flags=re.MULTILINE)  # the client's log
        usage_error = re.sub(r'"\[\[.*?"| \(To alter.*', "", err.partition("\n")[0])  # its order varies, and our remedy
        return code, out, usage_error if code and not out else ""


@pytest.fixture
def sides(tmp_path, capsys):
    def ours(words):
        with pytest.raises(SystemExit) as ended:
            main(["kafka-topics", *words])
        return ended.value.code, *capsys.readouterr()

    def theirs(words):
        return run_script("kafka-topics", *words)[:3]

    (file := tmp_path / "client.properties").write_text("security.protocol=PLAINTEXT\n")
    with EmbeddedBroker(brokers=3) as first, EmbeddedBroker(brokers=3) as second:
        yield Side(first, ours, file), Side(second, theirs, file)


def describe_difference(case, ours, theirs):
    lines = ("\n".join(map(str, result)).splitlines() for result in (theirs, ours))
    return "\n".join([case, *difflib.unified_diff(*lines, "Kafka", "Ottla", n=0, lineterm="")])


def test_output_and_exit_codes_are_kafkas(sides):
    combined = [f"B {action} {option}" for option in RESTRICTED for action in ACTIONS]
    differences, codes = [], set()
    for case in (*combined, "B --delete --topic x --if-exists", *CASES.splitlines()):
        if case == "STOP":
            for side in sides:
                side.broker.stop_node(3)
            continue
        ours, theirs = (side.run(case) for side in sides)
        codes.add(theirs[0])
        if ours != theirs:
            differences.append(describe_difference(case, ours, theirs))
    for case in WORDED_DIFFERENTLY.strip().splitlines():
        ours, theirs = ((code, out.partition(" : ")[0]) for code, out, _ in (side.run(case) for side in sides))
        if ours != theirs:
            differences.append(describe_difference(case, ours, theirs))
    assert not differences, "\n".join(differences)
    assert codes == {0, 1}
