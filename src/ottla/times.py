"""Released import path of `ottla.inputs.times`."""

from ottla.inputs.times import ExactTime, InvalidTime

__all__ = ["ExactTime", "InvalidTime"]
