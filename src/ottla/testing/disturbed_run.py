"""The part of pytest's plugin for a run with `--ottla-disturb`: checks the option, and sums the run up."""

from typing import Any, Final

import pytest

from ottla.testing.disturbance_names import NONE_HAPPENED, parse_disturbances
from ottla.testing.suite import SUITE

_COUNT: Final = "ottla_disturbance_count"


class DisturbedRun:
    """Under pytest-xdist, each worker counts its own disturbances, and the main process adds them up."""

    def __init__(self, config: pytest.Config) -> None:
        try:
            self._names = parse_disturbances(config.getoption("ottla_disturb"))
        except ValueError as error:
            raise pytest.UsageError(f"--ottla-disturb: {error}") from None
        SUITE.disturbance_count = 0  # `pytest.main` may have run before

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        getattr(session.config, "workeroutput", {})[_COUNT] = SUITE.disturbance_count

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        SUITE.disturbance_count += getattr(node, "workeroutput", {}).get(_COUNT, 0)  # a crashed worker has none

    def pytest_terminal_summary(self, terminalreporter: Any, config: pytest.Config) -> None:
        if not self._names or config.getoption("collectonly"):
            return
        if count := SUITE.disturbance_count:
            terminalreporter.write_line(f"ottla: {count} disturbance{'' if count == 1 else 's'} happened")
        else:
            terminalreporter.write_line(f"ottla: {NONE_HAPPENED}", yellow=True)
