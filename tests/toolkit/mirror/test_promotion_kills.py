"""`ottla mirror promote` is killed at each of its requests, or that request fails. Then the command is repeated.

The steps are found in the client's trace of its requests, so a new one is covered without a change here.
"""

import logging
import re
import threading
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from typing import NamedTuple

import pytest

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.config.mirror_mark import COPYING, MirrorMark
from ottla.errors import UnknownServerError
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.toolkit.mirror.side import Side
from tests.toolkit.mirror.harness import ORDERS, commit, transact

LOGS = TopicPartition("logs", 0)
WRITABLE = "writable"
FAILURE = "the request has failed"
REPORTED = f"{FAILURE}|has correlation id"
"""A request that fails before it is sent has used up an id, so the next one on its connection may fail too."""


class Killed(BaseException):
    pass


class Topic(NamedTuple):
    """What the target has of a topic."""

    state: str
    end: int
    stable_end: int
    offset: int | None
    retention_ms: str


@contextmanager
def before_each_request(action):
    """Call `action` with the number of each request that this thread is about to send."""
    log, thread, numbers = logging.getLogger("ottla.client.trace"), threading.get_ident(), count(1)

    def intercept(record):
        if record.thread == thread and record.msg.startswith("->"):
            action(next(numbers))
        return False

    level = log.level
    log.setLevel(logging.DEBUG)
    log.addFilter(intercept)
    try:
        yield
    finally:
        log.removeFilter(intercept)
        log.setLevel(level)


def kill_at(wanted, number):
    if number >= wanted:  # a dead process cannot clean up either
        raise Killed


def fail_at(wanted, number):
    if number == wanted:
        raise UnknownServerError(FAILURE)


class Sweep:
    """Promotes the same copy again and again. `expected` is the target after a promotion."""

    def __init__(self, pair, monkeypatch, words, expected):
        self.pair, self.words, self.expected = pair, words, expected
        self.snapshot = pair.target.snapshot()
        self.admin = sync.Admin(pair.target.address)
        self.initial = self.observe()
        self.has_late_commit = False
        change_mirrors = Side.change_mirrors

        async def change_after_a_late_commit(side, changes):
            """Only the final pass over the groups can copy this offset."""
            if not self.has_late_commit:
                self.has_late_commit = True
                commit(pair.source, "billing", 3)
            await change_mirrors(side, changes)

        monkeypatch.setattr(Side, "change_mirrors", change_after_a_late_commit)

    def observe(self):
        keys, admin = list(self.expected), self.admin
        settings = admin.describe_configs([ConfigResource.topic(key.topic) for key in keys])
        ends, stable = (admin.list_offsets(dict.fromkeys(keys, LATEST_TIMESTAMP), level) for level in IsolationLevel)
        offsets = {key: one.offset for key, one in admin.groups.committed("billing").items()}
        found = {}
        for key, own in zip(keys, settings.values(), strict=True):
            state = MirrorMark.parse(own["ottla.mirror"].value).state if "ottla.mirror" in own else WRITABLE
            found[key] = Topic(state, ends[key].offset, stable[key].offset, offsets.get(key), own["retention.ms"].value)
        return found

    def reset(self):
        self.admin.close()
        self.pair.target.restore(self.snapshot)
        self.admin = sync.Admin(self.pair.target.address)
        commit(self.pair.source, "billing", 2)
        self.has_late_commit = False

    def promote(self, action):
        """Return the result, or None after a kill."""
        with before_each_request(action), suppress(Killed):
            return self.pair.try_to_promote(*self.words)
        return None

    def find_steps(self):
        """Return the number of requests, and the first request that meets each state of the target."""
        states = []
        assert self.promote(lambda _: states.append(self.observe())).code == 0
        assert states and self.observe() == self.expected
        self.reset()
        return len(states), [number + 1 for number, state in enumerate(states) if state not in states[:number]]

    def check(self, interrupt, number):
        result = self.promote(partial(interrupt, number))
        found = self.observe()
        is_done = result is not None and not result.code
        has_accepted_a_failure = is_done and "--force" in self.words and re.search(REPORTED, result.err)
        for key, topic in found.items():
            expected = self.expected[key]
            if has_accepted_a_failure and expected.offset is not None:
                expected = expected._replace(offset=topic.offset, retention_ms=topic.retention_ms)
            assert topic.state == WRITABLE or not is_done, f"{key} is still a mirror"
            assert topic.state != WRITABLE or topic == expected, (
                f"{key} is writable too early, after request {number}: {result}"
            )
            assert topic.state != COPYING or topic.end == self.initial[key].end, f"{key} has a marker too early"
        if found == self.initial and not self.has_late_commit:
            return
        if not has_accepted_a_failure:
            repeated = self.pair.try_to_promote(*self.words)
            assert (repeated.code, self.observe()) == (0, self.expected), repeated.err
        self.reset()


def prepare_a_switch(pair):
    pair.copy()
    commit(pair.source, "billing", 1, LOGS)
    return (), {ORDERS: Topic(WRITABLE, 3, 3, 3, "-1"), LOGS: Topic(WRITABLE, 1, 1, 1, "604800000")}


def prepare_an_emergency(pair):
    """`orders` has two open transactions. The source has replaced the last record of `logs`, which gets no offset."""
    transact(pair.source, 7, b"open")
    transact(pair.source, 8, b"open too")
    snapshot = pair.source.snapshot()
    pair.source.produce("logs", "copied")
    pair.copy()
    pair.source.restore(snapshot)
    pair.source.produce("logs", "other")
    commit(pair.source, "billing", 2, LOGS)
    return ("--force",), {ORDERS: Topic(WRITABLE, 7, 7, 3, "-1"), LOGS: Topic(WRITABLE, 2, 2, None, "604800000")}


@pytest.fixture(params=[prepare_a_switch, prepare_an_emergency], ids=["switch", "emergency"])
def sweep(request, orders, monkeypatch):
    monkeypatch.setattr(
        "ottla.toolkit.mirror.side.TOPICS_PER_REQUEST", 1
    )  # each topic's mark changes in a step of its own
    orders.source.create_topic("logs", 1)
    orders.source.produce("logs", "first")
    words, expected = request.param(orders)
    commit(orders.source, "billing", 2)
    with sync.Admin(orders.source.address) as admin:
        admin.alter_configs({ConfigResource.topic("orders"): {"retention.ms": "-1"}})
    sweep = Sweep(orders, monkeypatch, words, expected)
    yield sweep
    sweep.admin.close()


@pytest.mark.slow
def test_a_promotion_that_is_interrupted_at_any_change_is_completed_by_the_next(sweep):
    _, steps = sweep.find_steps()
    assert len(steps) >= 8
    for number in steps[1:]:
        sweep.check(kill_at, number)
        sweep.check(fail_at, number - 1)


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("interrupt", [kill_at, fail_at])
def test_a_promotion_that_is_interrupted_at_any_request_is_completed_by_the_next(sweep, interrupt):
    requests, _ = sweep.find_steps()
    for number in range(1, requests + 1):
        sweep.check(interrupt, number)
