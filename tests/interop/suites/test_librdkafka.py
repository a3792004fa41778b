"""librdkafka's integration tests, without quick mode."""

import os
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from ottla.testing import EmbeddedBroker
from tests.interop.brokers import KAFKA_HOME, ROOT
from tests.interop.clients.jvm import java
from tests.interop.suites.outcomes import read_allowed
from tests.support.process import ServerProcess

pytestmark = pytest.mark.suites

SOURCE = ROOT / ".cache/interop/librdkafka"
SETTINGS = (
    "num.partitions=4",
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
    "group.share.min.record.lock.duration.ms=1000",
)
OWN_BROKER = ("0011", "0038", "0044", "0081", "0109", "0115", "0119")
"""These saturate the broker or change its ACLs or settings, which would disturb the others."""
AT_ONCE = 16
"""The tests wait most of the time."""
SECONDS = 1500


def write_kafka_scripts(folder):
    """Provide the scripts of a Kafka distribution that the tests call."""
    class_path = [f"{KAFKA_HOME}/libs/*", f"{SOURCE}/tests/java"]
    commands = {
        "topics": java(class_path, "org.apache.kafka.tools.TopicCommand"),
        "acls": java(class_path, "org.apache.kafka.tools.AclCommand"),
        "run-class": java(class_path, "the first argument")[:-1],
    }
    (folder / "libs").symlink_to(KAFKA_HOME / "libs")
    (folder / "bin").mkdir()
    for name, command in commands.items():
        script = folder / f"bin/kafka-{name}.sh"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        script.chmod(0o755)


def run(number, address, folder):
    """Run the tests of one source file in their own process, since a failure may abort it."""
    write_kafka_scripts(folder)
    (folder / "test.conf").write_text(f"bootstrap.servers={address}\ntest.timeout.multiplier=3\n")
    environment = os.environ | {
        "TESTS": number,
        "RDKAFKA_TEST_CONF": str(folder / "test.conf"),
        "TEST_KAFKA_VERSION": "4.4.0",
        "BROKERS": address,
        "KAFKA_PATH": str(folder),
        "LD_LIBRARY_PATH": f"{SOURCE}/src:{SOURCE}/src-cpp",
        "CI": "true",  # turns the checks of durations into warnings
    }
    # -L leaves out the file's tests that need no broker, some of which dial fixed ports.
    runner = ServerProcess(["./test-runner", "-L"], folder / "log", env=environment, cwd=SOURCE / "tests")
    with runner, suppress(subprocess.TimeoutExpired):
        runner.process.wait(SECONDS)
    assert runner.process.returncode == 0, runner.printed[-4000:]
    assert re.search(rf" {number}_\w+ +\| +PASSED", runner.printed), runner.printed[-4000:]


def run_alone(new_broker, number, folder):
    broker = new_broker(folder, *SETTINGS)
    broker.start()
    try:
        run(number, broker.address, folder)
    finally:
        broker.stop()


@pytest.fixture(scope="module")
def runs(request, new_broker, tmp_path_factory):
    """Start the selected tests in the background; yield a future for each."""
    selected = [item.callspec.id for item in request.session.items if item.function is test_librdkafka]
    broker = new_broker(tmp_path_factory.mktemp("broker"), *SETTINGS)
    broker.start()
    pool = ThreadPoolExecutor(AT_ONCE)

    def submit(number):
        folder = tmp_path_factory.mktemp(number, numbered=False)
        if number in OWN_BROKER:
            return pool.submit(run_alone, new_broker, number, folder)
        return pool.submit(run, number, broker.address, folder)

    yield {number: submit(number) for number in selected}
    pool.shutdown(cancel_futures=True)
    broker.stop()


@pytest.mark.parametrize("number", read_allowed("librdkafka"))
def test_librdkafka(runs, number):
    runs[number].result()


@pytest.mark.skipif(os.environ.get("OTTLA_INTEROP_BROKER") == "kafka", reason="needs three brokers")
def test_transactions_on_three_nodes(tmp_path):
    with EmbeddedBroker(brokers=3, settings={"num.partitions": 4}) as broker:
        run("0103", broker.address, tmp_path)
