"""Run the examples, the manual's code and the public tests of earlier releases on the current code.

    python -m tests.released [--all] [PYTEST_ARGUMENT ...]

Without --all, only the latest release is run. A test or page that is unchanged in the working tree, or in a later
release, is left out, because it is run there.
"""

import argparse
import gc
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

import pytest

from tests.released.history import COMMITS, LATEST, ROOT, MissingHistory, extract, facts_of
from tests.released.selection import Suite

HERE = Path(__file__).parent
OTHER_SUITES = tuple(
    f"tests/{name}/" for name in ("cluster", "install", "interop", "released", "safeguards", "windows")
)
WITHOUT_PLUGINS = ("-pno:asyncio", "-pno:fakefs", "-pno:time_machine")  # the first releases did not have them
PAGE_TEST = "test_what_a_page_shows_works"  # has one case for each page of the manual


def public_names(version):
    names = facts_of(HERE / version)["python"]
    return {name.replace(":", ".") for name in names} | {name.partition(":")[0] for name in names}


def select(release, public, later):
    """Remove the tests of `release` that are internal or unchanged in a `later` suite; return pytest's arguments."""
    internal = release.internal(public)
    known = {fingerprint for suite in later for fingerprint in suite.fingerprints.values()}
    tests = [
        test
        for test in release.tests
        if test not in internal
        and not release.name_of(test).startswith(OTHER_SUITES)
        and (test.node.name == PAGE_TEST or release.fingerprints[test] not in known)
        and release.exercises_ottla(test)
    ]
    later_code = [code for suite in later for code in suite.pages.values()]  # under any name, since pages move
    unchanged_pages = [page for page, code in release.pages.items() if code in later_code]
    for statement in internal:  # it is not run, so it cannot stand in for the same test of an earlier release
        release.fingerprints.pop(statement, None)
    release.rewrite(without=internal | set(release.tests) - set(tests))
    return sorted({release.name_of(test).partition("::")[0] for test in tests}) + [
        f"--deselect={release.name_of(test)}[{page}]"
        for test in tests
        if test.node.name == PAGE_TEST
        for page in unchanged_pages
    ]


def run(directory, arguments, wrong_results):
    """Run pytest in a release's tree, and tell whether only the tests that `wrong_results` lists failed."""
    shutil.rmtree(directory / "src")  # nothing may import the release's own code
    shutil.copy(HERE / "release_conftest.py", directory / "conftest.py")
    shutil.copy(ROOT / "tests/support/tar_filter.py", directory)
    (directory / "wrong_results.json").write_text(json.dumps(wrong_results))
    paths = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, paths))}
    command = [sys.executable, "-m", "pytest", "-q", "-otmp_path_retention_policy=failed", *WITHOUT_PLUGINS, *arguments]
    status = subprocess.run(command, cwd=directory, env=environment, check=False).returncode
    return status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)


def main():
    parser = argparse.ArgumentParser(usage=__doc__, allow_abbrev=False)
    parser.add_argument("--all", action="store_true", help="run every release")
    options, for_pytest = parser.parse_known_args()
    wrong_results = tomllib.loads((HERE / "wrong_results.toml").read_text(encoding="utf-8"))
    gc.disable()  # collections over the syntax trees would double the time to read them
    later, failed = [Suite(ROOT)], []
    for version in COMMITS if options.all else [LATEST]:
        print(f"ottla: the programs of release {version}", flush=True)
        with tempfile.TemporaryDirectory(prefix=f"ottla-{version}-") as folder:
            directory = Path(folder)
            try:
                extract(version, directory)
            except MissingHistory as error:
                sys.exit(f"ottla: {error}")
            release = Suite(directory)
            selected = select(release, public_names(version), later)
            if selected and not run(directory, selected + for_pytest, wrong_results.get(version, {})):
                failed.append(version)
        later.append(release)
    if failed:
        sys.exit(
            f"ottla: programs of {' and '.join(failed)} fail. Restore the behaviour, "
            "or list the wrong result that a test relied on in tests/released/wrong_results.toml"
        )


if __name__ == "__main__":
    main()
