"""The manual's procedure for erasing a person's data, on keys that confluent-kafka has placed."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from confluent_kafka import Producer

from ottla.client import sync
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until
from tests.support.process import started

PERSONAL = b"ann@example.com"


@pytest.mark.timeout(300)
def test_the_procedure_erases_a_key_wherever_it_was_written(tmp_path):
    test = "tests/interop/test_erasure.py::test_the_procedure_erases_a_key_wherever_it_was_written"
    find, send, wait, search = (block.text for block in left_to(ROOT / "docs/security/erasure.md", test))
    data = tmp_path / "ottla-data"

    def run(*blocks):
        path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
        environment = os.environ | {"PATH": path, "OTTLA_BOOTSTRAP": broker.address, "OTTLA_STRICT": "1"}
        command = ["bash", "-ec", "\n".join(blocks)]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, timeout=300, check=False)
        assert (done.returncode, done.stderr) == (0, b"")
        return done.stdout.decode().splitlines()

    with started(data, "log.cleaner.backoff.ms=200", "log.segment.delete.delay.ms=0") as broker:
        with sync.Admin(broker.address) as admin:
            admin.create_topic("customers", partitions=6, configs={"cleanup.policy": "compact"})
        producer = Producer({"bootstrap.servers": broker.address})
        producer.produce("customers", PERSONAL, "customer-7")
        producer.produce("customers", PERSONAL, "customer-7", partition=0)  # as before the topic grew
        for number in range(300):  # enough flushes for a journal
            producer.produce("customers", b"bob@example.com", f"customer-7{number % 3}")
            assert producer.flush(30) == 0
        wait_until((data / "ottla-journal").exists, "the journal exists")
        producer.produce("customers", PERSONAL, "customer-7")
        assert producer.flush(30) == 0
        del producer

        shown = [json.loads(line)["value"] for line in run(find, send, wait) if "customer-7" in line]
        assert shown[:3] == [PERSONAL.decode()] * 3
        assert set(shown[3:]) == {None}
        assert len(set(run("ottla consume customers --until end --quiet --keys --filter bob"))) == 3
        wait_until(lambda: not list(data.glob("*/*.deleted")), "the replaced segments are deleted")
        assert set(run(search)) <= {"ottla-data/ottla-journal", "no file has it"}
        broker.stop()
        assert run(search) == ["no file has it"]
