"""Plants a safeguard's fault in a copy of the source, and judges whether its test or simulation catches it.

One copy serves many entries, so Python compiles only the changed file again. The copy comes first in PYTHONPATH, ahead
of a compiled installation, and the processes that a test starts inherit that path.

A failure alone proves little, because a test can fail before it reaches the fault, or because the replacement is broken
code. So the changed file leaves a mark when any process imports it, and the failure's text is checked too.
"""

import os
import re
import shutil
import sys
from contextlib import contextmanager
from functools import partial
from importlib.util import cache_from_source
from pathlib import Path
from subprocess import PIPE, STDOUT, Popen
from tempfile import TemporaryDirectory

from tests.safeguards.catalogue import PACKAGE, ROOT, SEEDS, SIMULATIONS

FAILED_TEST = re.compile(r"^FAILED ", re.MULTILINE)
BROKEN_RULE = re.compile(r"^seed \d+ at \S+ s: Violation: (.*)", re.MULTILINE)
BROKEN_FAULT = re.compile(
    r"NameError|ImportError|UnboundLocalError|SyntaxError|IndentationError"
    r"|syntax error at|could not determine data type"  # from PostgreSQL
    r"|outdated script"  # from a crash sweep
)


class SourceCopy:
    """A copy of the package in `directory`, in which one fault at a time is planted."""

    def __init__(self, directory, package=PACKAGE):
        self._directory = Path(directory)
        self._copy = shutil.copytree(package, self._directory / package.name, ignore=shutil.ignore_patterns("*.so"))

    def why_missed(self, safeguard):
        """Run the entry's test or seeds with its fault. Return None if one fails as expected, and otherwise why not."""
        # In the shared directory, pytest would delete other runs' files before its summary, and end if that fails.
        with TemporaryDirectory(ignore_cleanup_errors=True) as scratch, self.planted(safeguard) as mark:
            output = self.run_python(*_arguments(safeguard, scratch), until=partial(_a_seed_catches, safeguard))
            print(output)
            return judge(safeguard, output, was_imported=mark.exists())

    @contextmanager
    def planted(self, safeguard):
        """Plant the fault, and yield a path that exists once a process has imported the changed file."""
        path = self._copy / safeguard.file
        original = path.read_text(encoding="utf-8")
        with TemporaryDirectory() as directory:
            mark = Path(directory, "imported")
            leave_mark = f"__import__('os').makedirs({str(mark)!r}, exist_ok=True)"
            _write_module(path, f"{safeguard.disabled_in(original)}\n{leave_mark}\n")
            try:
                yield mark
            finally:
                _write_module(path, original)

    def run_python(self, *arguments, until=lambda line: False):
        """Run Python on the copy, and return all that it has printed. End it at a line for which `until` is true."""
        # A test that needs a bucket says so. The others are quicker without one.
        environment = {"OTTLA_TEST_STORE": "database", **os.environ, "PYTHONPATH": str(self._directory)}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)
        command = [sys.executable, *arguments]
        lines = []
        with Popen(command, cwd=ROOT, env=environment, stdout=PIPE, stderr=STDOUT, text=True) as process:
            try:
                for line in process.stdout:
                    lines.append(line)
                    if until(line):
                        break
            finally:
                process.kill()
        return "".join(lines)


def _write_module(path, source):
    path.write_text(source, encoding="utf-8")
    # Python would reuse the bytecode of an earlier version that has the same size and was written in the same second.
    Path(cache_from_source(path)).unlink(missing_ok=True)


def _arguments(safeguard, scratch):
    if safeguard.simulation:
        return ["-m", SIMULATIONS[safeguard.simulation], str(SEEDS[0]), "--count", str(len(SEEDS))]
    options = ["-qx", "--tb=line", "--show-capture=no", "-pno:cacheprovider", f"--basetemp={scratch}"]
    return ["-m", "pytest", *options, f"tests/{safeguard.test}"]


def _a_seed_catches(safeguard, output):
    """A fault can break other rules in other seeds. Only the rule that the entry names counts."""
    return bool(safeguard.simulation) and any(safeguard.failure in rule for rule in BROKEN_RULE.findall(output))


def judge(safeguard, output, was_imported):
    """Return None if `output` shows that the fault was caught, and otherwise why it does not."""
    if not was_imported:
        return "no process has imported the changed file"
    if broken := BROKEN_FAULT.search(output):
        return f"the replacement is broken ({broken[0]}); update `with`"
    if safeguard.simulation:
        if _a_seed_catches(safeguard, output):
            return None
        return f"none of the first {len(SEEDS)} seeds reports {safeguard.failure!r}; write a test for the fault"
    if "TimeLimitExceeded" in output:
        return "the test hangs instead of failing"
    if not FAILED_TEST.search(output):
        return "the test does not fail"
    return None if safeguard.failure in output else f"the test fails, but not with {safeguard.failure!r}"
