"""The codecs both ways, what damage does, and the bound on what comes out. Kafka's own streams are in the verdicts."""

import gzip
import random
import struct
import zlib
from compression import zstd
from unittest.mock import Mock

import cramjam
import pytest
import zstandard
from hypothesis import given, settings
from hypothesis import strategies as st
from xxhash import xxh32_intdigest

from ottla.common.records.compression import Codec, deflate, inflate
from ottla.common.records.lz4_frame import inflate_lz4
from ottla.common.records.snappy_stream import inflate_snappy
from ottla.errors import DecompressionLimitExceeded, InvalidRecord, UnsupportedCompressionType
from tests.support.memory import allocated_by

PACKING = [Codec.GZIP, Codec.SNAPPY, Codec.LZ4, Codec.ZSTD]
LEVELS = [
    *[(Codec.GZIP, level) for level in (-1, 1, 9)],
    *[(Codec.LZ4, level) for level in (1, 9, 17)],
    *[(Codec.ZSTD, level) for level in (-131072, 1, 3, 22)],
]
TEXT = b"the quick brown fox " * 20_000  # 400,000 bytes: several blocks of every codec

DATA = st.binary(max_size=1_000) | st.binary(min_size=1, max_size=20).map(lambda piece: piece * 10_000)


@given(data=DATA, codec=st.sampled_from(list(Codec)))
@settings(max_examples=100, deadline=None)
def test_compression_round_trips(data: bytes, codec: Codec) -> None:
    assert inflate(codec, memoryview(deflate(codec, data))) == data


@pytest.mark.parametrize(("codec", "level"), LEVELS)
def test_levels_are_kafkas(codec: Codec, level: int) -> None:
    assert inflate(codec, memoryview(deflate(codec, TEXT, level))) == TEXT


@pytest.mark.parametrize("codec", PACKING)
def test_decompression_beyond_the_bound_is_invalid(codec: Codec) -> None:
    packed = memoryview(deflate(codec, TEXT))

    assert len(inflate(codec, packed, len(TEXT))) == len(TEXT)
    with pytest.raises(InvalidRecord):
        inflate(codec, packed, len(TEXT) - 1)


@given(cut=st.integers(1, 200), flip=st.integers(0, 199), codec=st.sampled_from(PACKING))
@settings(max_examples=200, deadline=None)
def test_corrupt_input_raises_only_invalid_record(cut: int, flip: int, codec: Codec) -> None:
    packed = bytearray(deflate(codec, bytes(range(256)) * 2))
    packed[flip % len(packed)] ^= 0xFF
    for damaged in (packed, packed[:-cut]):
        try:
            inflate(codec, memoryview(damaged), 1 << 20)
        except InvalidRecord:
            continue


@pytest.mark.parametrize("number", [5, 6, 7])
def test_numbers_without_a_codec_are_unsupported(number: int) -> None:
    with pytest.raises(UnsupportedCompressionType):
        Codec.of(number)


def test_codecs_have_the_names_of_settings() -> None:
    names = ("none", "uncompressed", "gzip", "snappy", "lz4", "zstd")
    assert [Codec.named(name) for name in names] == [0, 0, 1, 2, 3, 4]


@pytest.mark.parametrize("data", [b"", b"tiny", TEXT], ids=len)
def test_a_zstd_frame_states_its_size(data: bytes) -> None:
    packed = deflate(Codec.ZSTD, data)

    assert zstd.get_frame_info(packed).decompressed_size == len(data)
    assert zstandard.decompress(packed) == data  # which fails without the size


def test_gzip_members_are_read_one_after_the_other() -> None:
    packed = gzip.compress(b"one") + zlib.compress(b"two", wbits=31)

    assert inflate(Codec.GZIP, memoryview(packed)) == b"onetwo"


def test_many_tiny_gzip_members_cost_no_more_than_their_length() -> None:
    """Read as one stream after the other, a megabyte of them would be copied fifty thousand times."""
    assert inflate(Codec.GZIP, memoryview(gzip.compress(b"x") * 50_000)) == b"x" * 50_000


@pytest.mark.parametrize("size", [1, 100_000, 4 * 1024 * 1024])
def test_an_lz4_block_inflates_to_up_to_what_its_frame_declares(size: int) -> None:
    block = bytes(cramjam.lz4.compress_block(bytes(size), store_size=False))
    descriptor = b"\x60\x70"  # independent blocks of up to 4 MiB
    header = b"\x04\x22\x4d\x18" + descriptor + bytes([xxh32_intdigest(descriptor) >> 8 & 0xFF])
    frame = header + len(block).to_bytes(4, "little") + block + bytes(4)

    assert inflate_lz4(memoryview(frame), size) == bytes(size)


