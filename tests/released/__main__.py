"""Run the examples, the manual's code and the tests of earlier releases on the current code.

    python -m tests.released [--all] [PYTEST_ARGUMENT ...]

Without --all, only the latest release is run. A test or page that is unchanged in the working tree, or in a later
release, is left out, because it is run there.

A release's *public* tests use only names that the release offered, so each must pass. Its *private* tests also use
internal names, such as a harness that builds a broker from its parts. They check the same behaviour, but internal names
may change. So the private tests of the latest release get a run of their own, which skips and counts those that need
a name that is gone. The private tests of older releases are not run.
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
OF_REPOSITORY = "tests/project/"  # its private tests compare the release's own manual and tools with the code
WITHOUT_PLUGINS = ("-pno:asyncio", "-pno:fakefs", "-pno:time_machine")  # the first releases did not have them
PAGE_TEST = "test_what_a_page_shows_works"  # has one case for each page of the manual


def public_names(version):
    names = facts_of(HERE / version)["python"]
    return {name.replace(":", ".") for name in names} | {name.partition(":")[0] for name in names}


def changed_tests(release, later):
    """Return the tests of `release` that no `later` suite runs in the same form."""
    known = {fingerprint for suite in later for fingerprint in suite.fingerprints.values()}
    return [
        test
        for test in release.tests
        if not release.name_of(test).startswith(OTHER_SUITES)
        and (test.node.name == PAGE_TEST or release.fingerprints[test] not in known)
    ]


def is_of_repository(release, test, internal):
    """Tell whether a test checks the release's own files, and not the product."""
    if test.node.name == PAGE_TEST:  # its harness may use private names, but the pages that it follows do not
        return False
    return not release.exercises_ottla(test) or (test in internal and release.name_of(test).startswith(OF_REPOSITORY))


def select(release, tests, unusable, later):
    """Remove the `unusable` statements from `release`, and all tests except `tests`. Return pytest's arguments."""
    tests = [test for test in tests if test not in unusable]
    release.rewrite(without=unusable | set(release.tests) - set(tests))
    later_code = [code for suite in later for code in suite.pages.values()]  # under any name, since pages move
    unchanged_pages = [page for page, code in release.pages.items() if code in later_code]
    return sorted({release.name_of(test).partition("::")[0] for test in tests}) + [
        f"--deselect={release.name_of(test)}[{page}]"
        for test in tests
        if test.node.name == PAGE_TEST
        for page in unchanged_pages
    ]


def run(directory, arguments, wrong_results, private_tests=None):
    """Run pytest in a release's tree, and tell whether only the tests that `wrong_results` lists failed.

    For a run of private tests, `private_tests` says of each test's name whether the test was removed as outdated.
    """
    shutil.rmtree(directory / "src", ignore_errors=True)  # nothing may import the release's own code
    shutil.copy(HERE / "release_conftest.py", directory / "conftest.py")
    shutil.copy(HERE / "private_names.py", directory)
    shutil.copy(ROOT / "tests/support/tar_filter.py", directory)
    (directory / "wrong_results.json").write_text(json.dumps(wrong_results))
    (directory / "private_tests.json").write_text(json.dumps(private_tests or {}))
    paths = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, paths))}
    command = [sys.executable, "-m", "pytest", "-q", "-otmp_path_retention_policy=failed", *WITHOUT_PLUGINS, *arguments]
    if private_tests:
        command.append("-pprivate_names")
    status = subprocess.run(command, cwd=directory, env=environment, check=False).returncode
    return status in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)


def check(release, public, later, for_pytest, wrong_results, *, with_private_tests):
    """Run the changed tests of a release, and tell whether they pass."""
    changed, internal = changed_tests(release, later), release.internal(public)
    left_out = [test for test in changed if is_of_repository(release, test, internal)]
    tests = [test for test in changed if test not in left_out]
    selected = select(release, tests, internal, later)
    has_passed = not selected or run(release.root, selected + for_pytest, wrong_results)
    if with_private_tests:
        private = [test for test in tests if test in internal]
        has_passed &= check_private(release, private, later, for_pytest, wrong_results)
        heading = f"ottla: left out {len(left_out)} changed tests that seem to check only the release's own files"
        print(heading, *map(release.name_of, left_out), sep="\n  ", flush=True)
    for statement in internal:  # it may not have run, so it cannot stand in for the same test of an earlier release
        release.fingerprints.pop(statement, None)
    return has_passed


def check_private(release, tests, later, for_pytest, wrong_results):
    outdated = release.outdated()
    selected = select(release, tests, outdated, later)
    if not selected:
        print(f"ottla: skipped all {len(tests)} changed tests that use private names", flush=True)
        return True
    is_outdated = {release.name_of(test): test in outdated for test in tests}
    return run(release.root, selected + for_pytest, wrong_results, is_outdated)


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
            release, listed = Suite(directory), wrong_results.get(version, {})
            is_latest = version == LATEST
            if not check(release, public_names(version), later, for_pytest, listed, with_private_tests=is_latest):
                failed.append(version)
        later.append(release)
    if failed:
        sys.exit(
            f"ottla: programs of {' and '.join(failed)} fail. Restore the behaviour, "
            "or list the wrong result that a test relied on in tests/released/wrong_results.toml"
        )


if __name__ == "__main__":
    main()
