"""Start-up: ready means ready, and what cannot start says why in a line and is gone."""

import asyncio
import time
from pathlib import Path

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest
from tests.support.ports import find_free_port
from tests.support.process import KILL, SECONDS, command, refused, started
from tests.support.wire import broker_at, open_broker

pytestmark = pytest.mark.slow


def test_the_first_request_after_the_ready_line_is_served(tmp_path: Path) -> None:
    """KAFKA-14658 apache/kafka#13169 "Do not open broker ports until we are ready to accept traffic",
    twmb/franz-go#866, redpanda-data/redpanda#2572, bitnami/bitnami-docker-kafka#107: an open port, and errors for
    seconds."""

    async def use(address: str, name: str) -> None:
        async with broker_at(address) as wire_broker:
            await wire_broker.create(name)
            assert await wire_broker.append(name, b"v") == 0
            assert await wire_broker.read_all(name) == [(0, b"v")]
            response = await wire_broker.request(
                InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000), 4
            )
            assert response.error_code == 0

    for number in range(3):
        with started(tmp_path) as broker:
            asyncio.run(use(broker.address, f"t{number}"))


def test_the_first_connection_that_is_accepted_is_served(tmp_path: Path) -> None:
    """KAFKA-14658: a client that keeps trying to connect during startup is served on its first connection."""

    async def main() -> None:
        address = f"127.0.0.1:{find_free_port()}"

        async def use_first_connection() -> None:
            while True:
                try:
                    async with broker_at(address) as broker:
                        await broker.create("first")
                        assert await broker.append("first", b"v") == 0
                    return
                except ConnectionRefusedError:
                    await asyncio.sleep(0)

        using = asyncio.ensure_future(use_first_connection())
        async with open_broker({"listeners": f"PLAINTEXT://{address}", "log.dirs": str(tmp_path)}):
            await asyncio.wait_for(using, SECONDS)

    asyncio.run(main())


def test_a_port_in_use_fails_startup_with_the_cause(tmp_path: Path) -> None:
    """KAFKA-4428 "Kafka does not exit if port is already bound", KAFKA-16369 "Broker may not shut down when
    SocketServer fails to bind"."""
    with started(tmp_path / "first") as first:
        begin = time.monotonic()
        code, said = refused(command(tmp_path / "second", listen=first.address))
        duration = time.monotonic() - begin
        port = first.address.rpartition(":")[2]
        everywhere_code, everywhere_said = refused(command(tmp_path / "third", listen=f":{port}"))

    assert duration < SECONDS
    assert (code, everywhere_code) == (1, 1)
    (line,) = [line for line in said.splitlines() if line.startswith("ottla: ")]
    assert first.address in line
    assert "Traceback" not in said + everywhere_said
    with started(tmp_path / "second"):
        """What the failed start left behind does not hinder the next one."""


def test_a_directory_in_use_fails_startup_and_is_free_after_a_kill(tmp_path: Path) -> None:
    """KAFKA-4428 and its kind: two brokers that write the same logs."""
    with started(tmp_path) as first:
        code, said = refused(command(tmp_path))
        assert code == 1
        assert str(tmp_path) in said
        assert "Traceback" not in said
        first.process.send_signal(KILL)
        first.process.wait(SECONDS)
    with started(tmp_path):
        """The lock went with the process."""


def test_an_unreadable_file_fails_startup_with_its_name(tmp_path: Path) -> None:
    """KAFKA-4428 and its kind, for what the system refuses."""
    (tmp_path / "meta.properties").mkdir()

    code, said = refused(command(tmp_path))

    assert code == 1
    assert "meta.properties" in said
    assert "Traceback" not in said


def test_invalid_settings_fail_startup_with_the_cause(tmp_path: Path) -> None:
    """KAFKA-6394 "Prevent misconfiguration of advertised listeners": clients were told to connect to 0.0.0.0."""
    bad = {
        "advertised.listeners=PLAINTEXT://0.0.0.0:9092": "advertised.listeners",
        "listeners=PLAINTEXT://127.0.0.1:99999": "99999",
        "listeners=nonsense": "nonsense",
        "num.partitions=0": "num.partitions",
        "log.segment.bytes=abc": "log.segment.bytes",
        "no-equals-sign": "no-equals-sign",
    }
    for setting, named in bad.items():
        code, said = refused(command(tmp_path, setting))
        assert code == 2, (setting, said)
        assert named in said, said
        assert "Traceback" not in said


def test_an_unknown_option_of_the_command_line_is_refused(tmp_path: Path) -> None:
    """KAFKA-6394 and its kind."""
    code, said = refused([*command(tmp_path), "--no-such-option"])

    assert code == 2
    assert "--no-such-option" in said


def test_an_unknown_setting_is_one_warning() -> None:
    """KAFKA-6394 and its kind: a typing error must be seen, and a file made for another version must still work."""
    config = BrokerConfig.from_properties({"no.such.setting": "1", "listeners": "PLAINTEXT://127.0.0.1:0"})

    assert len([warning for warning in config.warnings if "no.such.setting" in warning]) == 1
