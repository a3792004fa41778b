"""Each safeguard against lost, skipped or repeated records, or unauthorized access, has a test that fails without it.

The tables beside this file list them as `[FILE."what it ensures"]`, with FILE in `src/ottla/`, and these keys:

    replace  a text that occurs exactly once in the file
    with     what disables the safeguard in its place
    test     the one test that must then fail, in `tests/`
    failure  optional: a text that this failure must contain
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import pytest

from tests.support.pages import ROOT

BROKEN_REPLACEMENT = r"NameError|ImportError|UnboundLocalError|syntax error at|could not determine data type"


class Safeguard(NamedTuple):
    file: str
    name: str
    text: str
    replacement: str
    test: str
    failure: str

    def __str__(self):
        return f"{self.file}: {self.name}"

    @property
    def source(self):
        return (ROOT / "src/ottla" / self.file).read_text(encoding="utf-8")

    @property
    def test_exists(self):
        file, *_, function = self.test.partition("[")[0].split("::")
        path = ROOT / "tests" / file
        return path.exists() and f"def {function}(" in path.read_text(encoding="utf-8")


SAFEGUARDS = [
    Safeguard(file, name, entry["replace"], entry["with"], entry["test"], entry.get("failure", ""))
    for table in sorted(Path(__file__).parent.glob("*.toml"))
    for file, entries in tomllib.loads(table.read_text(encoding="utf-8")).items()
    for name, entry in entries.items()
]


def test_each_text_occurs_exactly_once():
    """If you have rewritten a safeguard, adapt its entry, and run it with `-m soak -k FILE`."""
    assert [str(one) for one in SAFEGUARDS if one.source.count(one.text) != 1] == []


def test_each_test_exists():
    assert [one.test for one in SAFEGUARDS if not one.test_exists] == []


@pytest.mark.soak
@pytest.mark.parametrize("safeguard", SAFEGUARDS, ids=str)
def test_its_test_fails_without(safeguard, tmp_path):
    copy = shutil.copytree(ROOT / "src/ottla", tmp_path / "ottla", ignore=shutil.ignore_patterns("*.so"))
    changed = safeguard.source.replace(safeguard.text, safeguard.replacement)
    compile(changed, safeguard.file, "exec")
    (copy / safeguard.file).write_text(changed, encoding="utf-8")

    options = ["-qx", "--tb=line", "--show-capture=no", "-p", "no:cacheprovider"]
    # A test that needs a bucket says so. The others are quicker without one.
    environment = {"OTTLA_TEST_STORE": "database", **os.environ, "PYTHONPATH": str(tmp_path)}
    # In the shared directory, pytest would delete other runs' files before its summary, and end if that fails.
    with TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        command = [sys.executable, "-m", "pytest", *options, f"--basetemp={directory}", f"tests/{safeguard.test}"]
        run = subprocess.run(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    shutil.rmtree(copy)

    output = run.stdout
    print(output)
    assert "\nFAILED " in output, "the test does not notice that the safeguard is disabled"
    assert safeguard.failure in output and not re.search(BROKEN_REPLACEMENT, output), "it fails for another reason"
