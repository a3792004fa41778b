"""Records do not age in a backup, also if it is restored as a cluster or comes from one."""

import time

import pytest

from ottla.cli.main import main
from ottla.testing.clock import ManualClock
from tests.server.cluster.tools.harness import contents, serve
from tests.support.polling import until

HOUR_MS = 3_600_000
EAGER = {"log.initial.task.delay.ms": "0", "log.retention.check.interval.ms": "50"}


@pytest.fixture
def backup_ms():
    return int(time.time() * 1000) - 240 * HOUR_MS


def fill_before(backup_ms):
    """At the backup, `young` has an hour left, and `old` has expired."""

    async def fill(broker):
        for topic, age_hours in (("young", 1), ("old", 3)):
            await broker.create(topic, configs={"retention.ms": str(2 * HOUR_MS)})
            await broker.append(topic, b"a", timestamp_ms=backup_ms - age_hours * HOUR_MS)

    return fill


async def check_only_the_old_record_expires(broker):
    async def has_expired():
        return await broker.bounds("old") == (1, 1)

    await contents(broker)  # waits until the partitions are loaded
    await until(has_expired)
    assert await broker.bounds("young") == (0, 1)


def run(*words):
    with pytest.raises(SystemExit) as ended:
        main(list(map(str, words)))
    assert not ended.value.code


@pytest.mark.parametrize(("data", "imported"), [("a", "nightly"), ("a", "restored"), ("a,b", "nightly/0 nightly/1")])
def test_an_imported_backup(tmp_path, monkeypatch, tool, cluster_settings, backup_ms, data, imported):
    monkeypatch.chdir(tmp_path)
    serve(data, fill_before(backup_ms))
    monkeypatch.setattr("ottla.cli.commands.backup.SystemClock", lambda: ManualClock(backup_ms))
    run("backup", "create", "nightly", "--data", data)
    if imported == "restored":
        run("backup", "restore", "nightly", "--data", "restored")
    tool("import", *imported.split())
    serve("cache", check_only_the_old_record_expires, cluster_settings | EAGER)


def test_an_export(tmp_path, monkeypatch, tool, cluster_settings, backup_ms):
    serve(tmp_path / "cache", fill_before(backup_ms), cluster_settings)
    monkeypatch.setattr("ottla.server.cluster.tools.exporter.SystemClock", lambda: ManualClock(backup_ms))
    tool("export", tmp_path / "exported")
    serve(tmp_path / "exported", check_only_the_old_record_expires, EAGER)


@pytest.mark.parametrize(
    "last_activity",
    [
        pytest.param("update segment set modified_ms = {0}", id="of a stopped cluster"),
        pytest.param(
            """update segment set modified_ms = 1;
               insert into report values (1, '{{"valid_seconds": 5}}', to_timestamp({0} / 1000 + 5))""",
            id="of a running cluster",
        ),
    ],
)
def test_a_restored_database(tmp_path, tool, sql, cluster_settings, backup_ms, last_activity):
    serve(tmp_path / "source", fill_before(backup_ms))
    tool("import", tmp_path / "source")
    sql(last_activity.format(backup_ms))
    tool("accept-loss", "--yes")
    serve(tmp_path / "cache", contents, cluster_settings)
    serve(tmp_path / "cache", check_only_the_old_record_expires, cluster_settings | EAGER)


def test_the_import_of_an_ordinary_directory_gives_no_record_more_time(tmp_path, tool, cluster_settings, backup_ms):
    async def both_expire(broker):
        async def has_expired():
            return await broker.bounds("young") == await broker.bounds("old") == (1, 1)

        await contents(broker)
        await until(has_expired)
        return True

    serve(tmp_path / "source", fill_before(backup_ms))
    tool("import", tmp_path / "source")
    assert serve(tmp_path / "cache", both_expire, cluster_settings | EAGER)
