"""After a crash at any call, with or without power, what was acknowledged is there. Some cuts; the soak takes all."""

from functools import partial

import pytest

from tests.server.storage.crashes import at_sampled_cuts, crash, kill_then_cut_power

pytestmark = pytest.mark.slow

STEPS = 60


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("is_power_cut", [False, True], ids=["killed", "power-cut"])
def test_acknowledged_records_survive(seed: int, is_power_cut: bool) -> None:
    at_sampled_cuts(partial(crash, is_power_cut=is_power_cut), seed, STEPS)


@pytest.mark.parametrize("seed", range(4))
def test_records_recovered_after_a_kill_survive_a_power_cut(seed: int) -> None:
    at_sampled_cuts(kill_then_cut_power, seed, STEPS)
