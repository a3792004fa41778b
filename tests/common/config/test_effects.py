"""Every documented setting does something, or says that it does nothing: the sentences held against the code.

A setting does something where the code reads it: as a constant handed to what reads settings, as a field of a topic's
`LogConfig`, as a bound of what groups set, as a setting that ends the start, or by handing a default to a setting of
topics or groups that does something. What only checks a value that is never used does not count.
"""

import ast
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import LISTENER_SETTINGS
from ottla.common.config.documentation import SECTIONS, has_effect
from ottla.common.config.effects import PLAINLY_EFFECTIVE, REFUSED
from ottla.common.config.group_settings import BOUNDS, GROUP_SETTINGS
from ottla.common.config.java_classes import BUILT_IN_CLASSES
from ottla.common.config.setting import Scope, inheritors
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from ottla.server.broker.groups.group import GroupType
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.metadata.client_quotas import CONNECTION_RATE
from ottla.server.broker.security import quotas
from tests.support.collector import without_full_collections

SOURCE = Path(__file__).parents[3] / "src" / "ottla"
ONLY_CHECKS = SOURCE / "common" / "config" / "broker_changes.py"
"""Reads settings to hold what is to be changed against them."""
MAPPING_READERS = frozenset({BrokerConfig.get.__name__})
BROKER_READERS = MAPPING_READERS | {
    BrokerConfig.boolean.__name__,
    BrokerConfig.explicit.__name__,
    BrokerConfig.integer.__name__,
    BrokerConfig.items.__name__,
    BrokerConfig.text.__name__,
}
LISTENER_READERS = frozenset({BrokerConfig.listener_get.__name__, BrokerConfig.listener_integer.__name__})
GROUP_READERS = frozenset(name for name in vars(LiveGroupSettings) if not name.startswith("_"))


@pytest.fixture(scope="module", autouse=True)
def released_syntax_trees():
    """They would slow down every full garbage collection, in these tests and in later ones."""
    with without_full_collections():
        yield
        modules.cache_clear()


@pytest.mark.slow
@pytest.mark.parametrize("scope", list(Scope))
def test_a_setting_has_an_effect_or_says_that_it_has_none(scope: Scope) -> None:
    names = [name for _, _, its_scope, table in SECTIONS if its_scope is scope for name in table]
    silent = [name for name in names if has_effect(scope, name) and not is_effective(scope, name)]
    assert not silent, "nothing reads these: give them their effect, or say `No effect: <reason>` in their `doc`"
    too_modest = [name for name in names if not has_effect(scope, name) and is_effective(scope, name)]
    assert not too_modest, "these are documented as without effect, and read"


def test_every_per_listener_setting_is_read_per_listener() -> None:
    assert names_read(LISTENER_READERS, 2) == LISTENER_SETTINGS


@pytest.mark.slow
def test_every_client_setting_is_read() -> None:
    """Its settings are fields: of `ProducerSettings`, `FetchSettings`, `GroupSettings` and so on."""
    trees = [ast.parse(path.read_text(encoding="utf-8")) for path in (SOURCE / "client").rglob("*.py")]
    nodes = [node for tree in trees for node in ast.walk(tree)]
    read = {node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load)}
    fields = {
        f"{node.name}.{field.target.id}"
        for node in nodes
        if isinstance(node, ast.ClassDef) and node.name.endswith("Settings")
        for field in node.body
        if isinstance(field, ast.AnnAssign) and isinstance(field.target, ast.Name)
    }
    assert "ProducerSettings.linger_ms" in fields
    assert not [field for field in fields if field.partition(".")[2] not in read]


def test_the_source_search_finds_exactly_the_settings_that_are_read() -> None:
    example = ast.parse(EXAMPLE)
    assert set(settings_read(example, {"LIMIT": "max.connections"})) == {
        Read("integer", 1, "num.partitions"),
        Read("integer", 1, "max.connections"),
        Read("integer", 2, "consumer.session.timeout.ms"),
        Read("listener_integer", 2, "socket.request.max.bytes"),
        Read("get", 1, "broker.id"),
    }
    fields = set(topic_fields_read(example))
    assert fields >= {"retention_ms", "flush_ms"}
    assert "preallocate" not in fields


class Read(NamedTuple):
    """One place where the code may read a setting."""

    reader: str
    argument_count: int
    name: str


EXAMPLE = '''
"""log.dirs is only spoken of here."""
NAMES = {"log.dir"}
count = config.integer("num.partitions") + self._values.integer(LIMIT)
limit = settings.integer(group_id, "consumer.session.timeout.ms")
size = config.listener_integer(name, "socket.request.max.bytes")
kept = place.config.retention_ms + config.flush_ms + file.preallocate
old[NODE_ID] = old["broker.id"]
old["node.id"] = size
'''


