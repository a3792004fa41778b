"""Transactions stay atomic through power cuts, kill -9 and unreliable peers; the checker notices when they do not."""

import asyncio
from contextlib import ExitStack

import pytest

from ottla.model import OFFSETS_TOPIC, TRANSACTION_TOPIC
from ottla.server.broker.runtime.shards import ShardLog
from ottla.server.broker.transactions import shard, transitions
from ottla.server.broker.transactions.state import Status
from tests.server.broker.transactions.harness import SETTINGS, Restartable, SimulatedBroker, simulate
from tests.server.broker.transactions.history import COMMITTED, History
from tests.support.process import started

pytestmark = pytest.mark.slow


class BrokerProcess(Restartable):
    """Its failures are SIGKILL."""

    def __init__(self, directory, flush_policy):
        super().__init__()
        settings = {**SETTINGS, "ottla.flush.policy": flush_policy}
        self._arguments = (directory, *(f"{name}={value}" for name, value in settings.items()))
        self._running = ExitStack()

    async def start(self):
        self.address = self._running.enter_context(started(*self._arguments)).address

    async def stop(self):
        self._running.close()


class UnreliableCluster(SimulatedBroker):
    """Peer calls and replies are delayed, repeated and dropped. A failure moves a shard to a new leader epoch."""

    def __init__(self, seed):
        super().__init__(seed)
        self.on_verify = self.on_markers = self._send
        self._epoch = 0

    def _send(self, call, reply, may_be_late):
        later = asyncio.get_running_loop().call_later
        match self.rng.randrange(20):
            case 0:
                pass
            case 1:
                call(lambda _: None)
            case 2:
                later(self.rng.uniform(0, 3), call, reply)
            case 3:
                call(lambda result: later(self.rng.uniform(0, 15), reply, result))
            case 4 | 5:
                call(reply)
                call(reply)
            case 6 | 7 if may_be_late:
                call(reply)
                later(self.rng.uniform(0, 15), call, reply)
            case _:
                call(reply)

    async def fail(self):
        shards = self.server.broker.coordinators.shards_of(self.rng.choice((OFFSETS_TOPIC, TRANSACTION_TOPIC)))
        partition = self.rng.randrange(shards.partition_count)
        shards.unload(partition)
        await asyncio.sleep(0.05)
        self._epoch += 1
        shards.load(partition, self._epoch)


async def record(failures, kind, *arguments):
    async with kind(*arguments) as broker:
        return await History(broker).run(failures)


def assert_atomic(history, failures):
    assert history.violations == []
    assert sum(attempt.outcome == COMMITTED for attempt in history.attempts) >= failures // 2


@pytest.mark.parametrize("kind", [SimulatedBroker, UnreliableCluster], ids=["power cuts", "unreliable peers"])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 20))])
def test_transactions_are_atomic(kind, seed):
    """Covers restarts inside a transaction and directly after EndTxn (KAFKA-19999, KAFKA-9749)."""
    history = simulate(record(25, kind, seed))
    assert_atomic(history, 25)
    assert history.zombies


@pytest.mark.parametrize("flush_policy", ["fsync", "os"])
@pytest.mark.parametrize("kills", [2, pytest.param(100, marks=pytest.mark.soak)])
def test_transactions_are_atomic_through_sigkill(tmp_path, flush_policy, kills):
    assert_atomic(asyncio.run(record(kills, BrokerProcess, tmp_path, flush_policy)), kills)


def finds(*kinds):
    histories = (simulate(record(5, SimulatedBroker, seed)) for seed in range(20))
    return any(kind in kinds for history in histories for kind, _ in history.violations)


def test_the_checker_fails_without_fencing(monkeypatch):
    check = transitions.check_producer
    monkeypatch.setattr(transitions, "check_producer", lambda current, _: check(current, current.producer))
    assert finds("accepted zombie")
    assert finds("aborted read")


def test_the_checker_fails_without_completion_after_restart(monkeypatch):
    monkeypatch.setattr(shard, "ACTIVE", {Status.ONGOING})
    assert finds("lost commit", "partial transaction")


def test_the_checker_fails_without_waiting_for_durability(monkeypatch):
    monkeypatch.setattr(ShardLog, "wait_durable", lambda self: iter(()))
    assert finds("lost commit", "partial transaction", "hanging transaction")
