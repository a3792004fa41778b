"""Message sets of Kafka 0.7 and Jafka."""

import struct
from random import Random

import pytest

from ottla.common.records.compression import MAX_INFLATED_BYTES
from ottla.common.records.jafka import (
    MESSAGE_COST_BYTES,
    PIECE_BYTES,
    STEP_MESSAGES,
    Piece,
    SetWalk,
    build_set,
    entry_size,
)
from ottla.errors import CorruptMessage, InvalidRecord, MessageTooLarge
from tests.common.records.jafka_messages import HELLO, message, packed

LIMIT = 1000


def check_produced(
    data: bytes | memoryview, max_payload_bytes: int, *, max_inflated_bytes: int = MAX_INFLATED_BYTES
) -> tuple[bytes, list[bytes]]:
    """Go through all of a set; returns its good part, and the payloads."""
    walk = SetWalk(data, max_payload_bytes, max_inflated_bytes=max_inflated_bytes)
    payloads: list[bytes] = []
    while not walk.is_over:
        payloads += walk.take()
    assert sum(piece.payload_count for piece in walk.pieces) == len(payloads)
    return bytes(data[: walk.end]), payloads


def test_a_message_is_what_jafka_writes() -> None:
    assert build_set([b"hello"]) == HELLO
    assert build_set([]) == b""


def test_payloads_come_out_in_order_from_any_depth() -> None:
    data = HELLO + packed(message(b"a") + packed(message(b"") + message(b"b"))) + message(b"c", attributes=0x80)

    assert check_produced(data, LIMIT) == (data, [b"hello", b"a", b"", b"b", b"c"])


def test_a_truncated_last_message_is_dropped() -> None:
    data = HELLO + HELLO
    for cut in range(len(HELLO), len(data)):
        assert check_produced(data[:cut], LIMIT) == (HELLO, [b"hello"]), cut


def test_a_set_without_a_complete_message_is_corrupt() -> None:
    for cut in range(1, len(HELLO)):
        with pytest.raises(CorruptMessage):
            check_produced(HELLO[:cut], LIMIT)
    assert check_produced(b"", LIMIT) == (b"", [])


@pytest.mark.parametrize("size", [-1, 0, 5])
def test_an_impossible_message_size_is_corrupt(size: int) -> None:
    for front in (b"", HELLO):
        with pytest.raises(CorruptMessage):
            check_produced(front + struct.pack(">i", size) + bytes(20), LIMIT)


def test_the_limit_is_for_outer_payloads() -> None:
    large = bytes(LIMIT + 1)
    with pytest.raises(MessageTooLarge):
        check_produced(message(large), LIMIT)
    assert check_produced(packed(message(large)), LIMIT)[1] == [large]


def test_a_bomb_costs_bounded_memory() -> None:
    bombs = [packed(message(bytes(10_000))), packed(message(bytes(4000)) * 3), packed(packed(message(bytes(9_990))))]
    bombs.append(packed(message(bytes(6000))) * 2)
    for bomb in bombs:
        with pytest.raises(InvalidRecord):
            check_produced(bomb, LIMIT, max_inflated_bytes=10_000)


def test_many_messages_that_deflate_to_nothing_are_a_bomb_too() -> None:
    few, many = packed(message(b"") * 100), packed(message(b"") * 10_000)
    broker = 101 * (10 + MESSAGE_COST_BYTES)
    assert len(many) < 300
    assert len(check_produced(few, LIMIT, max_inflated_bytes=broker)[1]) == 100
    assert len(check_produced(message(b"") * 10_000, LIMIT, max_inflated_bytes=broker)[1]) == 10_000
    for bomb in (many, few * 2):
        with pytest.raises(InvalidRecord):
            check_produced(bomb, LIMIT, max_inflated_bytes=broker)


def test_nesting_of_compressed_sets_is_limited() -> None:
    data = message(b"x")
    for _ in range(20):
        data = packed(data)
    with pytest.raises(CorruptMessage, match="depth"):
        check_produced(data, LIMIT)


def test_entry_size_is_read_from_the_first_four_bytes() -> None:
    assert entry_size(HELLO[:4]) == len(HELLO)
    with pytest.raises(CorruptMessage):
        entry_size(bytes(4))


def test_nested_sets_are_walked_in_bounded_steps() -> None:
    inner = packed(message(b"a") * 1000) + message(b"b") * 1000
    walk = SetWalk(memoryview(packed(inner) + message(b"c") * 1000), 1 << 20)
    steps: list[list[bytes]] = []
    while not walk.is_over:
        steps.append(walk.take())
    assert b"".join(payload for step in steps for payload in step) == b"a" * 1000 + b"b" * 1000 + b"c" * 1000
    assert max(len(step) for step in steps) <= STEP_MESSAGES
    assert all(isinstance(payload, bytes) for step in steps for payload in step)


@pytest.mark.parametrize("is_packed", [False, True])
def test_a_large_set_is_split_at_message_boundaries(is_packed: bool) -> None:
    noise = Random(1).randbytes(1000)
    one = packed(message(noise) + message(noise[::-1])) if is_packed else message(noise)
    data = one * (2 * PIECE_BYTES // len(one) + 20)
    walk = SetWalk(data + one[:-1], 1 << 20)
    while not walk.is_over:
        walk.take()
    ends = [piece.end for piece in walk.pieces]
    assert ends[-1] == len(data) and len(ends) == 3
    for piece, start in zip(walk.pieces, [0, *ends[:-1]], strict=True):
        assert piece == Piece(piece.end, len(check_produced(data[start : piece.end], 1 << 20)[1]))
        assert piece.end - start < PIECE_BYTES + len(one)
