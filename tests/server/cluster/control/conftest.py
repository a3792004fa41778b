import pytest

from tests.server.cluster.control.harness import Nodes


@pytest.fixture
def frequent_checks(nodes):
    nodes.limits |= {"round_seconds": 0.1, "renewal_seconds": 0.1, "watch_seconds": 0.1}


@pytest.fixture
def nodes(tmp_path, postgres, cluster_settings, caplog, request):
    yield Nodes(tmp_path, postgres, cluster_settings)
    if not request.node.get_closest_marker("xfail"):
        logged = [record.exc_info[1] for record in caplog.get_records("call") if record.exc_info]
        # asyncpg leaves a ConnectionError unretrieved if it is cancelled while it connects.
        assert not [error for error in logged if not isinstance(error, ConnectionError)]
