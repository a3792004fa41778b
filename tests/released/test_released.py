"""The data that each release has stored opens intact."""

import json
import socket

import pytest

from ottla.client import sync
from ottla.errors import PolicyViolation
from tests.released.history import RELEASES, facts_of, oldest_and_latest, releases_since
from tests.released.snapshot import (
    COMMIT_LOG_VALUES,
    KEEP_RECORDS,
    SETTINGS,
    contents,
    described,
    ottla,
    records,
    registry_contents,
    resumed_contents,
    unpack,
    without_new_fields,
)
from tests.support.process import started
from tests.support.registry import CITY, avro, serve_with_registry
from tests.support.web import serve_with_http

pytestmark = pytest.mark.slow

# A broker does not start without the retention settings that the data records for its last run.
RETENTION = (KEEP_RECORDS, f"offsets.retention.minutes={SETTINGS['offsets.retention.minutes']}")

since_0_3 = oldest_and_latest(releases_since("0.3.0"))
since_0_11 = oldest_and_latest(releases_since("0.11.0"))


@pytest.fixture(params=RELEASES, ids=lambda path: path.name)
def release(request):
    return request.param


@pytest.fixture
def data(release, tmp_path):
    unpack(release / "data.tar.gz", tmp_path)
    return tmp_path


def check_opens_intact(release, data, stop):
    recorded = facts_of(release)["stored"][stop]
    with serve_with_http(data / stop, settings=SETTINGS) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded


def test_the_directory_of_a_killed_broker_opens_intact(release, data):
    check_opens_intact(release, data, "killed")


@oldest_and_latest(RELEASES)
def test_the_directory_of_a_stopped_broker_opens_intact(release, data):
    check_opens_intact(release, data, "clean")


@oldest_and_latest(RELEASES)
def test_commit_log_files_read_the_same(data):
    assert ottla("commitlog", "read", data / "values.log").splitlines() == list(COMMIT_LOG_VALUES)


@since_0_3
def test_the_journal_restores_what_a_power_cut_took_from_the_segments(release, data):
    directory, recorded = data / "power-cut", facts_of(release)["extras"]["journaled"]
    last_value = recorded[-1][2].encode()
    assert last_value not in b"".join(path.read_bytes() for path in directory.glob("journaled-*/*.log"))
    with started(directory, *RETENTION) as broker:
        assert records(broker.address, "journaled") == recorded
    assert not list(directory.glob("*.unapplied"))


@since_0_3
def test_recovery_from_resume_points_restores_indexes_transactions_and_producers(release, tmp_path):
    unpack(release / "resume-points.tar.gz", tmp_path)
    assert (tmp_path / "resumed/resumed-0/resume-points").stat().st_size
    with started(tmp_path / "resumed", KEEP_RECORDS) as broker:
        assert resumed_contents(broker.address) == json.loads((tmp_path / "resumed.json").read_text())


@since_0_3
def test_a_registry_keeps_its_schemas_and_does_not_reuse_their_ids(release, data):
    recorded = facts_of(release)["extras"]["registry"]
    with serve_with_registry(data / "power-cut", *(f"-o{setting}" for setting in RETENTION)) as broker:
        assert without_new_fields(registry_contents(broker.api), recorded) == recorded
        last_id = max(recorded[subject]["id"] for subject in recorded["/subjects"])
        assert broker.api.register("new-value", avro("Address", CITY)) > last_id


@since_0_3
def test_a_mirror_stays_read_only_until_it_is_promoted(release, data):
    recorded = facts_of(release)["extras"]["mirror"]
    with started(data / "mirror", *RETENTION) as broker, sync.Producer(broker.address) as producer:
        with pytest.raises(PolicyViolation):
            producer.send("atomic", b"refused", partition=1)
        with socket.socket() as lost_source:
            lost_source.bind(("127.0.0.1", 0))
            source = f"127.0.0.1:{lost_source.getsockname()[1]}"
            ottla("mirror", "promote", "--force", "--source", source, "-b", broker.address)
        offset = producer.send("atomic", b"accepted", partition=1).offset
        assert records(broker.address, "atomic") == [*recorded, [1, offset, "accepted"]]


@since_0_11
def test_repeating_an_interrupted_erasure_restores_the_segment_jitter(release, data):
    recorded = facts_of(release)["extras"]["erasure"]
    with started(data / "erasure", *RETENTION, "log.cleaner.backoff.ms=100") as broker:
        assert described(broker.address, "people")["configs"]["segment.jitter.ms"] != recorded["segment.jitter.ms"]
        ottla("topics", "erase", "people", "--key", "ann", "-b", broker.address)
        assert described(broker.address, "people")["configs"] == recorded
        assert [value for *_, value in records(broker.address, "people") if value] == ["2"]
