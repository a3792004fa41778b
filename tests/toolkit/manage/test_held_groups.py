"""Which groups an open transaction holds back."""

from contextlib import ExitStack

import pytest

from ottla.client import ProducerSettings, TopicPartition, sync
from ottla.toolkit.manage import lag_causes
from ottla.toolkit.manage.lag_causes import STUCK_MS, find_held_groups
from ottla.toolkit.manage.rules import abort_transaction
from ottla.toolkit.manage.unread import measure_all_groups
from tests.cli.harness import Ottla
from tests.support.polling import wait_until

POSITIONS = {"slow": 0, "at-marker": 1, "reached": 2, "passed": 3, "idle": 2, "new": None}


@pytest.fixture
def admin(ottla_broker, monkeypatch):
    """The log has a committed record, its marker and an open transaction. All groups but `idle` are running."""
    monkeypatch.setattr("ottla.toolkit.manage.lag_causes.MAX_SECONDS", 60)
    ottla_broker.create_topic("t", partitions=1)
    with ExitStack() as stack:
        admin = stack.enter_context(sync.Admin(ottla_broker.address))
        settings = ProducerSettings(transactional_id="till", transaction_timeout_ms=600_000)
        writer = stack.enter_context(sync.Producer(ottla_broker.address, settings=settings))
        with writer.transaction():
            writer.send("t", b"committed")
        writer.begin_transaction()
        writer.send_and_wait("t", b"open")
        for name, offset in POSITIONS.items():
            if offset is not None:
                admin.groups.commit(name, {TopicPartition("t", 0): offset})
            if name != "idle":
                reader = stack.enter_context(sync.Consumer(ottla_broker.address, group=name, enable_auto_commit=False))
                reader.subscribe("t")
                wait_until(lambda reader=reader: reader.next_batch(50) or reader.assignment)
        yield admin


def test_a_group_is_stuck_once_it_has_run_up_to_an_old_transaction(ottla_broker, admin):
    measured = admin.call(measure_all_groups)

    def stuck_at(now_ms):
        held = admin.call(lambda it: find_held_groups(it, measured, now_ms))
        return {name: causes[0].is_stuck for name, causes in held.items() if causes}

    started_ms = admin.transactions.describe("till").start_time_ms
    assert stuck_at(started_ms + STUCK_MS) == dict.fromkeys(["slow", "at-marker", "reached", "idle"], False)
    ottla_broker.clear_requests()
    stuck = stuck_at(started_ms + STUCK_MS + 1)
    assert stuck == {"slow": False, "idle": False, "at-marker": True, "reached": True, "new": True}
    for api in ("DescribeProducers", "ListTransactions", "DescribeTransactions"):
        assert len(ottla_broker.requests(api)) == 1


def test_a_transaction_that_ends_during_the_lookup_holds_nobody_back(admin, monkeypatch):
    find_owners = lag_causes._find_owners

    async def after_an_abort(client, starts):
        await abort_transaction(client, "till", (await client.transactions.describe("till")).start_time_ms)
        return await find_owners(client, starts)

    monkeypatch.setattr(lag_causes, "_find_owners", after_an_abort)
    measured = admin.call(measure_all_groups)
    assert not any(admin.call(lambda it: find_held_groups(it, measured, 0)).values())


def test_the_list_of_lags_names_the_transaction(ottla_broker, admin, capsys, monkeypatch):
    result = Ottla(capsys, monkeypatch)("groups", "list", "--lag", "-b", ottla_broker.address)
    assert "group 'reached': the transaction 'till' has been open for" in result.err
    assert (result.code, "'passed'" in result.err) == (0, False)
