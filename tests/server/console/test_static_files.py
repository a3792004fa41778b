import re

import pytest

from tests.support.pages import ROOT
from tests.support.web import request, standalone_console


@pytest.mark.slow
def test_every_static_file_is_served_whole_and_revalidated(ottla_broker):
    with standalone_console(ottla_broker.address) as console:
        for path in (ROOT / "src/ottla/server/console/static").iterdir():
            url = f"/static/{path.name}"
            response = request(console, url, Range="bytes=0-1")
            assert (response.status, response.text) == (200, path.read_text())
            assert request(console, url, **{"If-None-Match": response.headers["etag"]}).status == 304
        assert request(console, "/static/../app.py").status == 404


def test_every_table_heading_has_text_for_screen_readers():
    templates = (ROOT / "src/ottla/server/console/templates").iterdir()
    assert [path.name for path in templates if re.search(r"<th\b[^>]*>\s*</th>", path.read_text("utf-8"))] == []
