"""The mechanisms of fault injection. Application tests use them through `EmbeddedBroker.faults`."""

from typing import TYPE_CHECKING

from ottla.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from ottla.testing.faults.filesystem import Faults, FaultyFile, FaultyFileSystem, PowerCut

__all__ = ["Faults", "FaultyFile", "FaultyFileSystem", "PowerCut"]

__getattr__ = lazy_exports(__name__, dict.fromkeys(__all__, "filesystem"))
