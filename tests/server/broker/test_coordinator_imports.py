"""The first request about a group imports the coordinator in steps, so that other clients are served meanwhile."""

import subprocess
import sys

import pytest

from tests.support.pages import ROOT

pytestmark = pytest.mark.slow

PROGRAM = """
import sys
from pathlib import Path
from ottla.server.dialects.kafka.router import Router
from ottla.common.protocol.apis import ApiKey
from tests.server.dialects.kafka.handlers.harness import HandlerHarness

harness, route = HandlerHarness(Path(sys.argv[1])), Router().find(ApiKey[sys.argv[2]])
assert "ottla.server.broker.groups.coordinator" not in sys.modules
counts = [len(sys.modules)]
for wait in route.handle(route.request(), harness.context(route.min_version)):
    counts.append(len(sys.modules))
    if wait is not None:
        harness.store.tickets[-1].settle()
counts.append(len(sys.modules))
assert "ottla.server.broker.groups.coordinator" in sys.modules
print(max(after - before for before, after in zip(counts, counts[1:])))
"""


@pytest.mark.parametrize("api", ["FIND_COORDINATOR", "LIST_GROUPS", "DESCRIBE_GROUPS"])
def test_each_step_imports_only_a_few_modules(tmp_path, api):
    """If this fails, add a module from the middle of the largest step to `GROUP_MODULES`."""
    most_in_one_step = subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path, api], cwd=ROOT)
    assert int(most_in_one_step) <= 20