def test_lz4_frames_of_the_reference_library_are_read() -> None:
    """Linked blocks, which Kafka refuses, are refused; independent ones are read, with all checksums."""
    compressor = cramjam.lz4.Compressor(content_checksum=True, block_linked=False)
    compressor.compress(TEXT)
    assert inflate_lz4(memoryview(bytes(compressor.finish())), 1 << 20) == TEXT

    linked = cramjam.lz4.Compressor(block_linked=True)
    linked.compress(TEXT)
    with pytest.raises(InvalidRecord):
        inflate_lz4(memoryview(bytes(linked.finish())), 1 << 20)


def test_our_lz4_frames_are_read_by_the_reference_library() -> None:
    assert bytes(cramjam.lz4.decompress(deflate(Codec.LZ4, TEXT))) == TEXT


def test_snappy_without_framing_is_read() -> None:
    assert inflate_snappy(memoryview(bytes(cramjam.snappy.compress_raw(TEXT))), 1 << 20) == TEXT


def skippable_frame(content: bytes) -> bytes:
    return struct.pack("<II", 0x184D2A5F, len(content)) + content


NOISE = random.Random(1).randbytes(20_000)
ZSTD_FRAMES = [
    (skippable_frame(b""), b""),
    (deflate(Codec.ZSTD, b"one"), b"one"),
    (zstandard.compress(b""), b""),
    (skippable_frame(NOISE), b""),
    (zstandard.ZstdCompressor(write_checksum=True).compress(NOISE), NOISE),
    (deflate(Codec.ZSTD, TEXT), TEXT),
]
"""Frames with their contents."""


@pytest.mark.parametrize("order", [1, -1])
def test_all_zstd_frames_are_read_and_share_one_limit(order: int) -> None:
    packed, content = map(b"".join, zip(*ZSTD_FRAMES[::order], strict=True))

    assert inflate(Codec.ZSTD, memoryview(packed), len(content)) == content
    with pytest.raises(DecompressionLimitExceeded):
        inflate(Codec.ZSTD, memoryview(packed), len(content) - 1)


def test_many_tiny_zstd_frames_do_not_each_get_a_decompressor(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each of these frames asks for a window of 128 MiB, which a new decompressor would allocate again."""
    frame = bytes.fromhex("28b52ffd 0088 090000") + b"x"
    new_decompressor = Mock(wraps=zstd.ZstdDecompressor)
    monkeypatch.setattr(zstd, "ZstdDecompressor", new_decompressor)

    assert inflate(Codec.ZSTD, memoryview(frame * 100_000)) == b"x" * 100_000
    assert new_decompressor.call_count == 1


@pytest.mark.parametrize("before", [b"", deflate(Codec.ZSTD, b"whole")], ids=["first", "second"])
def test_a_truncated_zstd_frame_is_refused(before: bytes) -> None:
    """Also if all its content is there, and only the last block's header or the checksum is missing."""
    for frame, _ in ZSTD_FRAMES:
        for length in {*range(1, 8), *range(len(frame) - 7, len(frame))}:
            with pytest.raises(InvalidRecord, match="incomplete frame"):
                inflate(Codec.ZSTD, memoryview(before + frame[:length]))


@pytest.mark.parametrize("packed", [b"", deflate(Codec.ZSTD, b"whole") + bytes(8)], ids=["nothing", "garbage"])
def test_a_zstd_stream_consists_of_frames_only(packed: bytes) -> None:
    with pytest.raises(InvalidRecord):
        inflate(Codec.ZSTD, memoryview(packed))


@pytest.mark.parametrize("before", [b"", deflate(Codec.ZSTD, b"whole")], ids=["first", "second"])
def test_a_zstd_bomb_takes_no_more_memory_than_the_limit_allows(before: bytes) -> None:
    bomb = memoryview(before + deflate(Codec.ZSTD, bytes(32 << 20), 1))

    def refuse() -> None:
        with pytest.raises(DecompressionLimitExceeded):
            inflate(Codec.ZSTD, bomb, 1 << 20)

    assert allocated_by(refuse).peak_bytes < 4 << 20
