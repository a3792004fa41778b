"""No two classes share a name, so that a traceback, a search or an import shows which one is meant."""

import re
from collections import defaultdict
from pathlib import Path

import pytest

SOURCE = Path(__file__).parents[2] / "src/ottla"
KAFKAS_SCHEMAS = ("protocol/messages/", "protocol/internal/")
"""Their structs have the names in Kafka's schemas, which repeat."""

BLOCKING = "the blocking client mirrors the asyncio one"
WIRE_CODES = "Kafka's name for codes that the broker and the client's released API each declare"
TWINS = {
    "Admin": BLOCKING,
    "Consumer": BLOCKING,
    "Producer": BLOCKING,
    "RegistryClient": BLOCKING,
    "ShareConsumer": BLOCKING,
    "ConfigSource": WIRE_CODES,
    "ResourceType": WIRE_CODES,
    "ScramMechanism": WIRE_CODES,
    "UpgradeType": WIRE_CODES,
    "Decoded": "both are released, in `ottla` and `ottla.client.registry`",
}


@pytest.fixture(scope="module")
def modules_by_name():
    found = defaultdict(list)
    for path in sorted(SOURCE.rglob("*.py")):
        module = path.relative_to(SOURCE).as_posix()
        if not module.startswith(KAFKAS_SCHEMAS):
            for name in re.findall(r"^class (\w+)", path.read_text(encoding="utf-8"), re.MULTILINE):
                found[name].append(module)
    return found


def test_no_two_classes_share_a_name(modules_by_name):
    shared = {name: modules for name, modules in modules_by_name.items() if len(modules) > 1 and name not in TWINS}
    assert not shared, f"rename one of each: {shared}"


def test_each_exemption_covers_exactly_two_classes(modules_by_name):
    assert {name: len(modules_by_name[name]) for name in TWINS} == dict.fromkeys(TWINS, 2)
