"""Pickled messages on one end of a socket pair, which has no address that another program could connect to.

`_socket` is used instead of `socket`, which gevent, pytest-socket and mocks replace.
"""

import _socket
from _io import BytesIO
from pickle import Pickler, loads
from struct import Struct
from typing import Any, Final

_LENGTH: Final = Struct("Q")


class CallChannel:
    """Carries one call at a time. Its methods raise `ConnectionError` if the other end is closed."""

    def __init__(self, end: _socket.socket) -> None:
        self._socket = end

    def fileno(self) -> int:
        return self._socket.fileno()

    def send(self, message: object) -> None:
        buffer = BytesIO()
        _Pickler(buffer).dump(message)
        self._socket.sendall(_LENGTH.pack(buffer.tell()) + buffer.getvalue())

    def receive(self) -> Any:
        return loads(self._read(*_LENGTH.unpack(self._read(_LENGTH.size))))

    def close(self) -> None:
        self._socket.close()

    def _read(self, size: int) -> bytearray:
        data = bytearray(size)
        missing = memoryview(data)
        while missing:
            count = self._socket.recv_into(missing)
            if not count:
                raise ConnectionResetError
            missing = missing[count:]
        return data


class _Pickler(Pickler):
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, Exception) and type(value).__module__.startswith("ottla."):
            return _rebuild_error, (type(value), value.args, vars(value))  # its constructor may not take `args`
        # The child cannot import a test's own subclasses, such as an enum of topic names.
        if isinstance(value, str):
            return str, (str.__str__(value),)
        for base in (int, float):
            if isinstance(value, base):
                return base, (base(value),)
        return NotImplemented


def _rebuild_error(kind: type[BaseException], arguments: tuple[object, ...], state: dict[str, Any]) -> BaseException:
    error = kind.__new__(kind)
    error.args = arguments
    vars(error).update(state)
    return error
