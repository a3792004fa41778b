"""`ottla consume --filter` and `--where`."""

import json
import re
import shlex

import pytest

from ottla.client import TopicPartition, sync
from tests.support.ports import find_free_port

COMMITTING = ("--protocol", "consumer", "-X", "enable.auto.commit=true")


@pytest.fixture
def topic(ottla, request):
    name = re.sub(r"\W", "_", request.node.name)
    ottla("topics", "create", name)
    changes = [{"schema": None, "payload": {"id": number, "op": op}} for number, op in enumerate("cdcdcc")]
    lines = "".join(f"k{number}|{json.dumps(change)}\n" for number, change in enumerate(changes))
    assert ottla("produce", name, "--key-separator", "|", stdin=lines.encode()).code == 0
    return name


def offsets(ottla, topic, *options):
    result = ottla("consume", topic, "--until", "end", "--format", "%o", *options)
    assert result.code == 0, result.err
    return result.out


def test_only_matches_are_printed_and_counted(ottla, topic):
    assert offsets(ottla, topic, "--where", "op = c and id > 0") == "245"
    assert offsets(ottla, topic, "--where", "op = d or id = 0", "--where", "id < 3") == "01"
    assert offsets(ottla, topic, "--where", "op = d", "--count", "2") == "13"
    assert offsets(ottla, topic, "--filter", "K4") == "4"
    assert offsets(ottla, topic, "--filter", "k4", "--filter-in", "value") == ""
    result = ottla("consume", topic, "--until", "end", "--where", "id = 1")
    assert json.loads(result.out) == {"schema": None, "payload": {"id": 1, "op": "d"}}
    assert "5 did not match" in result.err


def test_a_group_commits_up_to_the_last_record_that_it_examined(ottla, address, topic):
    options = ("--group", "filtered", "--protocol", "consumer", "--where", "op = d")
    with sync.Admin(address) as admin:
        for more, printed, committed in ((("--count", "1"), "1", 2), ((), "3", 6)):
            assert offsets(ottla, topic, *options, *more, *COMMITTING) == printed
            assert admin.groups.committed("filtered")[TopicPartition(topic, 0)].offset == committed
    assert "also commits the records that do not match" in ottla("consume", topic, "-u", "end", "-q", *options).err


@pytest.mark.parametrize(
    "options",
    [
        *(("--where", text) for text in ("op = d and id =", "op = d, id = 1", "")),
        *(("--filter-in", "key"), ("--filter", "x", "--share-group", "s")),
    ],
)
def test_an_unusable_filter_is_a_usage_error(ottla, options):
    assert ottla("consume", "absent", *options).code == 2


def test_decoding_is_suggested_where_encoded_values_are_shown_or_searched(ottla, topic, monkeypatch):
    ottla("produce", topic, "--input", "whole", "--encoding", "binary", stdin=b"\0\0\0\0\1\2")
    assert "--decode" not in ottla("consume", topic, "-u", "end").err
    assert "--decode" in ottla("consume", topic, "-u", "end", "--where", "id = 1").err
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert ottla("consume", topic, "-u", "end").err.count("--decode") == 1
    assert "--decode" not in ottla("consume", topic, "-u", "end", "--hex").err


def test_a_field_that_no_record_had_is_named(ottla, topic):
    result = ottla("consume", topic, "-u", "end", "-q", "--where", "op = x and tabel = a")
    assert (result.code, result.err.count("no record had"), "'tabel'" in result.err) == (0, 1, True)
    assert ottla("consume", topic, "-u", "end", "-q", "--where", "op = x").err == ""


@pytest.fixture
def unexaminable(ottla, topic):
    """Offsets 6 and 7 cannot be examined, and 8 matches `op = d`."""
    ottla("produce", topic, stdin=b'{"n": 1e99999999999999999999}\n' * 2 + b'{"op": "d"}\n')
    return ("consume", topic, "-u", "end", "--format", "%o", "--where", "op = d")


@pytest.mark.parametrize(("rule", "code"), [((), 1), (("--no-strict",), 0)])
def test_unexamined_records_are_counted_and_fail_the_command(ottla, topic, unexaminable, rule, code):
    result = ottla(*unexaminable, *rule)
    assert (result.code, result.out) == (code, "138")
    assert "4 did not match" in result.err
    assert f"2 records could not be examined, the first in {topic}-0 at offset 6: " in result.err
    assert ottla(*unexaminable, "--quiet").err.count("could not be examined") == 1


def test_a_confirmed_group_reports_unexamined_records_and_continues(ottla, unexaminable):
    options = (*unexaminable, "--group", "lenient", "--no-strict", *COMMITTING)
    result = ottla(*options)
    assert (result.code, result.out, result.err.count("commits the records that cannot be")) == (0, "138", 1)
    assert "2 records could not be examined" in result.err
    assert ottla(*options).out == ""


def test_a_strict_group_stops_before_an_unexamined_record_and_can_skip_it(ottla, unexaminable):
    options = (*unexaminable, "--group", "a group", *COMMITTING, "--strict")
    for printed in ("13", ""):
        result = ottla(*options)
        assert (result.code, result.out) == (1, printed)
        assert ottla(*shlex.split(result.err.split("`")[-2])[1:]).code == 0
    result = ottla(*options)
    assert (result.code, result.out) == (0, "8")


def test_an_unreachable_registry_fails_a_search_and_stops_a_group(ottla, address, topic):
    ottla("produce", topic, "--input", "whole", "--encoding", "binary", stdin=b"\0\0\0\0\1\2")
    down = ("--registry", f"http://127.0.0.1:{find_free_port()}", "-X", "max.retries=0")
    for condition in (("--where", "id = 9"), ("--filter", "absent"), ("--where", "id = 9", "-g", topic, *COMMITTING)):
        result = ottla("consume", topic, "-u", "end", *down, *condition)
        assert result.code == 1
        assert "at offset 6: cannot reach the schema registry" in result.err
    with sync.Admin(address) as admin:
        assert admin.groups.committed(topic)[TopicPartition(topic, 0)].offset == 6


def test_text_and_binary_values_among_json_do_not_fail_a_script(ottla, topic):
    for value in (b"plain text", b"\xff\xfe", (7).to_bytes(8)):
        ottla("produce", topic, "--input", "whole", "--encoding", "binary", stdin=value)
    assert offsets(ottla, topic, "--where", "op = d") == "13"


def test_a_group_that_commits_refuses_a_name_that_holds_syntax(ottla, topic):
    for text in ("not op = d", "where op = d", "deleted and op = d", "1 = 1 and 'op' = d"):
        assert ottla("consume", topic, "-u", "end", "-g", topic, *COMMITTING, "--where", text).code == 2
    assert offsets(ottla, topic, "--where", "not after = 1") == ""
    assert offsets(ottla, topic, "-g", topic, *COMMITTING, "--where", '"not after" = 1 or op = d') == "13"
