"""A pytest plugin whose `--part 2/4` runs the second quarter of the selected tests.

A hash of its id assigns each test to a part. So every part draws from all over the suite, and adding a test moves no
other.
"""

import argparse
import re
import zlib


def parse_part(text):
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"expected K/N with K from 1 to N, such as 2/4, but got {text!r}")
    return int(match[1]), int(match[2])


def pytest_addoption(parser):
    parser.addoption("--part", type=parse_part, default=(1, 1), metavar="K/N", help="run the Kth of N parts")


def pytest_collection_modifyitems(config, items):
    number, count = config.option.part
    kept, others = [], []
    for item in items:
        (kept if zlib.crc32(item.nodeid.encode()) % count == number - 1 else others).append(item)
    config.hook.pytest_deselected(items=others)
    items[:] = kept
