"""A fault at each message that a broker sends to PostgreSQL. CI runs a sample, and `make soak` all of them."""

import pytest

from ottla.server.cluster.data.maintenance import Maintenance
from tests.server.cluster.sweep.faults import KINDS_OF_FAULT, Sweep
from tests.server.cluster.sweep.link import Point
from tests.server.cluster.sweep.operations import OPERATIONS

APPEND, UPLOAD = "with held as", "with turn as"
ATTEMPTS = 3
"""A busy machine can make a broker reconnect, and then send other messages."""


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


HAZARDS = {
    "fenced-commit": ("seal", "pause", Point("begin", "Query", 1), {"after_pause": 60}),
    "stalled-session": ("seal", "pause", Point("insert into segment", "Bind", 1), {}),
    "expired-lease": ("seal", "pause", Point("begin", "Query", 1), {}),
    "slow-upload": ("commit", "pause", Point(UPLOAD, "Execute", 1), {"before_pause": 8}),
    "lost-response": ("commit", "cut after", Point(APPEND, "Sync", 1), {}),
    "lost-upload": ("seal", "lagging standby", Point("begin", "Query", 1), {}),
    "failed-seal": ("direct", "refuse", Point(UPLOAD, "Bind", 1), {}),
    "tail-of-an-earlier-lease": ("commit", "cut before", Point(APPEND, "Sync", 1), {}),
    "collection": ("collection", "cut after", Point("select object_key from garbage", "Sync", 1), {}),
}


@pytest.mark.parametrize("hazard", HAZARDS)
def test_the_cluster_survives_a_known_hazard(sweep, hazard):
    """The catalogue of safeguards names several of these cases, to show that the sweep notices real faults."""
    operation, fault, point, timing = HAZARDS[hazard]
    assert strikes(sweep, operation, fault, point, **timing)
