"""Serve an `EmbeddedBroker` as JSON lines on standard input and output, for tests in any language. See README.md."""

import dataclasses
import json
import sys
from operator import attrgetter

from ottla.testing import EmbeddedBroker, Fault, FaultInjector


def plain(value):
    """Convert a result to the types that JSON has."""
    if isinstance(value, Fault):
        return {"hits": value.hits, "is_active": value.is_active}
    if dataclasses.is_dataclass(value):
        return plain(dataclasses.asdict(value))
    if hasattr(value, "_asdict"):
        return plain(value._asdict())
    if isinstance(value, dict):
        return {str(key): plain(item) for key, item in value.items()}
    if isinstance(value, list | tuple | FaultInjector):
        return [plain(item) for item in value]
    return value.decode(errors="backslashreplace") if isinstance(value, bytes) else value


def run(broker, call, args=None):
    member = attrgetter(call)(broker)
    return member(**(args or {})) if callable(member) else member


def main(options="{}"):
    with EmbeddedBroker(**json.loads(options)) as broker:
        for line in sys.stdin.buffer:  # it also ends if the caller is killed
            try:
                response = {"result": plain(run(broker, **json.loads(line)))}
            except Exception as error:
                response = {"error": f"{type(error).__name__}: {error}"}
            print(json.dumps(response, default=str), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
