"""The worker of docs/client/totals.md counts each record once, in any order, also after a kill or a replay."""

import json
import sqlite3
import sys
from collections import Counter
from contextlib import ExitStack, closing

import pytest

from ottla.client import sync
from tests.support.pages import ROOT, SHOWN_ADDRESS, blocks
from tests.support.polling import wait_until
from tests.support.process import ServerProcess

# The worker dies after it has stored an order, and before it can commit that order's offset.
DYING = """
def add(record, add=add):
    add(record)
    if record.value["cents"] == 150:
        os._exit(9)

with closing("""
# A static member replaces its dead predecessor at once, without waiting for the session to end.
MEMBER = 'group=GroupSettings(group_id="totals", group_instance_id="{}")'
IMPORTS = "import os\nfrom ottla.client import GroupSettings\n"


@pytest.mark.slow
def test_the_totals_are_exact_after_a_kill_and_with_a_second_worker(ottla_broker, tmp_path):
    def start(name, text):
        text = IMPORTS + text.replace('group="totals"', MEMBER.format(name))
        log = tmp_path / f"{len(list(tmp_path.glob('*.log')))}.log"
        return workers.enter_context(ServerProcess([sys.executable, "-c", text], log, cwd=tmp_path))

    def write(amounts):
        for cents in amounts:
            customer = f"customer-{cents % 7}"
            ottla_broker.produce("orders", json.dumps({"customer": customer, "cents": cents}), key=f"parcel-{cents}")
            expected[customer] += cents

    def totals():
        with closing(sqlite3.connect(tmp_path / "totals.db", timeout=60)) as database:
            return dict(database.execute("select customer, sum(cents) from totals group by 1"))

    def count_reading_members():
        return sum(bool(member.assignment) for member in admin.groups.describe(["totals"])["totals"].members)

    (shown,) = (block.text for block in blocks(ROOT / "docs/client/totals.md") if block.value == "totals.py")
    service = shown.replace(SHOWN_ADDRESS, ottla_broker.address).replace("until_end=True", "concurrency=16")
    expected = Counter()
    ottla_broker.create_topic("orders", partitions=3)
    for bad in ("not JSON", None, "[]", '{"customer": "customer-1", "cents": null}', '{"cents": 5}'):
        ottla_broker.produce("orders", bad)
    write(range(1, 200))
    with ExitStack() as workers, sync.Admin(ottla_broker.address) as admin:
        assert start("first", service.replace("\nwith closing(", DYING)).process.wait(90) == 9
        assert 0 < sum(totals().values()) < expected.total()

        start("first", service)
        start("second", service)
        write(range(200, 300))
        wait_until(lambda: count_reading_members() == 2)
        write(range(300, 400))
        wait_until(lambda: sum(one.offset for one in admin.groups.committed("totals").values()) == 404)
    assert totals() == expected

    # A corrected handler understands the order without a customer. Its letter is stored twice if the kill came between.
    corrected = shown.replace(SHOWN_ADDRESS, ottla_broker.address).replace('        consumer.subscribe("orders")\n', "")
    corrected = corrected.replace("match record.value:", 'match {"customer": "unknown"} | dict(record.value or {}):')
    corrected = corrected.replace("process(add, on_error=", "replay(add, ").replace(", until_end=True", "")
    with ExitStack() as workers:
        assert start("replay", corrected).process.wait(90) == 0
    assert totals() == {**expected, "unknown": 5}
