"""A fault at each message that a broker sends to PostgreSQL. CI runs a sample, and `make soak` all of them."""

import asyncio
from dataclasses import replace

import pytest

from ottla.cluster.control import leases, metadata_log
from ottla.cluster.data import collector, orphans, writer
from ottla.cluster.data.committer import Committer
from ottla.cluster.data.maintenance import Maintenance
from tests.cluster.sweep.faults import KINDS_OF_FAULT, Sweep
from tests.cluster.sweep.link import Point
from tests.cluster.sweep.operations import OPERATIONS
from tests.cluster.sweep.scene import LEASE_SECONDS

APPEND, UPLOAD = "with held as", "with turn as"
ATTEMPTS = 3
"""A busy machine can make a broker reconnect, and then send other messages."""
ZOMBIE = "a fenced broker|acknowledged twice"
DATA_LOSS = "records were lost|the log is corrupt|acknowledged twice"


@pytest.fixture
def sweep(tmp_path, postgres, database_url, monkeypatch, caplog):
    monkeypatch.setattr(Maintenance, "start", lambda *_: None)  # the periodic jobs are left to the test
    yield Sweep(tmp_path, postgres, database_url)
    logged = [record.exc_info[1] for record in caplog.get_records("call") if record.exc_info]
    # asyncpg leaves a ConnectionError unretrieved if it is cancelled while it connects.
    assert not [error for error in logged if not isinstance(error, ConnectionError)]


def strikes(sweep, operation, fault, point, **timing):
    return any(sweep.run(operation, fault, point, **timing) is not None for _ in range(ATTEMPTS))


@pytest.mark.soak
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("fault", KINDS_OF_FAULT)
@pytest.mark.parametrize("operation", OPERATIONS)
def test_the_cluster_survives_a_fault_at_each_message(sweep, operation, fault):
    points = [point for point in sweep.points(operation) if point.kind in KINDS_OF_FAULT[fault]]
    missed = [point for point in points if not strikes(sweep, operation, fault, point)]
    assert len(missed) < len(points) / 2, "only the messages that depend on timing may be missed"


@pytest.mark.parametrize(
    ("operation", "fault", "statement", "kind"),
    [
        ("commit", "pause", APPEND, "Sync"),
        ("commit", "synchronous standby", APPEND, "Sync"),
        ("direct", "cut after", "commit", "Query"),
        ("pack", "cut after", "commit", "Query"),
        ("compact", "refuse", "insert into segment", "Bind"),
        ("retention", "pause", "begin", "Query"),
        ("collection", "cut before", "delete from garbage", "Sync"),
        ("metadata", "pause", "insert into metadata", "Sync"),
        ("renewal", "pause", "update lease set beat = beat +", "Sync"),
        ("handover", "cut after", "commit", "Query"),
        ("takeover", "refuse", "commit", "Query"),
        ("takeover", "pause", "update cluster set metadata_end = $", "Sync"),
        ("startup", "pause", "update cluster set metadata_end = $", "Sync"),
    ],
)
def test_the_cluster_survives_a_fault_at_a_critical_message(sweep, operation, fault, statement, kind):
    assert strikes(sweep, operation, fault, Point(statement, kind, 1))


# -- planted faults --


def commit_although_fenced(patch):
    for name in ("_APPEND", "_RENEW_AND_APPEND", "_ADVANCE"):
        patch.setattr(writer, name, getattr(writer, name).replace("and not fenced", ""))


def keep_stalled_sessions(patch):
    patch.setattr(leases, "end_stalled_sessions", lambda *_: asyncio.sleep(0))


def fence_late(patch):
    acquire = leases.LeaseKeeper.acquire

    async def acquire_for_longer(self, *arguments):
        self._limits = replace(self._limits, lease_seconds=LEASE_SECONDS * 1.5)
        await acquire(self, *arguments)

    patch.setattr(leases.LeaseKeeper, "acquire", acquire_for_longer)


