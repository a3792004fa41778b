"""Kafka's tools in one JVM for each test process. Starting a JVM costs many times more than most commands."""

import atexit
import json
import subprocess
import threading
from contextlib import suppress
from functools import cache
from typing import Final, NamedTuple

from tests.interop.clients.client import TIMEOUT_S
from tests.interop.clients.jvm import OUR_CLASS_PATH, java

PACKAGE: Final = "org.apache.kafka.tools."
CLASSES: Final = {
    "kafka-broker-api-versions": "BrokerApiVersionsCommand",
    "kafka-client-metrics": "ClientMetricsCommand",
    "kafka-cluster": "ClusterTool",
    "kafka-configs": "ConfigCommand",
    "kafka-console-consumer": "consumer.ConsoleConsumer",
    "kafka-console-producer": "ConsoleProducer",
    "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-delete-records": "DeleteRecordsCommand",
    "kafka-dump-log": "DumpLogSegments",
    "kafka-features": "FeatureCommand",
    "kafka-get-offsets": "GetOffsetShell",
    "kafka-groups": "GroupsCommand",
    "kafka-leader-election": "LeaderElectionCommand",
    "kafka-log-dirs": "LogDirsCommand",
    "kafka-metadata-quorum": "MetadataQuorumCommand",
    "kafka-producer-perf-test": "ProducerPerformance",
    "kafka-reassign-partitions": "reassign.ReassignPartitionsCommand",
    "kafka-share-groups": "consumer.group.ShareGroupCommand",
    "kafka-streams-groups": "streams.StreamsGroupCommand",
    "kafka-topics": "TopicCommand",
    "kafka-transactions": "TransactionsCommand",
}


class Result(NamedTuple):
    code: int
    out: str
    err: str
    log: str


def run_script(tool: str, *arguments: str, text: str = "") -> Result:
    """Run a tool, such as `kafka-topics`, with `text` as its input. Only one thread may do so at a time."""
    jvm, is_spoiled = _jvm(), True
    deadline = threading.Timer(TIMEOUT_S, jvm.kill)  # pytest's timeout would not reach a caller in another thread
    deadline.start()
    try:
        print(json.dumps([PACKAGE + CLASSES[tool], text, *arguments]), file=jvm.stdin, flush=True)
        line = jvm.stdout.readline()
        assert line.endswith("\n"), f"{tool} ended its JVM or took more than {TIMEOUT_S:g} s"
        *result, is_spoiled = json.loads(line)
        return Result(*result)
    finally:
        deadline.cancel()
        if is_spoiled:  # the next command would see the log of a leaked client or, after a timeout, this result
            _stop(jvm)
            _jvm.cache_clear()


def script_output(tool: str, *arguments: str, text: str = "") -> str:
    """Run a tool that must succeed, and return its standard output, where a script also logs."""
    code, out, err, log = run_script(tool, *arguments, text=text)
    assert code == 0, f"{tool} ended with {code}: {out[-1000:]}{err[-1000:]}{log[-1000:]}"
    return log + out


@cache
def _jvm():
    jvm = subprocess.Popen(
        java(OUR_CLASS_PATH, "ScriptRunner"), stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8"
    )
    atexit.register(_stop, jvm)
    return jvm


def _stop(jvm):
    with suppress(BrokenPipeError), jvm:
        jvm.kill()
