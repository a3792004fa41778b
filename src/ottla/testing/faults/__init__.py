"""The mechanisms of fault injection. Application tests use them through `EmbeddedBroker.faults`."""

lazy from ottla.testing.faults.filesystem import Faults, FaultyFile, FaultyFileSystem, PowerCut

__all__ = ["Faults", "FaultyFile", "FaultyFileSystem", "PowerCut"]
