"""Every codec against independent implementations, on seeded binary data that crosses block boundaries.

The broker's recompression is checked against librdkafka. That is also the oracle for snappy, because python-snappy
wraps the library that we use.
"""

import random
import struct

import cramjam
import lz4.block
import lz4.frame
import pytest
import zstandard
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from ottla.common.records.compression import Codec, deflate, inflate
from ottla.common.records.lz4_frame import _inflate_block
from ottla.errors import InvalidRecord
from tests.support.process import started

SIZE_PREFIX_LOOKALIKE = b"a" * 65526 + bytes.fromhex("000000770f00000000000085a80000000000010d800000000000")
"""As the value of a record, its last LZ4 block also decodes as a size prefix followed by another block."""
BLOCK_BOUNDARIES = (0, 32 * 1024, 64 * 1024, 128 * 1024)
ORACLES = {
    Codec.GZIP: (cramjam.gzip.compress, cramjam.gzip.decompress),
    Codec.LZ4: (
        lambda data: lz4.frame.compress(data, block_linked=False, block_checksum=len(data) % 2 == 0),
        lambda data: lz4.frame.decompress(data),  # noqa: PLW0108 (the package may be missing)
    ),
    Codec.ZSTD: (zstandard.compress, lambda data: zstandard.decompress(data, 1 << 20)),
}


def packed_numbers(rng, size):
    number = struct.Struct(rng.choice("<>") + rng.choice("IQd"))
    bits = rng.choice((1, 8, 17, 32))
    return b"".join(number.pack(rng.getrandbits(bits)) for _ in range(size // number.size + 1))[-size:]


def sparse_bytes(rng, size):
    data = bytearray(size)
    for _ in range(size // rng.choice((4, 16, 200)) + 1):
        data[rng.randrange(size)] = rng.randrange(256)
    return bytes(data)


def sample(seed, boundaries=BLOCK_BOUNDARIES):
    rng = random.Random(seed)
    generate = rng.choice((packed_numbers, packed_numbers, sparse_bytes, sparse_bytes, random.Random.randbytes))
    boundary = rng.choice(boundaries)
    head = (generate(rng, 512) * (boundary // 512))[:-32] if boundary else b""
    return head + generate(rng, rng.randint(1, 120))


@pytest.mark.parametrize("codec", [Codec.GZIP, Codec.LZ4, Codec.ZSTD], ids=lambda codec: codec.name)
@pytest.mark.parametrize("seeds", [200, pytest.param(5000, marks=pytest.mark.soak)])
def test_codecs_agree_with_other_libraries(codec, seeds):
    compress, decompress = ORACLES[codec]
    for seed in range(seeds):
        data = sample(seed)
        assert inflate(codec, memoryview(bytes(compress(data)))) == data, seed
        assert bytes(decompress(deflate(codec, data))) == data, seed


@pytest.mark.slow
def test_short_lz4_blocks_are_never_read_as_size_prefixed():
    compress, _ = ORACLES[Codec.LZ4]
    for seed in range(20_000):
        data = bytes(3) + sample(seed, [0])
        assert inflate(Codec.LZ4, memoryview(compress(data))) == data, seed


def test_lz4_blocks_are_read_as_the_reference_library_reads_them():
    """Whole, truncated, corrupt and oversized blocks."""

    def read(decompress, block):
        try:
            return decompress(memoryview(block), 1 << 16)
        except lz4.block.LZ4BlockError, InvalidRecord:
            return None

    samples = [SIZE_PREFIX_LOOKALIKE[1 << 16 :], bytes(1 << 16), bytes((1 << 16) + 1)]
    for seed, data in enumerate([*samples, *(bytes(3) + sample(seed, [0]) for seed in range(5000))]):
        block = lz4.block.compress(data, store_size=False)
        changed = bytearray(block)
        changed[seed % len(block)] ^= 1 << seed % 8
        for variant in (block, block[: 1 + seed % len(block)], changed, lz4.block.compress(data)):
            assert read(_inflate_block, variant) == read(lz4.block.decompress, variant), seed
    large = memoryview(lz4.block.compress(bytes(300_000), store_size=False))
    assert _inflate_block(large, 4 << 20) == bytes(300_000)


@pytest.fixture(scope="module")
def client_settings(tmp_path_factory):
    with started(tmp_path_factory.mktemp("data"), "ottla.flush.policy=os") as broker:
        yield {"bootstrap.servers": broker.address}


@pytest.mark.slow
@pytest.mark.parametrize(("sent", "stored"), [("lz4", "zstd"), ("zstd", "snappy"), ("snappy", "gzip"), ("gzip", "lz4")])
def test_recompression_keeps_librdkafkas_records_intact(client_settings, sent, stored):
    values = [SIZE_PREFIX_LOOKALIKE, *map(sample, range(100))]
    admin = AdminClient(client_settings)
    admin.create_topics([NewTopic(sent, 1, 1, config={"compression.type": stored})])[sent].result()
    producer = Producer({**client_settings, "compression.type": sent, "batch.num.messages": 1})
    for value in values:
        producer.produce(sent, value)
    assert producer.flush(60) == 0

    consumer = Consumer({**client_settings, "group.id": sent, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
    consumer.assign([TopicPartition(sent, 0, 0)])
    received = [message.value() for message in consumer.consume(len(values), 60)]
    consumer.close()

    assert [offset for offset, (a, b) in enumerate(zip(values, received, strict=True)) if a != b] == []
