"""Consume-transform-produce through random aborts and kill -9 of application and broker: output equals input.

All applications run at once on one broker, so that they share its restarts.
"""

import time
from contextlib import ExitStack

import pytest

from tests.interop.transactions.pipelines import (
    SETTINGS,
    Pipelines,
)


@pytest.mark.parametrize("rounds", [1, pytest.param(5, marks=pytest.mark.soak)])
def test_the_committed_output_equals_the_input(start_broker, tmp_path, rounds):
    broker = start_broker(*SETTINGS)
    with ExitStack() as cleanup:
        pipelines = Pipelines(broker.address, tmp_path, cleanup)

        def keep_busy():
            for _ in range(20):
                pipelines.feed(10)
                time.sleep(0.02)

        pipelines.feed(10)
        pipelines.catch_up()
        for _ in range(rounds):
            for failure in (pipelines.kill, lambda: (broker.kill(), broker.start())):
                keep_busy()
                failure()
                pipelines.feed(10)
                pipelines.catch_up()
        for name, application in pipelines.applications.items():
            assert sorted(application.output) == sorted(application.input), name
