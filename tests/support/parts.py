"""A pytest plugin that divides the selected tests among runs.

`--part 2/4` runs the second quarter of the tests. `--sample 25` runs what `.ci/run` takes: the quick tests, those that
guard stored data or access, and 25% of the others. `--rest 25` runs exactly the tests that this sample leaves out.

A hash of its id decides where a test goes. So each share draws from all over the suite, and adding a test moves no
other. Tests that use a fixture of their file, such as a broker or a browser, go by the file's name and stay together.
"""

import argparse
import re
import zlib
from functools import cache

import pytest

from tests.safeguards.catalogue import read_catalogue

GUARDS = re.compile(
    r"^tests/(project|released|server/storage|server/cluster/data)/|^tests/server/test_"
    r"|backup|crash|simulation|sweep|access|acls|permissions|revocation|security"
)
"""The paths whose tests are in every sample. They guard stored data or access, or check the repository as lint does."""


def parse_part(text):
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"expected K/N with K from 1 to N, such as 2/4, but got {text!r}")
    return int(match[1]), int(match[2])


def pytest_addoption(parser):
    parser.addoption("--part", type=parse_part, default=(1, 1), metavar="K/N", help="run the Kth of N parts")
    parser.addoption("--sample", type=int, metavar="PERCENT", help="run CI's sample, with so many of the slower tests")
    parser.addoption("--rest", type=int, metavar="PERCENT", help="run the tests that this sample leaves out")


def path_of(item):
    return item.nodeid.partition("::")[0]


def hash_of(item):
    # pytest has no public way to ask for the scopes of a test's fixtures.
    fixtures = [definitions[-1] for definitions in item._fixtureinfo.name2fixturedefs.values()]
    shares_a_fixture = any(fixture.scope in ("module", "class") and not fixture._autouse for fixture in fixtures)
    return zlib.crc32((path_of(item) if shares_a_fixture else item.nodeid).encode())


@cache
def functions_of_safeguards():
    return {f"tests/{safeguard.test}".partition("[")[0] for safeguard in read_catalogue() if safeguard.test}


def is_in_sample(item, percent):
    is_quick = not (item.get_closest_marker("slow") or item.get_closest_marker("external"))
    is_guard = GUARDS.search(path_of(item)) or item.nodeid.partition("[")[0] in functions_of_safeguards()
    return is_quick or is_guard or hash_of(item) % 100 < percent


def is_selected(item, options):
    if options.sample is not None and not is_in_sample(item, options.sample):
        return False
    if options.rest is not None and is_in_sample(item, options.rest):
        return False
    number, count = options.part
    return count == 1 or hash_of(item) % count == number - 1


def pytest_collection_modifyitems(config, items):
    kept, others = [], []
    for item in items:
        (kept if is_selected(item, config.option) else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = kept


def pytest_sessionfinish(session, exitstatus):
    """A sample of 100% leaves no test, which pytest would report as an error."""
    if session.config.option.rest == 100 and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK
