"""Plant small faults in source files with mutmut, and print those that no test notices. This is `make mutate`.

Mutated code can delete the wrong directory or signal the wrong process. So mutmut works on a copy of the project, in a
bubblewrap sandbox with its own processes, network and /tmp, where everything else is read-only.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
SOURCE: Final = Path("src/ottla")
READ_BY_TESTS: Final = ["benchmarks", "contrib", "docs", "examples", "tools", "README.md"]
NOTICED: Final = ("killed", "timeout", "segfault")

SETTINGS: Final = {
    "source_paths": ["src"],
    "also_copy": READ_BY_TESTS,
    "process_isolation": "forkserver",  # tests leave threads behind, which a forked worker would lack
    "pytest_add_cli_args": ["-p", "no:cacheprovider"],
    "use_git_change_detection": False,
    "timeout_multiplier": 3,
    "timeout_constant": 10,
    # The wording of messages decides nothing, and most faults with None or a missing argument are found by mypy.
    "disable_mutation_types": ["string", "argument"],
    "do_not_mutate_patterns": [r"_log\.\w+\(", r"^\s*assert "],
}


def nearest_tests(file: Path) -> Path:
    """Return the directory of tests that mirrors the file's package, or that of the nearest package above it."""
    packages = file.relative_to(SOURCE).parents
    return next(tests for package in packages if (ROOT / (tests := "tests" / package)).is_dir())


def copy_project(directory: Path, files: list[Path], tests: list[Path]) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for name in ("src", "tests", *READ_BY_TESTS):
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
        else:
            shutil.copy(ROOT / name, directory)
    selection = {"only_mutate": files, "pytest_add_cli_args_test_selection": tests}
    lines = [f"{key} = {json.dumps(value, default=str)}" for key, value in (SETTINGS | selection).items()]
    project = (ROOT / "pyproject.toml").read_text()
    (directory / "pyproject.toml").write_text("\n".join([project, "[tool.mutmut]", *lines, ""]))


def mutmut(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    sandbox = [
        *("bwrap", "--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc", "--tmpfs", "/tmp"),
        *("--ro-bind", ROOT, ROOT, "--ro-bind", sys.prefix, sys.prefix),  # they may be in /tmp
        *("--bind", directory, directory, "--chdir", directory),
        *("--unshare-net", "--unshare-pid", "--die-with-parent"),
        *("--setenv", "PYTHONPATH", directory / "mutants/src"),  # for the brokers that tests start
    ]
    command = [*sandbox, sys.executable, "-m", "mutmut", *arguments]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


def read_results(directory: Path) -> dict[str, str]:
    """Return the status of each mutant, by its name."""
    lines = mutmut(directory, "results", "--all", "true").stdout.splitlines()
    return dict(line.strip().split(": ") for line in lines if "__mutmut_" in line)


def draw_sample(names: list[str], count: int | None) -> list[str]:
    """Choose by a hash of the names, so that a run with more tests tries the same mutants."""
    return sorted(names, key=lambda name: hashlib.sha256(name.encode()).digest())[:count]


def describe(directory: Path, name: str) -> str:
    diff = mutmut(directory, "show", name).stdout.splitlines()
    return "\n".join(line for line in diff if not line.startswith(("---", "+++", "@@")))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", nargs="+", type=Path, help=f"source files in {SOURCE}")
    parser.add_argument("--tests", nargs="+", type=Path, help="by default, the tests of the files' packages")
    parser.add_argument("--sample", type=int, help="try only this many mutants")
    parser.add_argument("--workers", default="2")
    options = parser.parse_args()
    for file in options.files:
        if not (file.is_relative_to(SOURCE) and (ROOT / file).is_file()):
            parser.error(f"{file} is not a file in {SOURCE}")
    if shutil.which("bwrap") is None:
        parser.error("bwrap is not installed; Debian's package is bubblewrap")
    return options


def main() -> int:
    options = parse_arguments()
    directory = ROOT / "build/mutate"
    copy_project(directory, options.files, options.tests or sorted({nearest_tests(file) for file in options.files}))

    print("Finding the tests of each function", file=sys.stderr)
    mutmut(
        directory, "run", "none"
    )  # mutmut has no command that only makes the mutants; this one then finds none to try
    sample = draw_sample(list(read_results(directory)), options.sample)
    print(f"Trying {len(sample)} mutants", file=sys.stderr)
    run = mutmut(directory, "run", "--max-children", options.workers, *sample)
    if run.returncode:
        print(run.stdout[-10_000:], "mutmut failed; the tests must pass without a mutant", sep="\n", file=sys.stderr)
        return 1

    results = read_results(directory)
    unnoticed = sorted(name for name in sample if results[name] not in NOTICED)
    for name in unnoticed:
        print(describe(directory, name))
    counts = Counter(results[name] for name in sample)
    print(
        f"{len(sample)} of {len(results)} mutants:", ", ".join(f"{count} {status}" for status, count in counts.items())
    )
    return 1 if unnoticed else 0


if __name__ == "__main__":
    sys.exit(main())
