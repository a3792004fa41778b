"""A data directory of Jafka's own server: taken over as it is, and served as that server did."""

import asyncio
import json
import tarfile
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.jafka_properties import from_jafka
from ottla.server.broker.metadata.create_topics import TopicSpec
from ottla.server.server import Server, StartError
from ottla.testing.cluster import RunningBroker, running_broker
from tests.server.dialects.jafka.harness import Client, fetch, kafka_append, kafka_values, message, offsets, produce

GOLDEN = Path(__file__).parents[3] / "golden" / "jafka"
NUMBERED = [b"number %03d " % number + b"x" * 100 for number in range(16)]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    with tarfile.open(GOLDEN / "directory.tar.gz") as archive:
        archive.extractall(tmp_path, filter="data")
    return tmp_path / "data"


def serve(directory: Path, test: Callable[[RunningBroker], Awaitable[None]]) -> None:
    """Run a test on a broker with the configuration that Jafka had, but for ports and what would go by age."""
    jafka = {"brokerid": "1", "log.dir": str(directory), "num.partitions": "2", "log.file.size": "400"}
    settings = from_jafka({**jafka, "topic.partition.count.map": "wide:3", "log.flush.interval": "1"})
    settings |= {"listeners": "PLAINTEXT://127.0.0.1:0,JAFKA://127.0.0.1:0", "log.retention.ms": "-1"}

    async def main() -> None:
        async with running_broker(settings) as running:
            await test(running)

    asyncio.run(main())


async def says_the_same(running: RunningBroker) -> None:
    client = await Client.connect(running)
    for request, response in json.loads((GOLDEN / "dialogue.json").read_text()):
        if "promised" not in bytes.fromhex(request).decode("latin-1"):  # it was in Jafka's memory only
            assert await client.request(request) == response, request
    client.close()


def test_responses_match_jafkas_before_and_after_a_restart(directory: Path) -> None:
    before = {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*.jafka")}
    serve(directory, says_the_same)
    serve(directory, says_the_same)
    assert {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*.jafka")} == before
    assert {path.parent.name for path in directory.glob("*-*/*.log")} == {"__cluster_metadata-0"}
    assert not (directory / ".jafka_cleanshutdown").exists()


def test_kafkas_clients_see_records_that_keep_their_numbers(directory: Path) -> None:
    async def first(running: RunningBroker) -> None:
        assert [len(running.broker.find_topic(name).partitions) for name in ("t", "wide", "with-dash")] == [2, 3, 2]  # type: ignore[union-attr]
        assert kafka_values(running, "t", 0) == NUMBERED[7:]
        assert kafka_values(running, "t", 1) == [b"a" * 500, b"b" * 500]
        assert kafka_values(running, "wide", 2) == ["Käse".encode()]
        client = await Client.connect(running)
        await client.tell(produce("t", 0, message(b"more")))
        kafka_append(running, "t", b"and more", key=None)
        client.close()

    async def then(running: RunningBroker) -> None:
        assert kafka_values(running, "t", 0) == [*NUMBERED[7:], b"more", b"and more"]
        assert running.broker.partition("t", 0).offsets().log_end_offset == 11
        client = await Client.connect(running)
        response = await client.request(offsets("t", 0, -2))
        assert response == "0000000e" + "0000" + "00000001" + f"{963:016x}"
        expected = message(NUMBERED[15]) + message(b"more") + message(b"and more")
        assert (await client.request(fetch("t", 0, 1931)) or "")[12:] == expected.hex()
        client.close()

    serve(directory, first)
    serve(directory, then)


def test_a_torn_tail_from_a_jafka_crash_is_truncated(directory: Path) -> None:
    (directory / ".jafka_cleanshutdown").unlink()
    last = directory / "t-0" / f"{1931:020d}.jafka"
    whole = last.read_bytes()
    with last.open("ab") as file:
        file.write(b"nine byte")
    serve(directory, says_the_same)
    assert last.read_bytes() == whole


def test_a_jafka_log_copied_into_a_data_directory_becomes_a_topic(directory: Path, tmp_path: Path) -> None:
    ours = tmp_path / "ours"

    async def nothing(running: RunningBroker) -> None:
        running.broker.metadata.create_topics([TopicSpec("wide", 1)])

    async def found(running: RunningBroker) -> None:
        assert kafka_values(running, "with-dash", 0) == [b"dash"]
        running.broker.metadata.create_topics([TopicSpec("t", 1)])

    async def grown(running: RunningBroker) -> None:
        assert kafka_values(running, "with-dash", 2) == ["Käse".encode()]

    serve(ours, nothing)
    for number in (0, 1):
        (directory / f"with-dash-{number}").rename(ours / f"with-dash-{number}")
    serve(ours, found)
    (directory / "wide-2").rename(ours / "with-dash-2")
    serve(ours, grown)
    (directory / "t-1").rename(ours / "t-1")
    with pytest.raises(StartError, match="topic t, which is in Kafka's format"):
        serve(ours, found)


def test_an_invalid_topic_name_fails_startup(directory: Path) -> None:
    (directory / "wide-0").rename(directory / "wi de-0")
    with pytest.raises(StartError, match="'wi de' contains one or more characters other than"):
        serve(directory, says_the_same)
    (directory / "wi de-0").rename(directory / "wide-0")
    serve(directory, says_the_same)


def test_mixed_log_formats_without_meta_properties_fail_startup(directory: Path) -> None:
    (directory / "t-0" / f"{0:020d}.log").touch()
    with pytest.raises(StartError, match=r"meta\.properties is missing"):
        serve(directory, says_the_same)


def test_a_directory_that_is_served_read_only_stays_as_it_is(directory: Path) -> None:
    serve(directory, says_the_same)
    before = {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    listeners = {"listeners": "PLAINTEXT://127.0.0.1:0,JAFKA://127.0.0.1:0", "node.id": "1"}

    async def look() -> None:
        server = Server(BrokerConfig.from_properties({**listeners, "log.dirs": str(directory)}), is_read_only=True)
        await server.start()
        running = RunningBroker(server, str(directory), None)
        await says_the_same(running)
        assert kafka_values(running, "t", 0) == NUMBERED[7:]
        client = await Client.connect(running)
        assert await client.request(produce("t", 0, message(b"more"))) is None
        await server.stop()

    asyncio.run(look())
    assert {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()} == before
