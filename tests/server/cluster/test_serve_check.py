"""`ottla serve --check` refuses the URLs that a start refuses, and connects to nothing."""

import asyncio
import socket

import pytest

from ottla.cli.serve.check import check_settings
from ottla.cli.serve.command import read_config, serve_parser
from ottla.common.config.values import ConfigError
from ottla.server.cluster.services import read_urls
from ottla.server.server import Server, StartError
from tests.support.process import command, refused

VALID = "postgresql://ottla:secret@127.0.0.1:1/ottla"


def settings(database, store):
    return f"ottla.cluster.database={database}", f"ottla.cluster.store={store}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("database", "store"),
    [
        ("127.0.0.1:1/ottla", "database"),
        ("postgresql://127.0.0.1:99999/ottla", "database"),
        (f"{VALID}?connect_timeout=soon", "database"),
        (f"{VALID}?channel_binding=require", "database"),
        (f"{VALID}?sslmode=verify", "database"),
        (f"{VALID}?sslmode=verify-full&sslrootcert=/missing/root.crt", "database"),
        (VALID, "s3:bucket"),
        (VALID, "s3://bucket?endpoint=127.0.0.1:1"),
        (VALID, "s3://bucket?acl=private"),
        (VALID, "file:///missing/folder"),
    ],
)
def test_a_check_fails_with_the_message_of_a_start(tmp_path, database, store):
    options = serve_parser().parse_args(command(tmp_path, *settings(database, store), program=())[1:])

    async def start():
        await Server(read_config(options)).start()

    with pytest.raises(StartError) as started:
        asyncio.run(start())
    with pytest.raises(ConfigError) as checked:
        check_settings(read_config(options), options)
    assert str(checked.value) == str(started.value) and "secret" not in str(checked.value)


@pytest.mark.slow
def test_a_check_connects_to_neither_service_and_warns_of_an_ambiguous_url(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        urls = settings(
            f"postgresql://ottla@{address},%2Ftmp/ottla?dbname=other", f"s3://bucket?endpoint=http://{address}"
        )
        code, log = refused([*command(tmp_path / "cache", *urls), "--check"])
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert code == 0 and "ottla.cluster.database is ambiguous" in log, log
    assert not (tmp_path / "cache").exists()


def test_a_driver_that_uses_its_loop_differently_passes_the_check(monkeypatch):
    async def connect(url, *, loop, **options):
        await loop.getaddrinfo("localhost", 1)

    monkeypatch.setattr("asyncpg.connect", connect)
    assert asyncio.run(read_urls(VALID, "database"))[-1] == ""
