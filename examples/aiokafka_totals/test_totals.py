import asyncio
from collections import Counter
from contextlib import suppress

import pytest
import pytest_asyncio
from totals import sum_charges

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def totals(ottla_broker):
    ottla_broker.create_topic("charges", partitions=3)
    totals = Counter()
    task = asyncio.create_task(sum_charges(ottla_broker.client_config("aiokafka"), totals))
    await ottla_broker.wait_for_stable_group_async("totals")
    yield totals
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@pytest.mark.ottla(disturb="all")
async def test_charges_are_summed(ottla_broker, totals):
    for customer, cents in [("ann", "350"), ("bob", "200"), ("ann", "50")]:
        ottla_broker.produce("charges", cents, key=customer)
    await ottla_broker.wait_for_zero_lag_async("totals")
    assert totals == {"ann": 400, "bob": 200}


async def test_a_broker_crash_loses_nothing(ottla_broker, totals):
    ottla_broker.produce("charges", "350", key="ann")
    await ottla_broker.wait_for_zero_lag_async("totals")
    ottla_broker.restart(crash=True)
    ottla_broker.produce("charges", "50", key="ann")
    await ottla_broker.wait_for_zero_lag_async("totals")
    assert totals == {"ann": 400}