def is_effective(scope: Scope, name: str) -> bool:
    if scope is Scope.TOPIC:
        return name.replace(".", "_") in fields_of_topics() or name in topic_settings_refused()
    if scope is Scope.QUOTA:
        return name in (quotas.PRODUCE, quotas.FETCH, quotas.REQUEST_TIME, quotas.MUTATIONS, CONNECTION_RATE)
    if scope is Scope.GROUP:
        return name in names_read(GROUP_READERS, 2)
    if scope is Scope.BROKER:
        return is_broker_setting_effective(name)
    return name in names_read(MAPPING_READERS, 1)


def is_broker_setting_effective(name: str) -> bool:
    if topic_settings := inheritors(TOPIC_SETTINGS, name):  # its description is about them
        return any(is_effective(Scope.TOPIC, setting.name) for setting in topic_settings)
    groups = [setting.name for setting in inheritors(GROUP_SETTINGS, name)]
    return (
        name in names_read(BROKER_READERS, 1)
        or name in names_read(LISTENER_READERS, 2)
        or name in REFUSED
        or name in BUILT_IN_CLASSES
        or any(name in bounds for bounds in BOUNDS.values())
        or any(is_effective(Scope.GROUP, group) for group in groups)
    )


@cache
def modules() -> Mapping[Path, ast.Module]:
    """The code that serves: clients and commands have settings of their own, and tests read what they like."""
    paths = [
        path for path in SOURCE.rglob("*.py") if path.relative_to(SOURCE).parts[0] not in ("client", "cli", "toolkit")
    ]
    paths.append(SOURCE / "cli" / "serve" / "config.py")  # `serve` opens the ports of the console and the registry
    return {path: ast.parse(path.read_text(encoding="utf-8")) for path in paths}


@cache
def reads() -> frozenset[Read]:
    constants = named_constants()
    trees = [module for path, module in modules().items() if path != ONLY_CHECKS]
    return frozenset(read for module in trees for read in settings_read(module, constants))


@cache
def names_read(readers: frozenset[str], argument_count: int) -> frozenset[str]:
    """Names that are read by one argument, a broker's, or by two: a group's, or a listener's."""
    return frozenset(read.name for read in reads() if read.reader in readers and read.argument_count == argument_count)


@cache
def topic_settings_refused() -> frozenset[str]:
    """What is looked at when a topic would set it, and comes no further."""
    table = modules()[SOURCE / "common" / "config" / "topic_settings.py"]
    return frozenset(read.name for read in settings_read(table, {}) if read.reader in MAPPING_READERS)


@cache
def fields_of_topics() -> frozenset[str]:
    return frozenset(field for module in modules().values() for field in topic_fields_read(module))


def named_constants() -> dict[str, str]:
    """Texts that modules have given names, as `FORMAT: Final = "ottla.format"`."""
    found: dict[str, str] = {}
    for module in modules().values():
        for node in module.body:
            if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
                value = node.value
                if isinstance(value, ast.Constant) and isinstance(value.value, str):
                    found[node.target.id] = value.value
    return found


def settings_read(module: ast.Module, constants: Mapping[str, str]) -> Iterator[Read]:
    """Yield what may be the reading of a setting; one that is taken out of a mapping counts as got."""
    for node in ast.walk(module):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.args:
            reader, count, argument = node.func.attr, len(node.args), node.args[-1]
        elif isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load):
            reader, count, argument = BrokerConfig.get.__name__, 1, node.slice
        else:
            continue
        if reader not in BROKER_READERS | LISTENER_READERS | GROUP_READERS:
            continue
        if isinstance(argument, ast.Constant) and isinstance(argument.value, str):
            yield Read(reader, count, argument.value)
        elif isinstance(argument, ast.Name) and argument.id in constants:
            yield Read(reader, count, constants[argument.id])
        elif isinstance(argument, ast.JoinedStr) and ".TYPE" in ast.unparse(argument.values[0]):
            yield from (Read(reader, count, kind.lower() + argument.values[-1].value) for kind in GroupType)


def topic_fields_read(module: ast.Module) -> Iterator[str]:
    """Yield what is read of something called a config, a topic's that is, or of itself by `LogConfig`."""
    for node in ast.walk(module):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load):
            if _last_name(node.value).lower().endswith("config"):
                yield node.attr
        elif isinstance(node, ast.ClassDef) and node.name == "LogConfig":
            for inner in ast.walk(node):
                if isinstance(inner, ast.Attribute) and _last_name(inner.value) == "self":
                    yield inner.attr


def _last_name(node: ast.expr) -> str:
    if isinstance(node, ast.Attribute):
        return node.attr
    return node.id if isinstance(node, ast.Name) else ""


def test_settings_exempt_from_the_search_are_documented_as_effective() -> None:
    assert all(has_effect(Scope.BROKER, name) for name in PLAINLY_EFFECTIVE)
