"""After a restore, no new schema gets an id that clients may have cached for a lost one."""

import shutil

import pytest

from ottla.server.registry.ids import MIN_GAP
from ottla.server.registry.model import MAX_NUMBER
from ottla.server.storage.backup.files import LocalBackupFiles
from ottla.server.storage.backup.restore import adopt_snapshot
from ottla.testing import EmbeddedBroker
from tests.support.polling import wait_until
from tests.support.registry import Api, avro, standalone_registry

pytestmark = pytest.mark.slow


@pytest.fixture
def broker(tmp_path):
    with EmbeddedBroker({"log.dirs": tmp_path / "data"}) as started:
        yield started


def back_up(broker):
    broker.stop()
    shutil.copytree(broker.directory, broker.directory.with_name("backup"))
    broker.start()


def restore(broker):
    broker.advance(seconds=60)
    broker.stop()
    shutil.rmtree(broker.directory)
    shutil.copytree(broker.directory.with_name("backup"), broker.directory)
    adopt_snapshot(LocalBackupFiles(), str(broker.directory))
    broker.start()


def register(broker, name, context=""):
    return Api(broker.registry_url).register(context + name, avro(name))


def test_each_context_leaves_one_gap_for_each_restore(broker):
    assert register(broker, "saved") == 1
    back_up(broker)
    restore(broker)
    first = register(broker, "first")
    assert first > MIN_GAP and register(broker, "other", ":.other:") > MIN_GAP
    assert Api(broker.registry_url).register("copy", avro("saved")) == 1
    broker.stop()
    broker.start()
    assert register(broker, "second") == first + 1
    restore(broker)
    assert abs(register(broker, "third") - first) > 100


def test_a_backup_from_before_the_first_schema_leaves_a_gap_too(broker):
    back_up(broker)
    restore(broker)
    assert register(broker, "first") > MIN_GAP


def test_imported_ids_are_kept_and_the_gap_leaves_room_above_them(broker):
    back_up(broker)
    restore(broker)
    api, high = Api(broker.registry_url), MAX_NUMBER - 1000
    for name, schema_id in {"lost": 2, "high": high}.items():
        api.send("PUT", f"/mode/{name}", {"mode": "IMPORT"})
        assert api.register(name, avro(name) | {"id": schema_id, "version": 1}) == schema_id
    assert register(broker, "first") == high + 501


def test_a_standalone_registry_notices_a_restore_that_leaves_its_position_valid(broker):
    with standalone_registry(broker.address) as registry:
        assert registry.api.register("saved", avro("saved")) == 1
        back_up(broker)
        restore(broker)
        wait_until(lambda: registry.api.send("GET", "/subjects") == (200, ["saved"]))
        first = registry.api.register("first", avro("first"))
    assert first > MIN_GAP and register(broker, "second") == first + 1
