"""Stops a pytest run in which a variable of `ottla_env` has been replaced, since the tests could reach a real broker.

A suite may load the developer's settings in a conftest.py, in a module or in a fixture. So the variables are compared
before each step that runs the suite's code. Two changes are meant, and pass: a test may change a variable for itself,
in its body or in a fixture of its own module, and any fixture may point a variable to another test broker.
"""

from __future__ import annotations

import os
import re
from collections.abc import Generator, Mapping
from typing import Any

import pytest

from ottla.testing.embedded import EmbeddedBroker


class VariableGuard:
    """A pytest plugin."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self._set_by_test: dict[str, str | None] = {}
        self._is_in_test = False
        self._test_ports: set[str] = set()
        """The ports of the brokers that fixtures have returned."""

    def _check(self) -> None:
        for name, exported in self._variables.items():
            value = os.environ.get(name)
            is_meant = value in (exported, self._set_by_test.get(name, exported))
            if not is_meant and self._test_ports.isdisjoint(re.findall(r"\d+", value or "")):
                os.environ.update(self._variables)  # for the fixtures' teardown, which may delete topics
                pytest.exit(
                    f"the suite has changed {name}, so its tests would not use the test broker; set the variable only "
                    "if it is missing, as os.environ.setdefault does, or remove it from ottla_env",
                    returncode=pytest.ExitCode.USAGE_ERROR,
                )

    @pytest.hookimpl(trylast=True)
    def pytest_sessionstart(self) -> None:
        self._check()

    def pytest_collectstart(self) -> None:
        self._check()

    def pytest_collection_finish(self) -> None:
        self._check()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        self._set_by_test, self._is_in_test = {}, False
        self._check()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any, None]:
        if not self._is_in_test:  # a test's body may ask for a fixture after it has changed a variable
            self._check()
        outcome = yield
        if outcome.excinfo is None and issubclass(type(broker := outcome.get_result()), EmbeddedBroker):
            self._test_ports.update(re.findall(r":(\d+)", broker.address))
        if fixturedef.scope == "function" and ".py" in fixturedef.baseid:  # a conftest.py's has only its directory
            self._set_by_test = {name: os.environ.get(name) for name in self._variables}

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self) -> None:
        self._check()
        self._is_in_test = True
