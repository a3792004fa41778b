"""Shared test code lives in harness modules and `tests/support/`."""

import re
from pathlib import Path

TESTS = Path(__file__).parents[1]
FORBIDDEN = re.compile(r"^\s*(?:from|import) (?:benchmarks\b|tests\S*(?:\.| import )test_).*", re.MULTILINE)


def test_tests_import_neither_other_tests_nor_benchmarks():
    assert [f"{path}: {line}" for path in TESTS.rglob("*.py") for line in FORBIDDEN.findall(path.read_text())] == []
