"""Properties of the whole public interface, checked by walking it, so that they cover new methods too."""

import asyncio
import dataclasses
import inspect
from annotationlib import Format
from functools import cached_property

import pytest

from ottla import client
from ottla.client import admin, registry, security, sync
from ottla.client.errors import NotAssigned
from ottla.client.lite import LiteClient
from tests.support.ports import find_free_port

CLIENTS = ("Admin", "Consumer", "Producer", "ShareConsumer")
OPERATIONS = [name for name, member in vars(client.Admin).items() if isinstance(member, cached_property)]
PARTITION = client.TopicPartition("t", 0)
VALID = {
    "str": "t",
    "int": 1,
    "Any": b"",
    "SentValueT": b"",
    "TopicPartition": PARTITION,
    "GroupMetadata": "g",
    "ScramMechanismLike": 1,
    "Mapping": {},
    "Iterable": [],
    "Sequence": [],
    "Collection": [],
    "Callable": print,
    "DeadLetters": client.DeadLetters("dead"),
    "Producer": client.Producer("localhost:9092"),
}
"""A value for a required parameter, by the first word of its annotation."""


def public(target):
    return {name: getattr(type(target), name) for name in dir(type(target)) if not name.startswith("_")}


def parameters(function):
    return [(one.name, one.kind, one.default) for one in inspect.signature(function).parameters.values()]


def valid(parameter):
    return VALID[parameter.annotation.replace("[", " ").split()[0]]


def mistakes(annotation):
    yield object()
    if annotation.startswith(("Iterable", "Sequence", "Mapping", "int", "float", "bool")) and "| str" not in annotation:
        yield "12"
    if not annotation.startswith(("Iterable[Any]", "Iterable[SentValueT")):
        yield [object()]


def wrong_calls(function, **known):
    """Yield the arguments of calls in which exactly one parameter is wrong."""
    declared = inspect.signature(function, annotation_format=Format.STRING).parameters.values()
    required = [one for one in declared if one.default is one.empty and one.kind is not one.VAR_POSITIONAL]
    base = {one.name: known.get(one.name) or valid(one) for one in required}
    for one in declared:
        for value in mistakes(one.annotation):
            if one.kind is one.VAR_POSITIONAL:
                yield (*base.values(), value), {}
            else:
                yield (), base | {one.name: value}


async def accepted_mistakes(function, **known):
    accepted = []
    for arguments, options in wrong_calls(function, **known):
        try:
            result = function(*arguments, **options)
            if inspect.isawaitable(result):
                await asyncio.wait_for(result, 10)
            elif function.__name__ == "processing":
                await result.__aenter__() if hasattr(result, "__aenter__") else result.__enter__()
        except TypeError, ValueError, NotAssigned:
            continue
        accepted.append((function.__qualname__, arguments, options))
    return accepted


def create(module, name, address):
    return getattr(module, name)(address, **({"group": name} if "Consumer" in name else {}))


def with_operations(target):
    return [target, *(getattr(target, name) for name in OPERATIONS if hasattr(target, name))]


@pytest.mark.parametrize("name", CLIENTS)
def test_blocking_clients_have_the_members_and_arguments_of_the_asyncio_ones(ottla_broker, name):
    assert parameters(getattr(sync, name)) == parameters(getattr(client, name))
    with create(sync, name, ottla_broker.address) as blocking:
        originals = with_operations(create(client, name, ottla_broker.address))
        for original, derived in zip(originals, with_operations(blocking), strict=True):
            members = public(derived)
            assert public(original).keys() - members.keys() <= {"cluster"}
            for member_name, member in public(original).items():
                if inspect.isfunction(member):
                    assert parameters(members[member_name]) == parameters(member), member_name
                    assert not inspect.iscoroutinefunction(members[member_name])


@pytest.mark.slow
@pytest.mark.parametrize("module", [client, sync], ids=["asyncio", "sync"])
@pytest.mark.parametrize("name", CLIENTS)
def test_every_client_argument_is_checked(ottla_broker, module, name):
    async def finish(result):
        return await result if module is client else result

    async def check():
        assert await accepted_mistakes(getattr(module, name), bootstrap=ottla_broker.address) == []
        opened = create(module, name, ottla_broker.address)
        await finish(opened.start())
        if "Consumer" in name:
            await finish(opened.assign([PARTITION]) if name == "Consumer" else opened.subscribe("t"))
        for target in with_operations(opened):
            for method_name, method in public(target).items():
                if inspect.isfunction(method):
                    assert await accepted_mistakes(getattr(target, method_name)) == []
        await finish(opened.close())

    ottla_broker.create_topic("t")
    asyncio.run(check())
    assert ottla_broker.records("t") == []


def test_the_registry_clients_are_alike_and_check_their_arguments():
    url, schema = f"127.0.0.1:{find_free_port()}", registry.Schema('"int"')
    original = registry.RegistryClient(url)
    assert parameters(sync.RegistryClient) == parameters(registry.RegistryClient)
    assert asyncio.run(accepted_mistakes(registry.RegistryClient, url=url)) == []
    with sync.RegistryClient(url) as derived:
        assert public(original).keys() == public(derived).keys()
        for name, method in public(original).items():
            assert parameters(public(derived)[name]) == parameters(method)
            assert asyncio.run(accepted_mistakes(getattr(original, name), schema=schema)) == []
    for kind in (registry.RegistrySerializer, registry.RegistryDeserializer, registry.RecordDecoder):
        assert asyncio.run(accepted_mistakes(kind, registry=original)) == []


SETTINGS = [
    getattr(package, name) for package in (client, registry) for name in package.__all__ if name.endswith("Settings")
]


@pytest.mark.parametrize(
    "kind",
    [
        *SETTINGS,
        admin.NewTopic,
        registry.Schema,
        client.ClientProperties,
        LiteClient,
        *(getattr(security, name) for name in security.__all__),
    ],
)
def test_every_setting_is_checked(kind):
    assert asyncio.run(accepted_mistakes(kind)) == []


@pytest.mark.parametrize("kind", SETTINGS)
def test_sizes_and_durations_have_limits(kind):
    defaults = kind(group_id="g") if kind is client.GroupSettings else kind()
    for field in dataclasses.fields(kind):
        for value in (-1, float("nan"), 2**64) if field.type in ("int", "float") else ():
            with pytest.raises(ValueError, match=field.name):
                dataclasses.replace(defaults, **{field.name: value})


def test_the_types_of_admin_operations_are_exported(ottla_broker):
    exported = [getattr(package, name) for package in (client, admin) for name in package.__all__]
    for target in with_operations(client.Admin(ottla_broker.address)):
        module = inspect.getmodule(target)
        for name, value in vars(module).items():
            if inspect.isclass(value) and value.__module__ == module.__name__ and not name.startswith("_"):
                assert value in exported
