"""Input files as users write them, size limits, and the options for delimiters, partitions and trimming."""

import asyncio
import gzip
import io
import json
import uuid

import pytest

from ottla.cli.main import main
from ottla.common.records.builder import BatchBuilder
from ottla.errors import MessageTooLarge
from ottla.toolkit.loading import input_lines
from tests.support.memory import allocated_by

BOM = b"\xef\xbb\xbf"


@pytest.fixture
def topic(ottla):
    name = uuid.uuid4().hex
    assert ottla("topics", "create", name).code == 0
    return name


def stored(ottla, topic, field="value"):
    return [json.loads(line)[field] for line in ottla("consume", topic, "-u", "end", "--json").out.splitlines()]


@pytest.mark.slow
@pytest.mark.parametrize("chunk_bytes", [1, 4096])
@pytest.mark.parametrize(
    ("data", "flags"),
    [
        (BOM + "ann:é\r\n\r\n".encode() + BOM + b"bob:b\n \n", "--key-separator :"),
        ("ann:é\r\nbob:b".encode("utf-16"), "--key-separator : --encoding utf-16"),
        ("ann:é\nbob:b".encode("cp1252"), "--key-separator : --encoding cp1252"),
        ("ann:é\0;bob:b\0;".encode(), r"--key-separator : -D \0\x3b"),
        (BOM + '{"key":"ann","value":"é"}\n\n{"key":"bob","value":"b"}\n\n'.encode(), "-i json"),
    ],
)
def test_input_variants_give_the_same_records(ottla, topic, monkeypatch, data, flags, chunk_bytes):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", chunk_bytes)
    assert ottla("produce", topic, "-q", *flags.split(), stdin=data) == (0, "", "")
    assert ottla("consume", topic, "-u", "end", "-k", "-D", "|").out == "ann\té|bob\tb|"


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "gzip"])
def test_other_encodings_are_refused(ottla, topic, tmp_path, encoding):
    text = "log.retention.ms=-1\n"
    data = gzip.compress(text.encode(), mtime=0) if encoding == "gzip" else text.encode(encoding)
    for command in (("produce", topic), ("commitlog", "append", str(tmp_path / "log"))):
        code, out, err = ottla(*command, stdin=data)
        assert (code, out, "--encoding" in err) == (1, "", True)
    assert stored(ottla, topic) == []


def test_binary_input_is_untouched(ottla, topic):
    ottla("produce", topic, "--encoding", "binary", stdin=BOM + b"a\r\n")
    assert stored(ottla, topic) == ["\ufeffa\r"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bad", "flags"),
    [
        (b"no separator", "--key-separator :"),
        (b"k:\xff", "--key-separator : --encoding utf-8"),
        (b"k:" + b"x" * 3000, "--key-separator :"),
        (b"k:" + b"x" * 1990, "--key-separator :"),
        (b'{"key":"k","value_base64":1234}', "-i json"),
        (b'{"key":"k","value":"a","value":"b"}', "-i json"),
        (b'{"key":"k","value":"a","headers":[{"name":null}]}', "-i json"),
        (b'{"value":"a compacted topic needs a key"}', "-i json"),
        (b'{"key":"k","value":"a","timestamp_ms":9000000000000000}', "-i json"),
        (b'{"key":"k","value":"a","partition":7}', "-i json --keep-partition"),
    ],
    ids=lambda value: str(value)[:50],
)
def test_exactly_the_lines_before_a_bad_one_are_sent(ottla, topic, bad, flags):
    ottla("topics", "alter", topic, "-c", "max.message.bytes=2000", "-c", "cleanup.policy=compact")
    good = b'{"key":"k","value":"v"}\n' if "json" in flags else b"k:v\n"
    code, _, err = ottla("produce", topic, *flags.split(), stdin=good * 2 + bad + b"\n" + good)
    assert (code, "line 3" in err, len(stored(ottla, topic))) == (1, True, 2)


def test_json_values_keep_their_text_and_unknown_fields_are_named_once(ottla, topic):
    value = '{"name":"Zoë","price":19.90,"n":[1.123456789012345678,1e400,-0,true,null,{}]}'
    line = f'{{"Key":"ann","timestamp":1,"value":{value}}}\n'.encode()
    assert ottla("produce", topic, "-i", "json", "--no-strict", stdin=line * 2).err.count("'Key', 'timestamp'") == 1
    assert stored(ottla, topic) == [value] * 2


def test_a_timestamp_in_seconds_is_questioned(ottla, topic):
    assert "like seconds" in ottla("produce", topic, "-i", "json", stdin=b'{"value":1,"timestamp_ms":1700000000}').err


