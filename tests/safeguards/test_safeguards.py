"""Each safeguard in the catalogue has a test or a simulation that fails without it."""

import pytest

from tests.safeguards.catalogue import read_catalogue, why_outdated
from tests.safeguards.runner import SourceCopy

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]  # enough for the test that an entry runs, or all seeds


@pytest.fixture(scope="session")
def source_copy(tmp_path_factory):
    return SourceCopy(tmp_path_factory.mktemp("source"))


@pytest.mark.parametrize("safeguard", read_catalogue(), ids=str)
def test_its_fault_is_caught(safeguard, source_copy):
    if reason := why_outdated(safeguard) or source_copy.why_missed(safeguard):
        pytest.fail(f"{safeguard.place}: {reason}", pytrace=False)
