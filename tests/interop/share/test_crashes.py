"""Eight worker processes on one partition, while they and the broker are killed."""

import random
import subprocess
import sys
from itertools import count

import pytest

from ottla.client.sync import Admin, Consumer
from tests.client.share_conformance import Jobs
from tests.interop.brokers import ROOT
from tests.interop.share.worker import note
from tests.support.offsets import offsets as end_offsets
from tests.support.polling import wait_until
from tests.support.share import FLAGS

WORKERS = 8
LIMIT = 3
JOBS_PER_ROUND = 80


def check_journal(lines):
    """Return the offsets that a worker tried to accept. Locks end with their worker or their broker."""
    holders, polled, dead, attempted, confirmed = {}, set(), set(), set(), set()
    for event, name, *offsets in map(str.split, lines):
        if event == "crash":
            holders, polled = {}, set()
        elif event == "kill":
            dead.add(name)
        elif event == "poll":
            polled.add(name)
        for offset in map(int, offsets):
            if event == "got":
                assert offset not in confirmed, f"{offset} returned after its acceptance"
                if name in polled - dead:
                    assert holders.get(offset) in (None, *dead), f"{offset} is locked twice"
                    holders[offset] = name
            elif holders.get(offset) == name:
                del holders[offset]
            {"accepting": attempted, "accepted": confirmed}.get(event, set()).add(offset)
    return attempted


def dead_letters(address):
    (end,) = end_offsets(address, "dlq.jobs").values()
    with Consumer(address, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("dlq.jobs")
        headers = [dict(consumer.next_record(60_000).headers) for _ in range(end)]
    assert {int(one["__dlq.errors.delivery.count"]) for one in headers} == {LIMIT}
    return {int(one["__dlq.errors.offset"]) for one in headers}


@pytest.mark.parametrize("rounds", [3, pytest.param(12, marks=[pytest.mark.soak, pytest.mark.timeout(600)])])
def test_every_record_is_accepted_or_exhausted_and_never_locked_twice(start_broker, tmp_path, rounds):
    broker, journal, rng, names = start_broker(*FLAGS), tmp_path / "journal", random.Random(rounds), count()
    with Admin(broker.address) as admin:
        admin.create_topic("dlq.jobs", configs={"errors.deadletterqueue.group.enable": "true"})
    settings = {"share.delivery.count.limit": str(LIMIT), "errors.deadletterqueue.topic.name": "dlq.jobs"}
    jobs, workers = Jobs(broker.address, "jobs", settings=settings), {}
    journal.touch()

    def start_workers():
        while len(workers) < WORKERS:
            command = [sys.executable, "-m", "tests.interop.share.worker", broker.address, journal, str(next(names))]
            workers[command[-1]] = subprocess.Popen(command, cwd=ROOT)
        wait_until(lambda: all(f"poll {name}\n" in journal.read_text() for name in workers))

    def kill(name):
        note(journal, "kill", name)
        with workers.pop(name) as process:
            process.kill()

    def wait_for_work():
        wanted = journal.read_text().count("accepted") + rng.randint(5, 25)
        jobs.add(range(JOBS_PER_ROUND // 2))
        wait_until(lambda: journal.read_text().count("accepted") >= wanted)

    try:
        for _ in range(rounds):
            start_workers()
            wait_for_work()
            for name in rng.sample(sorted(workers), 2):
                kill(name)
            wait_for_work()
            broker.kill()
            note(journal, "crash", "broker")
            broker.start()
        wait_until(lambda: jobs.lag() == [0])
        assert {process.poll() for process in workers.values()} == {None}
    finally:
        for name in list(workers):
            kill(name)

    accepted = check_journal(journal.read_text().splitlines())
    assert accepted | dead_letters(broker.address) == set(range(rounds * JOBS_PER_ROUND))


@pytest.mark.parametrize("lines", ["poll a,got a 1,poll b,got b 1", "accepted a 1,crash broker,got b 1"])
def test_the_check_detects_violations(lines):
    with pytest.raises(AssertionError):
        check_journal(lines.split(","))
