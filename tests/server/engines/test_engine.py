"""The engine conformance suite on both local formats, with and without fsync."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.model import TopicId
from tests.server.engines.conformance import OTHER, TP, Engine, EngineConformance
from tests.server.storage.harness import ManualOffload, start_manager


def local(directory: Path, config: LogConfig, *, fsync: bool) -> Iterator[Engine]:
    offload = ManualOffload()
    manager = start_manager(directory, fsync=fsync, offload=offload)
    for number, partition in enumerate((TP, OTHER)):
        manager.create(partition, TopicId(bytes([*bytes(15), 7 + number])), config)
    yield Engine(manager.for_format(config), offload.run_all, is_durable_at_once=not fsync)
    offload.run_all()
    manager.close()


ENGINES = {
    f"{form} {'fsync' if fsync else 'os'}": (LogConfig(ottla_format=form), fsync)
    for form in ("kafka", "jafka")
    for fsync in (True, False)
}


@pytest.fixture(params=list(ENGINES.values()), ids=list(ENGINES))
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    config, fsync = request.param
    yield from local(tmp_path, config, fsync=fsync)


class TestLocalEngine(EngineConformance):
    pass
