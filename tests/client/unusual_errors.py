"""Exceptions of applications whose attributes cannot be read or set as usual."""

from dataclasses import dataclass


class Forwarding(Exception):
    def __getattr__(self, name):
        return {"code": 7}[name]


@dataclass(frozen=True)
class Frozen(Exception):
    code: int = 7
