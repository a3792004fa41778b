"""The manual's Flask command, with Flask-SQLAlchemy."""

import os
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.client.share_conformance import Jobs
from tests.support.packages import installed
from tests.support.pages import ROOT, SHOWN_ADDRESS, left_to
from tests.support.polling import wait_until
from tests.support.process import launched

SHOP = Path(__file__).parent / "clients/flask_shop"
TEST = "tests/interop/test_flask_worker.py::test_each_of_the_manuals_handlers_has_its_own_session"


@pytest.mark.soak
def test_each_of_the_manuals_handlers_has_its_own_session(ottla_broker, tmp_path):
    (block,) = left_to(ROOT / "docs/client/web-apps.md", TEST)
    (tmp_path / "worker.py").write_text(block.text.replace(SHOWN_ADDRESS, ottla_broker.address))
    jobs, database = Jobs(ottla_broker.address, "orders", range(90)), tmp_path / "shop.db"
    path = os.pathsep.join(map(str, [SHOP, installed(SHOP / "requirements.txt"), *sys.path]))
    environment = os.environ | {"PYTHONPATH": path, "SHOP_DATABASE": str(database)}
    command = [sys.executable, "-m", "flask", "--app", "worker", "work"]
    with launched(command, cwd=tmp_path, env=environment) as worker:
        wait_until(lambda: worker.process.poll() is not None or jobs.lag() == [0])
        worker.process.terminate()
        assert worker.process.wait(60) == 0, worker.output
    with closing(sqlite3.connect(database)) as connection:
        assert [number for (number,) in connection.execute("select id from orders order by id")] == list(range(90))
