"""Times as arguments of the client and of `ottla.tables`."""

from ottla.common.inputs.times import ExactTime, InvalidTime

__all__ = ["ExactTime", "InvalidTime"]
