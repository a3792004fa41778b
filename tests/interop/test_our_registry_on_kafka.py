"""Racing registries on an empty broker. `OTTLA_INTEROP_BROKER=kafka` makes it a real Kafka."""

from tests.interop.registry.racing import Race
from tests.support.registry import standalone_registry


def test_racing_registries_never_share_an_id(start_broker):
    broker = start_broker()
    with standalone_registry(broker.address) as first, standalone_registry(broker.address) as second:
        race = Race([first.api, second.api])
        race.run("a", 8)
        race.run("b", 4, during=second.kill)
        race.check(first.api)
