"""What commands print with `--json` is what the reference promises, field by field."""

import asyncio
import io
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.cli.main import main
from ottla.client import GroupSettings, sync
from ottla.client.admin.users import QuotaEntity
from ottla.client.config.profiles import write_profile
from ottla.client.registry import Schema
from ottla.testing.cluster import broker_in_thread
from tests.cli.json_shapes import misfit
from tests.support.acls import AS_SUPER_USER
from tests.support.batches import batch
from tests.support.wire import broker_at, produce_request
from tools.reference.commands import leaf_commands
from tools.reference.json_shapes import LINES, OFTEN_ABSENT, SHAPES, format_shape

WORDS: Final = {
    "topics create": ("made",),
    "topics describe": ("orders",),
    "topics alter": ("orders", "-c", "retention.ms=100000000"),
    "topics grow": ("orders", "3"),
    "topics trim": ("orders", "--before", "0"),
    "topics erase": ("customers", "--key", "ann", "--key-hex", "ff"),
    "security init": ("secure",),
    "profiles set": ("local", "acks=1"),
    "profiles show": ("local",),
    "profiles delete": ("local",),
    "topics delete": ("nope",),
    "topics list": ("--sizes",),
    "topics offsets": ("orders", "--at", "-1h"),
    **dict.fromkeys(("produce", "produce --dry-run"), ("orders", "{file}")),
    "consume": ("orders", "-u", "end", "-q"),
    "sql": ("select * from orders",),
    "export": ("orders", "orders.parquet"),
    **dict.fromkeys(("schemas register", "schemas check"), ("s", "s.avsc")),
    **dict.fromkeys(("schemas versions", "schemas show", "schemas delete"), ("s",)),
    "schemas diff": ("s", "1", "1"),
    "groups list": ("--lag",),
    "groups describe": ("classic", "consumer"),
    "groups members": ("consumer",),
    "groups reset": ("left", "--to", "start", "--topic", "orders"),
    "groups forget": ("left", "--topic", "orders"),
    "groups delete": ("left", "nope"),
    "transactions describe": ("loader",),
    "transactions abort": ("loader", "--force"),
    "configs get": ("broker", "1", "--all"),
    "configs set": ("topic", "orders", "retention.ms=100000001"),
    "configs unset": ("topic", "orders", "retention.ms"),
    "configs explain": ("log.cleaner.*",),
    "acls add": ("bob", "describe", "--cluster"),
    "acls delete": ("ann", "--dry-run"),
    "acls explain": ("ann", "read", "--topic", "orders"),
    "users set": ("bob", "--password-file", "password"),
    "users delete": ("bob",),
    "quotas set": ("--user", "bob", "request_percentage=1"),
    "quotas unset": ("--user", "bob", "request_percentage"),
    "decode": ("{log}",),
    "commitlog append": ("values.log", "a"),
    "commitlog read": ("values.log",),
    "commitlog verify": ("values.log",),
    "commitlog import": ("values.log", "orders"),
    "commitlog export": ("orders", "copy.log"),
    "perf produce": ("load", "-n", "10"),
    "perf consume": ("load",),
    "perf latency": ("load", "-n", "10"),
    "backup create": ("nightly", "--data", "{stopped}"),
    "backup verify": ("nightly",),
    "backup restore": ("nightly", "--data", "restored"),
    "backup report-failure": ("--data", "copy"),
    "storage info": ("{data}",),
    "storage verify": ("{stopped}",),
    "storage repair": ("copy",),
    "dump-log": ("{log}", "--records"),
}
FIRST: Final = {
    "backup verify": "backup create",
    "backup restore": "backup create",
    "configs unset": "configs set",
    "groups forget": "groups reset",
    "groups delete": "groups reset",
    "perf consume": "perf produce",
    "quotas unset": "quotas set",
    "users delete": "users set",
}
"""The command that makes what another needs. The cases share a cluster, and run in any order."""


async def leave_hanging_transaction(address):
    async with broker_at(address) as broker:
        await broker.create("blocked")
        records = batch(b"orphan", producer=(777, 0, 0), is_transactional=True)
        await broker.request(produce_request({"blocked": {0: records}}, transactional_id="unknown"), 11)


