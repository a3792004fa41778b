"""A pytest plugin that selects the tests for Windows. tests/conftest.py loads it there."""

import ctypes
from fnmatch import fnmatchcase

import pytest

from ottla.testing.memory import MemoryFileSystem

IS_WINE = hasattr(ctypes.WinDLL("ntdll"), "wine_get_version")

PATHS = """
    tests/windows
    tests/testing/test_clients.py
    tests/testing/test_embedded.py
"""
"""What `pytest` runs without arguments."""

LEFT_OUT = {}
"""Patterns of test ids, by the reason why they cannot run."""


def pytest_configure(config):
    if IS_WINE:
        config.pluginmanager.import_plugin("tests.windows.wine")
    if config.args_source is pytest.Config.ArgsSource.TESTPATHS:
        config.args = PATHS.split()


@pytest.fixture(autouse=True)
def real_files_only(monkeypatch):
    """Tests on the simulated disk show nothing about Windows, and they spell their paths as on Linux."""
    monkeypatch.setattr(MemoryFileSystem, "__init__", lambda *_, **__: pytest.skip("it uses the simulated disk"))


def pytest_collection_modifyitems(items):
    for reason, patterns in LEFT_OUT.items():
        for item in items:
            if any(fnmatchcase(item.nodeid, f"*{pattern}*") for pattern in patterns):
                item.add_marker(pytest.mark.skip(reason=reason))
