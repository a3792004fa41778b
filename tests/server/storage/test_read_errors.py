"""A disk error reaches the consumer as Kafka's error, and is reported until the disk works again."""

import pytest

from ottla.common.health.health import ProblemKind
from ottla.errors import KafkaStorageError
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TP


def test_a_failed_read_is_reported_until_it_succeeds_without_a_consumer():
    log = SimulatedPartition()
    log.append(b"value")
    log.stop()
    log.start()
    log.manager.log(TP)
    log.fail("open", "pread", path=".log")
    with pytest.raises(KafkaStorageError, match="cannot be read"):
        log.read_committed()
    log.advance(60)
    assert ProblemKind.READ in log.problems()
    log.heal()
    log.advance(60)
    assert ProblemKind.READ not in log.problems()
    assert log.read_committed() == {0: b"value"}
