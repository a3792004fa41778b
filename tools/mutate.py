"""Plant small faults in source files with mutmut, and print those that no test notices. This is `make mutate`.

Mutated code can delete the wrong directory or signal the wrong process. So mutmut works on a copy of the project, in a
bubblewrap sandbox with its own processes, network and /tmp, where everything else is read-only.
"""

import argparse
import hashlib
import json
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

ROOT: Final = Path(__file__).resolve().parents[1]
SOURCE: Final = Path("src/ottla")
READ_BY_TESTS: Final = ["benchmarks", "contrib", "docs", "examples", "tools", "README.md"]

SETTINGS: Final = {
    "source_paths": ["src"],
    "also_copy": READ_BY_TESTS,
    "process_isolation": "forkserver",  # tests leave threads behind, which a forked worker would lack
    "pytest_add_cli_args": ["-p", "no:cacheprovider", "-p", "tools.mutate"],
    "use_git_change_detection": False,
    "timeout_multiplier": 3,
    "timeout_constant": 10,
    # The wording of messages decides nothing, and most faults with None or a missing argument are found by mypy.
    "disable_mutation_types": ["string", "argument"],
    "do_not_mutate_patterns": [r"_log\.\w+\(", r"^\s*assert "],
}


# `mutmut show` takes one name, and each start of mutmut costs seconds.
SHOW_ALL: Final = """
import sys
from mutmut.__main__ import cli
for name in sys.argv[1:]:
    cli(["show", name], standalone_mode=False)
"""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the fastest tests first, because the first failure ends a mutant's run. mutmut's pytest loads this hook."""
    statistics = Path("mutmut-stats.json")
    if statistics.exists():
        seconds = json.loads(statistics.read_text())["duration_by_test"]
        items.sort(key=lambda item: seconds.get(item.nodeid, 0))


def nearest_tests(file: Path) -> Path:
    """Return the directory of tests that mirrors the file's package, or that of the nearest package above it."""
    packages = file.relative_to(SOURCE).parents
    return next(tests for package in packages if (ROOT / (tests := "tests" / package)).is_dir())


def copy_project(directory: Path, files: list[Path], tests: list[Path]) -> None:
    # Python never looks again at an entry of its path that was missing at its start, and would import the originals.
    (directory / "mutants/src").mkdir(parents=True)
    for name in ("src", "tests", *READ_BY_TESTS):
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
        else:
            shutil.copy(ROOT / name, directory)
    selection = {"only_mutate": files, "pytest_add_cli_args_test_selection": tests}
    lines = [f"{key} = {json.dumps(value, default=str)}" for key, value in (SETTINGS | selection).items()]
    project = (ROOT / "pyproject.toml").read_text()
    (directory / "pyproject.toml").write_text("\n".join([project, "[tool.mutmut]", *lines, ""]))


def sandboxed_python(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    sandbox = [
        *("bwrap", "--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc", "--tmpfs", "/tmp"),
        *("--ro-bind", ROOT, ROOT, "--ro-bind", sys.prefix, sys.prefix),  # they may be in /tmp
        *("--bind", directory, directory, "--chdir", directory),
        *("--unshare-net", "--unshare-pid", "--die-with-parent"),
        "--new-session",  # a signal to its process group would otherwise reach `make` too
        *("--setenv", "PYTHONPATH", directory / "mutants/src"),  # for the brokers that tests start
    ]
    command = [*sandbox, sys.executable, *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def mutmut(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    return sandboxed_python(directory, "-m", "mutmut", *arguments)


def read_results(directory: Path) -> dict[str, str]:
    """Return the status of each mutant, by its name."""
    lines = mutmut(directory, "results", "--all", "true").stdout.splitlines()
    return dict(line.strip().split(": ") for line in lines if "__mutmut_" in line)


def draw_sample(names: set[str], count: int | None) -> list[str]:
    """Choose by a hash of the names, so that a run with more tests tries the same mutants."""
    return sorted(names, key=lambda name: hashlib.sha256(name.encode()).digest())[:count]


def named_in(report: Path) -> set[str]:
    return set(re.findall(r"\S+__mutmut_\d+", report.read_text()))


def describe(directory: Path, names: list[str]) -> str:
    diff = sandboxed_python(directory, "-c", SHOW_ALL, *names).stdout.splitlines()
    return "\n".join(line for line in diff if not line.startswith(("---", "+++", "@@")))


def fail(run: subprocess.CompletedProcess[str]) -> int:
    print(run.stdout[-10_000:], file=sys.stderr)
    print("mutmut failed; the tests must pass without a mutant", file=sys.stderr)
    return 1


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="+", type=Path, help=f"source files in {SOURCE}")
    parser.add_argument("--tests", nargs="+", type=Path, help="by default, the tests of the files' packages")
    parser.add_argument("--sample", type=int, help="try only this many mutants")
    parser.add_argument("--again", type=Path, metavar="REPORT", help="try only the mutants that an earlier run printed")
    parser.add_argument("--workers", default="2")
    options = parser.parse_args()
    for file in options.files:
        if not (file.is_relative_to(SOURCE) and (ROOT / file).is_file()):
            parser.error(f"{file} is not a file in {SOURCE}")
    if shutil.which("bwrap") is None:
        parser.error("bwrap is not installed; Debian's package is bubblewrap")
    return options


def try_mutants(directory: Path, options: argparse.Namespace) -> int:
    copy_project(directory, options.files, options.tests or sorted({nearest_tests(file) for file in options.files}))

    print("Finding the tests of each function", file=sys.stderr)
    # mutmut has no command that only makes the mutants. This one makes them, and then fails to find one named "none".
    preparation = mutmut(directory, "run", "--max-children", options.workers, "none")
    if not (directory / "mutants/mutmut-stats.json").exists():
        return fail(preparation)

    candidates = set(read_results(directory))
    if options.again:
        candidates &= named_in(options.again)
    sample = draw_sample(candidates, options.sample)
    if not sample:  # without a name, mutmut would try them all
        print("There is no mutant to try", file=sys.stderr)
        return 1

    print(f"Trying {len(sample)} mutants", file=sys.stderr)
    run = mutmut(directory, "run", "--max-children", options.workers, *sample)
    if run.returncode:
        return fail(run)

    results = read_results(directory)
    # A timeout is printed too: on a busy machine, it may be a survivor whose tests were slow.
    unnoticed = sorted(name for name in sample if results[name] != "killed")
    print(describe(directory, unnoticed))
    counts = Counter(results[name] for name in sample)
    summary = ", ".join(f"{count} {status}" for status, count in counts.most_common())
    print(f"{len(sample)} of {len(results)} mutants: {summary}")
    return 1 if unnoticed else 0


def main() -> int:
    options = parse_arguments()
    build = ROOT / "build"
    build.mkdir(exist_ok=True)
    with TemporaryDirectory(prefix="mutate-", dir=build) as directory:
        return try_mutants(Path(directory), options)


if __name__ == "__main__":
    sys.exit(main())
