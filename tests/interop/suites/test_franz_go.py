"""franz-go's integration tests. `KGO_TEST_RECORDS=500000` gives the three ETL tests their full length."""

import os

import pytest

from tests.interop.brokers import ROOT, make_broker
from tests.interop.suites.outcomes import read_allowed
from tests.support.process import ServerProcess

pytestmark = pytest.mark.suites

PROGRAM = ROOT / ".cache/interop/franz-tests"
SETTINGS = ("group.share.delivery.count.limit=10", "share.coordinator.state.topic.num.partitions=5")
"""As in franz-go's own CI."""
FIRST = "TestClient_ProduceLargeMessages"
"""A short test that runs before the parallel ones. Some rely on an earlier test to detect the broker's features."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    started = make_broker(tmp_path_factory.mktemp("broker"), *SETTINGS)
    started.start()
    yield started
    started.stop()


@pytest.mark.parametrize("name", read_allowed("franz-go"))
def test_franz_go(broker, tmp_path, name):
    environment = {"KGO_TEST_RECORDS": "20000", **os.environ, "KGO_SEEDS": broker.address, "KGO_TEST_RF": "1"}
    command = [PROGRAM, "-test.v", "-test.parallel=8", f"-test.run=^({FIRST}|{name})$"]
    with ServerProcess(command, tmp_path / "log", env=environment) as test:
        status = test.process.wait()
    results = [line.strip() for line in test.printed.splitlines() if line.lstrip().startswith("--- ")]
    assert status == 0, test.printed[-4000:]
    assert f"--- PASS: {name} " in test.printed, results
    # Tests skip themselves when the broker lacks a feature.
    assert {line.split()[1] for line in results} == {"PASS:"}, results
