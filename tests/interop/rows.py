"""Records that every client can produce and consume."""

from tests.interop.clients import Row


def rows_of(count: int, start: int = 0) -> list[Row]:
    return [Row(f"key-{i % 7}", f"value number {i}") for i in range(start, start + count)]
