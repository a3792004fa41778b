"""Parses, prints and compares schemas on worker threads, so that a slow schema does not stall other requests."""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final

from ottla.common.schemas.compatibility import check
from ottla.common.schemas.model import InvalidSchema, ParsedSchema, Source
from ottla.common.schemas.parsing import parse
from ottla.server.registry.errors import ApiError, Code
from ottla.server.registry.model import Json, Version
from ottla.server.registry.policies import POLICY, level_of
from ottla.server.registry.sources import source_of
from ottla.server.registry.storage.state import State
lazy from ottla.common.schemas.protobuf.schema import ProtobufSchema

THREADS: Final = 8


_log = logging.getLogger("ottla.server.registry")


class Analyst:
    """Its coroutines raise `InvalidSchema` and `ApiError`. They read the state only before they first wait."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(THREADS, "ottla-schemas")

    def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def parse(self, source: Source, *, normalize: bool, registered: bool) -> tuple[ParsedSchema, str]:
        """Return a schema and the text to store for it. `registered` tolerates what other registries accept."""
        return await self._run(
            lambda: (schema := parse(source, registered=registered), schema.printed(normalize=normalize))
        )

    async def print_stored(self, state: State, versions: Sequence[Version], *, normalize: bool) -> None:
        """Fill the `printed` cache of these versions, with None for those that do not parse."""
        missing = [version for version in versions if normalize not in version.printed]
        sources: dict[Version, Source] = {}
        for version in missing:
            with suppress(InvalidSchema):
                sources[version] = source_of(state, version)
        printed = await self._run(lambda: _print_all(sources, normalize)) if sources else {}
        for version in missing:
            version.printed[normalize] = printed.get(version)

    async def compare(self, state: State, config: Json, new: ParsedSchema, earlier: Sequence[Version]) -> list[str]:
        """Return why `new` may not follow the `earlier` versions, which are in ascending order."""
        level = level_of(config)
        sources: dict[Version, Source] = {}
        for version in level.select(earlier):
            with _naming(version):
                sources[version] = source_of(state, version)

        def compare() -> list[str]:
            parsed = []
            for version, source in sources.items():
                with _naming(version):
                    parsed.append((version.number, parse(source, registered=True)))
            return check(level, new, parsed, lenient=config.get(POLICY) == "LENIENT")

        return await self._run(compare) if sources else []

    async def serialize(self, state: State, version: Version) -> str:
        """Return a Protobuf schema as a descriptor in base64."""
        source = source_of(state, version)

        def serialize() -> str:
            schema = parse(source, registered=True)
            assert isinstance(schema, ProtobufSchema)
            return schema.serialized()

        return await self._run(serialize)

    async def _run[T](self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, work)
        except OSError as error:  # not the schema's fault, so the client may try again
            _log.warning("cannot run protoc: %s", error)
            raise ApiError(Code.INTERNAL, f"The registry cannot run protoc: {error}") from None


def _print_all(sources: Mapping[Version, Source], normalize: bool) -> dict[Version, str]:
    printed = {}
    for version, source in sources.items():
        with suppress(InvalidSchema):
            text = parse(source, registered=True).printed(normalize=normalize)
            printed[version] = source.text if text == source.text else text  # share the string
    return printed


@contextmanager
def _naming(version: Version) -> Iterator[None]:
    try:
        yield
    except InvalidSchema as error:
        raise InvalidSchema(
            f"cannot compare with {version}: {error}. Delete that version, or register under the level NONE"
        ) from None