@pytest.fixture(scope="module")
def places(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """A cluster that has something of everything, and a directory with corruption that nobody uses."""
    stopped = tmp_path_factory.mktemp("stopped")
    with broker_in_thread({"log.dirs": str(stopped)}) as running, sync.Producer(running.address) as producer:
        producer.send("damaged", b"x")
    (stopped / "damaged-0" / f"{0:020}.log").write_bytes(b"torn")
    data = tmp_path_factory.mktemp("data")
    settings = {"log.dirs": str(data), "group.initial.rebalance.delay.ms": "0", "ottla.flush.policy": "os"}
    settings["transaction.partition.verification.enable"] = "false"
    with broker_in_thread(settings | AS_SUPER_USER) as running:
        address = running.address
        asyncio.run(leave_hanging_transaction(address))
        with sync.Admin(address) as admin:
            admin.create_topic("orders", partitions=2)
            admin.create_topic("load")
            admin.create_topic("customers", configs={"cleanup.policy": "compact"})
            admin.create_acls([Acl("User:ann", Operation.READ, Resource.TOPIC, "orders")])
            admin.call(lambda one: one.users.set_scram_password("ann", "secret"))
            admin.call(lambda one: one.users.alter_quotas({QuotaEntity("ann"): {"request_percentage": 1}}))
            admin.call(lambda it: it.transactions.fence("loader"))
        with sync.Producer(address) as producer:
            producer.send("orders", b"tea", key=b"ann", headers=[("h", b"\xff"), ("n", None)])
            producer.send("orders", None, key=b"\xff")
        with sync.Consumer(address, group="left", enable_auto_commit=True, auto_offset_reset="earliest") as reader:
            reader.subscribe("orders")
            reader.next_batch(10_000)
            reader.commit()
        with (
            sync.Consumer(address, group="classic", enable_auto_commit=True, auto_offset_reset="earliest") as classic,
            sync.Consumer(
                address,
                group=GroupSettings(group_id="consumer", group_protocol="consumer", enable_auto_commit=True),
                auto_offset_reset="earliest",
            ) as consumer,
        ):
            for member in (classic, consumer):
                member.subscribe("orders")
                member.next_batch(10_000)
                member.commit()
            log = next(file for file in data.glob("orders-*/*.log") if file.stat().st_size)
            lines = tmp_path_factory.mktemp("lines") / "orders.txt"
            lines.write_text("tea\ncake\n")
            yield {"address": address, "data": str(data), "log": str(log), "stopped": str(stopped), "file": str(lines)}


# tests/server/cluster/ and tests/toolkit/mirror/ check the commands that need more than one broker.
# commands/test_host.py checks those of a host.
@pytest.mark.slow
@pytest.mark.parametrize("path", [path for path in SHAPES if not path.startswith(("cluster ", "mirror ", "host "))])
def test_json_output_matches_the_declared_shape(
    path: str,
    places: dict[str, str],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    request: pytest.FixtureRequest,
) -> None:
    monkeypatch.setenv("OTTLA_BOOTSTRAP", places["address"])
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"")))
    monkeypatch.chdir(tmp_path)
    Path("password").write_text("secret")
    if path.startswith("profiles"):
        write_profile("local", {"client.id": "ann"})
    if path.startswith("schemas"):
        monkeypatch.setenv("OTTLA_REGISTRY", url := request.getfixturevalue("ottla_broker").registry_url)
        Path("s.avsc").write_text('"long"')
        with sync.RegistryClient(url) as registry:
            registry.register("s", Schema('"int"'))
    if path.startswith("commitlog"):
        with pytest.raises(SystemExit):
            main(["commitlog", "append", "values.log", "first", "second"])
    if path in ("storage repair", "backup report-failure"):
        shutil.copytree(places["stopped"], "copy")
    if first := FIRST.get(path):
        with pytest.raises(SystemExit):
            main([*first.split(), *(word.format(**places) for word in WORDS[first])])
    capsys.readouterr()
    words = [word.format(**places) for word in WORDS.get(path, ())]

    with pytest.raises(SystemExit):
        main([*path.split(), *words, "--json"])

    out = capsys.readouterr().out
    documents = [json.loads(line) for line in out.splitlines()] if path in LINES else [json.loads(out)]
    assert documents, "nothing was shown that could be held to the promise"
    assert documents != [[]], "nothing was shown that could be held to the promise"
    for document in documents:
        assert misfit(SHAPES[path], document, absent=OFTEN_ABSENT.get(path, ())) is None, format_shape(SHAPES[path])


def test_every_command_that_prints_json_declares_its_shape() -> None:
    with_json = {path for path, _ in leaf_commands()} - {"run", "console", "registry", "completion"}
    assert with_json == {path.removesuffix(" --dry-run") for path in SHAPES}


def test_shapes_are_formatted_and_mismatches_are_named() -> None:
    assert format_shape([{"a": "text?", "b": {"*": ["number"]}}]) == '[{"a": text?, "b": {"*": [number]}}]'
    assert misfit([{"a": "number"}], [{"a": True}]) == "[0].a is True, not number"
    assert misfit({"a": "text"}, {"a": None}) == ".a is null"
    assert misfit({"a": "text"}, {"b": "x"}) == " has ['b'], not ['a']"
