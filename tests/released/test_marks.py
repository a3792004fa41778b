"""The marks that a release has stored keep their effect."""

import pytest

from tests.released.history import RELEASES
from tests.released.marks import ARCHIVE, CARTS, ERASE, OWN_SETTINGS, SETTINGS, own_settings
from tests.released.snapshot import ottla, unpack
from tests.support.process import started
from tests.support.registry import WEIGHT, avro, serve_with_registry

pytestmark = pytest.mark.slow


@pytest.fixture(params=[one for one in RELEASES if (one / ARCHIVE).exists()], ids=lambda path: path.name)
def stored(request, tmp_path):
    unpack(request.param / ARCHIVE, tmp_path)
    return tmp_path


def test_the_registry_skips_ids_after_a_releases_restore(stored):
    with serve_with_registry(stored / "data", *(f"-o{setting}" for setting in SETTINGS)) as broker:
        assert broker.api.register("parcels-value", avro("Parcel", WEIGHT)) > 1_000_000


def test_repeating_a_releases_interrupted_erasure_restores_the_topics_settings(stored):
    with started(stored / "data", *SETTINGS, "log.cleaner.backoff.ms=100") as broker:
        assert own_settings(broker.address) != OWN_SETTINGS
        ottla(*ERASE, "-b", broker.address)
        assert own_settings(broker.address) == OWN_SETTINGS


def test_the_absent_names_of_a_releases_export_stay_absent(stored, ottla_broker):
    ottla_broker.create_topic("copy", 1, configs={"retention.ms": -1})
    ottla("produce", "copy", stored / "carts.parquet", "-i", "parquet", "-b", ottla_broker.address)
    assert [(one.key, one.value) for one in ottla_broker.records("copy")] == CARTS
