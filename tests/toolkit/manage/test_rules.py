"""The checks that the commands and the console make before a change that could lose data."""

import pytest

from ottla.client import Admin, Producer, ProducerSettings
from ottla.common.inputs.doubts import Refusal
from ottla.errors import InvalidTxnState
from ottla.toolkit.manage.rules import abort_transaction, check_topic_settings
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged


@pytest.mark.parametrize(
    "change", [{"cleanup.policy": "compact"}, {"retention.ms": "86400000"}, {"retention.bytes": None}], ids=str
)
def test_the_state_of_share_groups_may_neither_expire_nor_be_compacted(change):
    safe = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
    check_topic_settings("__share_group_state", safe)
    with pytest.raises(Refusal, match=f"without {next(iter(change))}="):
        check_topic_settings("__share_group_state", safe | change)


@staged
async def test_an_abort_that_was_meant_for_an_earlier_transaction_spares_the_open_one(script):
    await script.fill("t", 0)
    settings = ProducerSettings(transactional_id="x")
    async with Admin(PLAIN_ADDRESS) as admin, Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop) as producer:
        async with producer.transaction():
            await producer.send_and_wait("t", b"earlier")
            started_ms = (await admin.transactions.describe("x")).start_time_ms
        async with producer.transaction():
            await producer.send_and_wait("t", b"open")
            with pytest.raises(InvalidTxnState, match="has already ended"):
                await abort_transaction(admin, "x", started_ms)