def overtake_uploads(patch):
    choose = Committer._choose_inline

    def choose_without_waiting(self):
        uploading, self._last_object = self._last_object, {}
        try:
            return choose(self)
        finally:
            self._last_object = uploading

    patch.setattr(Committer, "_choose_inline", choose_without_waiting)


def resend_under_a_new_number(patch):
    commit = writer.LeaseWriter._commit

    async def commit_until_confirmed(self, attempt, numbers=1):
        confirmations = []

        async def observed(seq):
            confirmations.append(await attempt(seq))
            return confirmations[-1]

        while not confirmations:
            await commit(self, observed, numbers)

    patch.setattr(writer.LeaseWriter, "_commit", commit_until_confirmed)


def trust_uploads(patch):
    patch.setattr(writer.LeaseWriter, "_check_upload", lambda *_: asyncio.sleep(0))


def acknowledge_a_failed_seal(patch):
    async def complete(self, flush):
        self._remove_object(flush)
        self._complete(flush)

    patch.setattr(Committer, "_flush_object", complete)


def forget_earlier_leases(patch):
    assign = metadata_log.assign_partitions

    async def assign_and_forget(connection, assignments):
        await assign(connection, assignments)
        await connection.execute("update partition set tail_leases = tail_leases[cardinality(tail_leases) - 1:]")

    patch.setattr(metadata_log, "assign_partitions", assign_and_forget)


def collect_live_rows(patch):
    read = collector.read_live_runs

    async def read_as_dead(*arguments):
        return dict.fromkeys(await read(*arguments), ())

    patch.setattr(collector, "read_live_runs", read_as_dead)


def collect_live_segments(patch):
    for name in ("_UNREFERENCED", "_UNKNOWN"):
        patch.setattr(
            orphans, name, getattr(orphans, name).replace("from segment where", "from segment where false and")
        )


COLLECTION = "collection", "cut after", Point("select object_key from garbage", "Sync", 1)
PLANTED = {
    commit_although_fenced: ("seal", "pause", Point("begin", "Query", 1), {"after_pause": 60}, ZOMBIE),
    keep_stalled_sessions: ("seal", "pause", Point("insert into segment", "Bind", 1), {}, "took over"),
    fence_late: ("seal", "pause", Point("begin", "Query", 1), {}, "took over"),
    overtake_uploads: ("commit", "pause", Point(UPLOAD, "Execute", 1), {"before_pause": 8}, DATA_LOSS),
    resend_under_a_new_number: ("commit", "cut after", Point(APPEND, "Sync", 1), {}, DATA_LOSS),
    trust_uploads: ("seal", "lagging standby", Point("begin", "Query", 1), {}, DATA_LOSS),
    acknowledge_a_failed_seal: ("direct", "refuse", Point(UPLOAD, "Bind", 1), {}, DATA_LOSS),
    forget_earlier_leases: ("commit", "cut before", Point(APPEND, "Sync", 1), {}, DATA_LOSS),
    collect_live_rows: (*COLLECTION, {}, DATA_LOSS),
    collect_live_segments: (*COLLECTION, {}, DATA_LOSS),
}


@pytest.mark.parametrize("plant", PLANTED)
def test_the_cluster_survives_the_case_that_would_expose(sweep, plant):
    """CI runs these with nothing planted, and so catches each fault that the next test shows them to catch."""
    operation, fault, point, timing, _ = PLANTED[plant]
    assert strikes(sweep, operation, fault, point, **timing)


@pytest.mark.soak
@pytest.mark.parametrize("plant", PLANTED)
def test_the_sweep_catches_a_planted_fault(sweep, monkeypatch, plant):
    operation, fault, point, timing, symptom = PLANTED[plant]
    plant(monkeypatch)
    with pytest.raises(AssertionError, match=symptom):
        strikes(sweep, operation, fault, point, **timing)
