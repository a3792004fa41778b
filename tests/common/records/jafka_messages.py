"""Jafka messages, built without the code under test."""

import gzip
import struct
import zlib

HELLO = bytes.fromhex("0000000b01003610a68668656c6c6f")


def message(payload: bytes, *, attributes: int = 0) -> bytes:
    return struct.pack(">ibBI", 6 + len(payload), 1, attributes, zlib.crc32(payload)) + payload


def packed(data: bytes) -> bytes:
    return message(gzip.compress(data), attributes=1)
