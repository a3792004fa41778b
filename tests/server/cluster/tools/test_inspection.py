"""`ottla cluster check`, `health` and `accept-loss`, on a shared folder."""

import pytest

from ottla.server.server import StartError
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.tools.harness import contents, fill, serve


@pytest.fixture
def store_url(tmp_path):
    (tmp_path / "store").mkdir()
    return (tmp_path / "store").as_uri()


@pytest.fixture
def imported(tmp_path, tool):
    serve(tmp_path / "source", fill)
    tool("import", tmp_path / "source")


def test_check_names_each_damaged_partition(imported, tmp_path, tool, sql, cluster_settings):
    def stored(number):
        return tmp_path / "store" / sql(f"select object_key from segment where number = {number}")

    def problems(*flags):
        return {int(one["partition"][-1]): one["problem"] for one in tool("check", *flags, code=1)["findings"]}

    serve(tmp_path / "cache", lambda broker: broker.append("orders", bytes(500_000), partition=5), cluster_settings)
    assert not tool("check", "--deep")["findings"]
    stored(0).unlink()
    stored(1).write_bytes(b"short")
    sql("delete from segment where number = 2; delete from partition where number = 3")
    for path in (stored(4), tmp_path / "store" / sql("select object_key from wal")):
        path.write_bytes(path.read_bytes()[::-1])

    assert list(problems()) == [0, 1, 2, 3]
    expected = ["does not exist", "has 5 bytes", "no segment holds offsets 0 to 1", "missing", "checksum", "checksum"]
    for problem, words in zip(problems("--deep").values(), expected, strict=True):
        assert words in problem
    assert "orders-2" in tool("export", tmp_path / "out", code=1)


def test_segments_that_overlap_are_found_and_not_exported(imported, tmp_path, tool, sql):
    sql("update segment set end_offset = 3 where number = 1")
    assert tool("check", code=1)["findings"] == [
        {"partition": "orders-1", "problem": "segments overlap from offset 2 to 2"}
    ]
    assert "overlap" in tool("export", tmp_path / "out", code=1)


def test_health_follows_the_brokers_and_export_fences_a_crashed_one(imported, tmp_path, tool, sql, cluster_settings):
    def states(code):
        return [(one["state"], one["partitions"]) for one in tool("health", code=code)["brokers"]]

    assert tool("health", code=1)["problems"] == ["no broker is running"]
    with Cluster(tmp_path, cluster_settings, node_ids=(1, 2)) as cluster:
        cluster.nodes[0].stop()
        assert states(0) == [("offline", 0), ("live", 6)]
    sql("update lease set timeout_ms = 200")
    assert states(1) == [("offline", 0), ("unresponsive", 6)]
    tool("export", tmp_path / "out")
    assert sql("select count(*) from lease where not fenced") == "0"


def test_a_halted_cluster_resumes_only_after_confirmation(imported, tmp_path, tool, sql, cluster_settings):
    sql("update cluster set state = 'halted'")
    assert "halted" in tool("health", code=1)["problems"][0]
    assert "--yes" in tool("accept-loss", code=2)
    with pytest.raises(StartError, match="halted"):
        serve(tmp_path / "cache", contents, cluster_settings)
    assert tool("accept-loss", "--yes")["previous_state"] == "halted"
    assert serve(tmp_path / "cache", contents, cluster_settings) == serve(tmp_path / "source", contents)


def test_no_cluster_is_created_by_looking_for_one(tmp_path, tool):
    assert "contains no Ottla cluster" in tool("health", code=1)
    assert "ottla.cluster.store is not set" in tool("check", "-o", "ottla.cluster.store=", code=2)
    assert not list((tmp_path / "store").iterdir())
