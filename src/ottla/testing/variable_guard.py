"""Stops a pytest run in which an address in `ottla_env` has been replaced, since the tests could reach a real broker.

A suite may load the developer's settings in a conftest.py, in a module or in a fixture. So the variables are compared
before each step that runs the suite's code. Two changes are meant, and pass: a test may change a variable for itself,
in its body or in a fixture of its own module, and any fixture may point a variable to another test broker.
"""

import os
import re
from collections.abc import Generator, Mapping
from typing import Any, Final

import pytest

from ottla.testing.embedded import started_addresses

_ADDRESS: Final = re.compile(r"(?:[\w.-]+|\[[\da-f:]+\]):\d+\b")
_CREDENTIALS: Final = re.compile(r"://[^\s,;/?]*@")
_HOST: Final = r"(?:[\w.-]+|\[[\da-f:]+\])(?::\d+)?"
_LIST_OF_HOSTS: Final = re.compile(rf"{_HOST}(, *{_HOST})+")


class VariableGuard:
    """A pytest plugin."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self._set_by_fixtures: dict[object, dict[str, str | None]] = {}
        """The values that each active fixture of the test's own module has left."""
        self._is_in_test = False

    def _check(self) -> None:
        for name, exported in self._variables.items():
            value = os.environ.get(name)
            is_meant = value == exported or any(value == left[name] for left in self._set_by_fixtures.values())
            if not is_meant and not _names_test_broker(value):
                os.environ.update(self._variables)  # for the fixtures' teardown, which may delete topics
                pytest.exit(
                    f"the suite has changed {name}, so its tests would not use the test broker; set the variable only "
                    "if it is missing, as os.environ.setdefault does, or remove it from ottla_env. "
                    "To change it for a test, do so in that test or in a fixture of its own module",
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
        self._is_in_test = False
        self._check()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any) -> Generator[None, Any]:
        if not self._is_in_test:  # a test's body may ask for a fixture after it has changed a variable
            self._check()
        yield
        is_of_module = ".py" in fixturedef.baseid  # a conftest.py's has only its directory
        if is_of_module and fixturedef.scope in ("function", "class", "module"):
            self._set_by_fixtures[fixturedef] = {name: os.environ.get(name) for name in self._variables}

    def pytest_fixture_post_finalizer(self, fixturedef: Any) -> None:
        self._set_by_fixtures.pop(fixturedef, None)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self) -> None:
        self._check()
        self._is_in_test = True


def _names_test_broker(value: str | None) -> bool:
    """Return whether all addresses in a value are those of test brokers. A value without any may have just the port.

    Another host with the same port does not count, since a test broker may have the usual port 9092.
    """
    spellings: set[str] = set()
    for address in _ADDRESS.findall(" ".join(started_addresses.copy()).lower()):
        port = address.rpartition(":")[2]
        spellings |= {address, port, f"localhost:{port}", f"127.0.0.1:{port}"}
    text = _CREDENTIALS.sub("://", (value or "").lower())
    if addresses := _ADDRESS.findall(text):
        if _LIST_OF_HOSTS.fullmatch(text):  # a host without a port is an address too, since most clients add 9092
            addresses = text.replace(",", " ").split()
        return spellings.issuperset(addresses)
    return not spellings.isdisjoint(re.findall(r"\d+", text))
