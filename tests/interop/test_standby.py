"""A single broker as the standby of another."""

from tests.interop.brokers import OttlaBroker
from tests.mirror.crashes import check_copy_through_crashes


def test_the_copy_survives_crashes_of_the_source_the_copier_and_the_target(tmp_path):
    target = OttlaBroker(tmp_path / "target")

    def crash():
        target.kill()
        target.start()

    target.start()
    try:
        check_copy_through_crashes(tmp_path, target.address, crash)
    finally:
        target.kill()