def test_keep_partition(ottla, topic):
    ottla("topics", "grow", topic, "3")
    for flags in ((), ("--keep-partition",)):
        ottla("produce", topic, "-i", "json", "-p", "1", *flags, stdin=b'{"value":"a","partition":2}')
    assert sorted(stored(ottla, topic, "partition")) == [1, 2]


def test_records_may_be_as_large_as_the_topic_allows(ottla, topic, tmp_path):
    value, log = b"x" * 2_000_000, str(tmp_path / "log")
    assert "max.message.bytes" in ottla("produce", topic, "-i", "whole", stdin=value).err
    assert ottla("produce", topic, "-z", "zstd", stdin=value).code == 0
    ottla("topics", "alter", topic, "-c", "max.message.bytes=3000000")
    assert ottla("produce", topic, stdin=value).code == 0
    ottla("commitlog", "append", log, stdin=value)
    assert ottla("commitlog", "import", log, topic).code == 0
    assert list(map(len, stored(ottla, topic))) == [len(value)] * 3


def test_a_long_line_is_refused_without_reading_it_all():
    stream = io.BytesIO(b"x" * 4_000_000)

    async def read():
        return [lines async for lines in input_lines.read_lines(stream, "input", 1000)]

    with pytest.raises(MessageTooLarge, match="input, line 1"):
        asyncio.run(read())
    assert stream.tell() == input_lines.CHUNK_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_decode_streams(tmp_path, monkeypatch, flags):
    builder = BatchBuilder()
    builder.append(0, None, b"x" * 20_000, ())
    batch = bytes(builder.build())
    (tmp_path / "log").write_bytes(b"".join(offset.to_bytes(8, "big") + batch[8:] for offset in range(400)))

    def decode():
        with (tmp_path / "out").open("w") as out, monkeypatch.context() as patch:
            patch.setattr("sys.stdout", out)
            with pytest.raises(SystemExit):
                main(["decode", str(tmp_path / "log"), *flags])

    assert allocated_by(decode).peak_bytes < 2_000_000 < 8_000_000 < (tmp_path / "out").stat().st_size


def test_a_format_after_f_is_told_of_the_format_option(ottla):
    done = ottla("consume", "t", "-f", "%k %s")
    assert (done.code, "use --format" in done.err) == (2, True)


def test_append_does_not_truncate_a_file_of_another_kind(ottla, tmp_path):
    notes = tmp_path / "notes.txt"
    notes.write_text("these are not records\n")
    assert ottla("commitlog", "append", str(notes), "value").code == 1
    assert notes.read_text() == "these are not records\n"


@pytest.mark.slow
def test_trim(ottla, topic):
    ottla("topics", "alter", topic, "-c", "retention.ms=-1")
    ottla("produce", topic, "-i", "json", stdin=b"".join(b'{"value":1,"timestamp_ms":%d}\n' % n for n in (10, 20, 30)))
    for flags, code, left in [
        ("end -n", 0, 3),
        ("4", 1, 3),
        ("1 -p 1", 1, 3),
        ("@1969-12-31T23:59:59.999", 0, 3),
        ("1", 0, 2),
        ("@1777896000000000", 2, 2),
        ("@2096-05-04 -n", 1, 2),
        ("@25", 1, 2),
        ("@25 --force", 0, 1),
        ("end", 0, 0),
    ]:
        assert ottla("topics", "trim", topic, "--before", *flags.split()).code == code, flags
        assert len(stored(ottla, topic)) == left, flags


@pytest.mark.slow
@pytest.mark.parametrize("time", ["2096-05-04", "2999-01-01T00:00Z", "9999-12-31", "4102444800000"])
def test_a_trim_before_a_future_time_deletes_nothing_unless_it_is_confirmed(ottla, topic, time):
    ottla("produce", topic, stdin=b"a\n")
    done = ottla("topics", "trim", topic, "--before", f"@{time}")
    assert (done.code, "is in the future" in done.err, stored(ottla, topic)) == (1, True, ["a"])
    done = ottla("topics", "trim", topic, "--before", f"@{time}", "--force")
    assert (done.code, stored(ottla, topic)) == (0, [])


def test_a_group_id_cannot_forge_rows(ottla, topic):
    group = "g\nforged\t\x1b[2J\x9b"
    ottla("groups", "reset", group, "--to", "start", "--topic", topic)
    listed = ottla("groups", "list", "--json").out
    assert (json.loads(listed)[0]["group"], listed.strip().isprintable()) == (group, True)
    for command in (("list",), ("describe", group), ("delete", group), ("delete", group)):
        _, out, err = ottla("groups", *command)
        assert r"g\nforged\t\x1b[2J\x9b" in out + err
