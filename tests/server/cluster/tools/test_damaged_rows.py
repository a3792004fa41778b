"""A WAL row whose directory has an invalid length costs only the partitions that it may belong to."""

import pytest

from ottla.model import LATEST_TIMESTAMP
from ottla.server.cluster.data.damaged_rows import LOST_CHECKSUM, read_remains
from ottla.server.cluster.data.wal import Run, encode_directory
from tests.server.cluster.tools.harness import contents, serve
from tests.support.polling import until

CUT = "substr(directory, 1, length(directory) - 1)"
LAST_ROW = "seq = (select max(seq) from wal)"
RUNS = [Run(bytes(range(n, n + 16)), 0, 0, 0, 100, 0, 1, 1_700_000_000_000, 7) for n in (10, 40, 70)]
DIRECTORY = encode_directory(RUNS)


@pytest.fixture
def store_url(tmp_path):
    (tmp_path / "store").mkdir()
    return (tmp_path / "store").as_uri()


@pytest.mark.parametrize(
    ("directory", "payload_bytes", "intact", "cut", "hidden"),
    [
        pytest.param(DIRECTORY + b"x", 300, 3, None, [], id="surplus"),
        pytest.param(DIRECTORY + b"x", None, 3, None, RUNS, id="surplus, or the start of an entry"),
        pytest.param(DIRECTORY[:-1], 300, 2, RUNS[2], [], id="no checksum"),
        pytest.param(DIRECTORY[:-1], None, 2, RUNS[2], [], id="no checksum for an object"),
        pytest.param(DIRECTORY[:-65], 300, 1, RUNS[1], RUNS, id="no checksum and no last entry"),
        pytest.param(DIRECTORY[:128] + DIRECTORY[129:], 300, 2, None, RUNS[2:], id="the last entry has slipped"),
        pytest.param(DIRECTORY[1:], 300, 0, None, RUNS, id="all entries have slipped"),
        pytest.param(DIRECTORY[:10], 300, 0, None, RUNS, id="a fragment"),
    ],
)
def test_what_a_damaged_directory_still_tells(directory, payload_bytes, intact, cut, hidden):
    remains = read_remains(directory, payload_bytes)
    assert (remains.intact_runs, remains.cut_run) == (RUNS[:intact], cut and cut._replace(checksum=LOST_CHECKSUM))
    assert [run for run in RUNS if remains.may_hide_records_of(run.key)] == hidden


def records_of(found):
    return {topic: len(records) for (_, topic, *_), (_, _, _, records, _) in found.items()}


@pytest.mark.parametrize(
    ("damage", "size_bytes", "offline", "is_lost"),
    [
        pytest.param(CUT, 10, ["damaged"], False, id="cut"),
        pytest.param(CUT, 300_000, ["damaged"], False, id="cut, of an object"),
        pytest.param("directory || 'x'", 10, [], False, id="longer"),
        pytest.param("substr(directory, 2)", 10, ["damaged"], True, id="slipped"),
        pytest.param("substr(directory, 1, 3)", 10, ["damaged", "intact"], True, id="unreadable"),
    ],
)
def test_only_the_rows_partitions_are_offline_until_the_row_is_given_up(
    tmp_path, tool, sql, cluster_settings, damage, size_bytes, offline, is_lost
):
    async def write(broker):
        for topic, size in [("intact", 10), ("damaged", size_bytes)]:
            await broker.create(topic)
            await broker.append(topic, bytes(size))

    async def check_offline(broker):
        async def is_served(topic):
            return not (await broker.list_offset(topic, LATEST_TIMESTAMP)).error_code

        await broker.create("new")
        for topic in {"damaged", "intact", "new"} - set(offline):
            await until(lambda topic=topic: is_served(topic))
        await broker.append("new", b"x")
        assert [topic for topic in offline if await is_served(topic)] == []

    serve(tmp_path / "cache", write, cluster_settings)
    lease, seq = sql(f"update wal set directory = {damage} where {LAST_ROW} returning lease, seq").split()[0].split("|")
    row = f"WAL row {seq} of lease {lease}"
    serve(tmp_path / "cache", check_offline, cluster_settings | {"log.initial.task.delay.ms": "0"})

    findings = tool("check", code=1)["findings"]
    assert [one["partition"] for one in findings] == ([f"{topic}-0" for topic in offline] or ["no partition"])
    assert all(row in one["problem"] for one in findings)
    assert any(row in problem for problem in tool("health", code=1)["problems"])

    losses = tool("accept-loss", "--yes")["losses"]
    assert [one["partition"] for one in losses if row in one["effect"]] or not is_lost
    assert bool(losses) == is_lost
    assert tool("check", "--deep")["findings"] == []
    expected = {"intact": 1, "damaged": int(not is_lost), "new": 1}
    assert records_of(serve(tmp_path / "cache", contents, cluster_settings)) == expected
