"""Copied into a release's tree as its top `conftest.py`."""

import json
import sys
from functools import partial

import pytest

pytest_plugins = ["tar_filter"]

WARNING = "ottla: warning: "
NOT_RUN = "Not run: "


def pytest_collection_modifyitems(config, items):
    """Expect the failures that `wrong_results.toml` lists."""
    wrong_results = json.loads((config.rootpath / "wrong_results.json").read_text())
    for item in items:
        for result, tests in wrong_results.items():
            if item.nodeid in tests or item.nodeid.partition("[")[0] in tests:
                is_run = not result.startswith(NOT_RUN)
                item.add_marker(pytest.mark.xfail(reason=result, strict=item.nodeid in tests, run=is_run))


def pytest_collection_finish():
    """Adapt the harness that follows the manual."""
    for pages in filter(None, map(sys.modules.get, ("tests.support.pages", "tests.pages"))):
        pages.check_is_taken = lambda block: None  # the test that a block is left to may have been removed
        pages.is_like = partial(is_like_but_for_new_warnings, pages.is_like)


def is_like_but_for_new_warnings(is_like, shown, seen):
    """A warning is how a later release reports a doubt without breaking a program."""
    if not any(line.startswith(WARNING) for line in shown):
        seen = [line for line in seen if not line.startswith(WARNING)]
    return is_like(shown, seen)
