"""A single broker as the standby of another, and the guide to that."""

import shlex
from contextlib import ExitStack
from dataclasses import replace

from ottla.testing import EmbeddedBroker
from tests.interop.brokers import OttlaBroker
from tests.support.pages import ROOT, Reader, left_to
from tests.support.process import OTTLA, launched
from tests.toolkit.mirror.crashes import check_copy_through_crashes
from tests.toolkit.mirror.harness import commit, values


def test_the_copy_survives_crashes_of_the_source_the_copier_and_the_target(tmp_path):
    target = OttlaBroker(tmp_path / "target")

    def crash():
        target.kill()
        target.start()

    target.start()
    try:
        check_copy_through_crashes(tmp_path, target.address, crash)
    finally:
        target.kill()


def test_the_standby_guide_works(tmp_path):
    with ExitStack() as stack:
        brokers = {name: stack.enter_context(EmbeddedBroker()) for name in ("primary", "standby", "backup")}
        brokers["primary"].create_topic("orders", 1)
        for value in ("one", "two", "three"):
            brokers["primary"].produce("orders", value)
        commit(brokers["primary"], "billing", 2)
        test = "tests/interop/test_standby.py::test_the_standby_guide_works"
        pages = (ROOT / "docs/mirror/standby.md", ROOT / "docs/reference/mirrors.md")
        for block in (block for page in pages for block in left_to(page, test)):
            text = block.text
            for name, broker in brokers.items():
                text = text.replace(f"{name}:9092", broker.address)
            if block.language == "sh" and "--until" not in text:  # it keeps running
                copier = stack.enter_context(launched([*OTTLA, *shlex.split(text)[1:]]))
                copier.wait_for_output("caught up")
            else:
                Reader(tmp_path).do(replace(block, text=text, mark=None))
        assert copier.process.wait(60) == 0
        assert values(brokers["backup"]) == [b"one", b"two", b"three"]
