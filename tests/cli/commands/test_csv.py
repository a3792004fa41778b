"""`produce --input csv` and `--key-field`, without a schema."""

import asyncio
import codecs
import json
import subprocess
import uuid

import pyarrow as pa
import pytest
from pyarrow import parquet

from ottla.toolkit.loading import input_lines
from tests.support.process import OTTLA

PLAIN = 'id,name,note\n1,Müller,"a, ""b""\nc"\n2,bob,\n'
RECORDS = [("1", '{"id":"1","name":"Müller","note":"a, \\"b\\"\\nc"}'), ("2", '{"id":"2","name":"bob","note":null}')]
SEMICOLONS = 'id;name;note\n1;Müller;"a, ""b""\nc"\n2;bob;\n'


@pytest.fixture
def load(ottla):
    """Return a function that produces to a new topic, and returns the result and the stored keys and values."""

    def produce(data, *words):
        topic = uuid.uuid4().hex
        ottla("topics", "create", topic)
        result = ottla("produce", topic, "-q", *words, stdin=data if isinstance(data, bytes) else data.encode())
        lines = ottla("consume", topic, "--until", "end", "--json").out.splitlines()
        return result, [(record["key"], record["value"]) for record in map(json.loads, lines)]

    return produce


FORMS = {
    "plain": PLAIN,
    "no final newline": PLAIN.rstrip(),
    "CRLF": PLAIN.replace("\n", "\r\n"),
    "CR": PLAIN.replace("\n", "\r"),
    "semicolons": SEMICOLONS,
    "tabs in UTF-16": SEMICOLONS.replace(";", "\t").replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 without a mark": PLAIN.encode("utf-16-le"),
    "big-endian UTF-16": codecs.BOM_UTF16_BE + PLAIN.encode("utf-16-be"),
    "byte order mark and quotes": "\ufeff" + PLAIN.replace("id", '"id"'),
    "sep line": "\ufeffsep=:\r\n" + SEMICOLONS.replace(";", ":"),
    "empty rows": "\n;;\n" + SEMICOLONS.replace("\n2", '\n\n ;"";\n2') + ";;\n\x1a",
    "empty columns": 'id,name,note,,\n1,Müller,"a, ""b""\nc",,\n2,bob,,,\n',
    "padded header": PLAIN.replace("id,name,note", " id ,name\xa0,note "),
    "line break in the header": SEMICOLONS.replace("id;", '"id\n";'),
    "spaces after separators": 'id, name, note\n1, Müller, "a, ""b""\nc"\n2, bob, \n',
}


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_files_as_spreadsheets_save_them_give_the_same_records(load, monkeypatch, form):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 3)  # splits marks, characters, line ends and quoted cells
    assert load(FORMS[form], "-i", "csv", "--key-field", "id") == ((0, "", ""), RECORDS)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "message", "sent"),
    [
        ('a,b\n1,"x\ny"\n3\n4,5\n', "line 4: 1 cell, but the header has 2 (a, b)", 1),
        ("a;b;c\n1;2\n", "(a, b, c); add a ';' for each missing cell, or remove the line", 0),
        ("a,b\n1,2\n3,4,5\n", "line 3: 3 cells, but the header has 2", 1),
        ('a,b\n1,2\n3,"4\n5,6\n', "line 3: a quoted cell is never closed", 1),
        ('a,b\n1,"2\n3,"4"\n', "line 2: text follows a closing quote in line 3", 0),
        ("a,b, a\n1,2,3\n", "line 1: 2 columns are named 'a'", 0),
        (",a\n,1\n", "line 1: column 1 has no name", 0),
        ("a,,b\n1,2,3\n", "line 1: column 2 has no name", 0),
        ("a;b,c\n1;2\n", "choose with --separator", 0),
        ("Orders\na;b\n1;2\n", "--skip-lines", 0),
        ("# Exported\n# today\na,b\n", "line 1 looks like a comment", 0),
        ("a,b\n1,2\nü,3\n".encode("cp1252"), "line 3: not valid Unicode text", 1),
        (b"PK\x03\x04\xff\n", "is a gzip or zip file; decompress it first, or save a spreadsheet as CSV", 0),
        ('a,b\n1,2\n3,"' + "x\n" * 600_000, "line 3, where a quoted cell starts: the input exceeds", 1),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_bad_file_is_refused_with_its_cause_after_the_rows_before_it(load, data, message, sent):
    result, records = load(data, "-i", "csv")
    assert (result.code, len(records)) == (1, sent)
    assert message in result.err


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("name\nann\nZoë\n", "-i csv"),
        ('{"a": 1}\n{"a": 2}\n{"a": "ë"}\n', "--key-field a"),
        ('{"value": 1}\n{"value": 2}\n{"value": "ë"}\n', "-i json"),
        ("ann\nbob\nZoë\n", "--encoding utf-8"),
    ],
)
def test_no_row_is_sent_if_any_file_has_another_encoding(load, tmp_path, text, words):
    files = [tmp_path / "good", tmp_path / "bad"]
    files[0].write_bytes(text.encode())
    files[1].write_bytes(text.encode("cp1252"))
    result, records = load("", *map(str, files), *words.split())
    assert (result.code, records, "bad, line 3" in result.err, "--encoding" in result.err) == (1, [], True, True)
    assert "a second run would send them again" in load(text.encode("cp1252"), *words.split())[0].err


@pytest.mark.slow
def test_a_file_as_standard_input_is_checked_from_its_position(address, ottla, tmp_path):
    ottla("topics", "create", topic := uuid.uuid4().hex)
    (tmp_path / "in.csv").write_bytes("title\nname\nann\nZoë\n".encode("cp1252"))
    for words, code in (([], 1), (["--encoding", "cp1252"], 0)):
        with open(tmp_path / "in.csv", "rb", buffering=0) as file:
            file.seek(len("title\n"))
            command = [*OTTLA, "produce", topic, "-b", address, "-i", "csv", *words]
            assert subprocess.run(command, stdin=file, timeout=60, check=False).returncode == code
    assert ottla("consume", topic, "--until", "end").out == '{"name":"ann"}\n{"name":"Zoë"}\n'


def test_a_second_separator_that_fits_every_row_must_be_chosen(load):
    text = "depth, m;mass, kg\n1,5;2,5\n"
    result, records = load(text, "-i", "csv")
    assert (result.code, "choose with --separator" in result.err, records) == (1, True, [])
    assert load(text, "-i", "csv", "--separator", ";")[0] == (0, "", "")


def test_an_encoding_is_obeyed_although_the_file_is_valid_utf_8_too(load):
    result, records = load("Zoë\n", "--encoding", "cp1252", "--strict")
    assert (result, records) == ((0, "", ""), [(None, "ZoÃ«")])


def test_an_encoding_that_contradicts_the_byte_order_mark_is_refused(load):
    result, records = load("\ufeffZoë\n", "--encoding", "latin1", "--no-strict")
    assert (result.code, "mark of UTF-8" in result.err, records) == (1, True, [])


ARRAY = [{"id": 1}, {"id": 2}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "words", "code", "sent"),
    [
        (json.dumps(ARRAY) + "\n", "", 1, 0),
        (json.dumps(ARRAY) + "\n", "--no-strict", 0, 1),
        (json.dumps(ARRAY, indent=2), "", 1, 0),
        ('\ufeff[{"id": 1},\r\n {"id": 2}]', "", 1, 0),
        (json.dumps(ARRAY), "--key-field id", 1, 0),
        (json.dumps(ARRAY, indent=2), "-i json", 1, 0),
        (json.dumps(ARRAY * 100_000), "", 1, 0),
    ],
    ids=lambda value: str(value)[:15],
)
def test_a_file_with_one_json_array_gets_the_command_for_its_elements(load, tmp_path, text, words, code, sent):
    (file := tmp_path / "in.json").write_bytes(text.encode())
    result, records = load("", str(file), *words.split())
    assert (result.code, len(records), result.err.count("jq -c '.[]' ")) == (code, sent, 1)


@pytest.mark.parametrize("text", ['[{"id": 1}]\n[{"id": 2}]\n', "[main] started\n", "[1, 2]\n"])
def test_lines_that_are_meant_as_they_are_get_no_advice_about_arrays(load, text):
    assert load(text) == ((0, "", ""), [(None, line) for line in text.splitlines()])


@pytest.mark.parametrize("chunk_bytes", [1, 1000])
@pytest.mark.parametrize("text", ['{\n  "id": 7\n}\n' * 2, '\ufeff{"id": "ü",\r\n\r\n "item": [1]}'])
def test_a_json_object_on_several_lines_is_a_likely_mistake(load, monkeypatch, text, chunk_bytes):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", chunk_bytes)
    monkeypatch.setattr(input_lines, "START_SECONDS", 60)
    result, records = load(text)
    assert (result.code, records, "--input whole" in result.err) == (1, [], True)
    result, records = load(text, "--no-strict")
    assert (result.code, len(records), result.err.count("--input whole")) == (0, len(text.splitlines()), 1)


@pytest.mark.parametrize("text", ["{", '{"id":\n{"id": 2}', "{\n  return 1;\n}", '{"id": 1\n\n"a"', "{main} up\n{"])
def test_broken_json_and_other_lines_with_braces_are_sent_without_a_warning(load, monkeypatch, text):
    monkeypatch.setattr(input_lines, "CHUNK_BYTES", 1)
    assert load(text) == ((0, "", ""), [(None, line) for line in text.splitlines()])


def test_an_unfinished_object_is_sent_although_its_pipe_stays_open(monkeypatch):
    monkeypatch.setattr(input_lines, "START_SECONDS", 0)

    async def pipe():
        yield [b"{"]
        await asyncio.Event().wait()

    async def first_lines():
        return await asyncio.wait_for(anext(input_lines.with_start(pipe(), "pipe", lambda lines: True, print)), 60)

    assert asyncio.run(first_lines()) == ([b"{"], False)


@pytest.mark.parametrize("row", ["04.05.2026;tea;04.05.2026", "tea;;cake"])
def test_a_first_row_that_cannot_be_a_header_is_told_of_columns(load, row):
    assert "if the file has no header, add only --columns" in load(row, "-i", "csv")[0].err
    assert len(load(row, "-i", "csv", "--columns", "a,b,c")[1]) == 1


def test_options_describe_what_the_file_does_not_show(load):
    words = "-i csv --skip-lines 1 --separator : --columns a,b --null - --encoding cp1252 --key-field B --key-field a"
    _, records = load("Orders\nü:-\n".encode("cp1252"), *words.split())
    assert records == [('{"B":null,"a":"ü"}', '{"a":"ü","b":null}')]


@pytest.mark.parametrize("header", [",item\n", '"","item"\n'])
def test_the_row_labels_of_pandas_and_r_get_a_name(load, header):
    result, records = load(f"{header}0,tea\n{header}0,cake\n", "-i", "csv")
    assert (result.code, "line 3 repeats the header" in result.err) == (0, True)
    assert [value for _, value in records] == ['{"row_label":"0","item":"tea"}', '{"row_label":"0","item":"cake"}']


def test_a_table_of_r_with_spaces_loads_and_so_does_the_advice_for_its_row_labels(load):
    assert load('"town" "n"\n"New York" 9\n', "-i", "csv")[1] == [(None, '{"town":"New York","n":"9"}')]
    labelled = '"town" "n"\n"1" "Lund" 9\n'
    assert "--skip-lines 1 --columns NAME,..." in load(labelled, "-i", "csv")[0].err
    _, records = load(labelled, "-i", "csv", "--skip-lines", "1", "--columns", "id,town,n")
    assert records == [(None, '{"id":"1","town":"Lund","n":"9"}')]


@pytest.mark.parametrize("cells", [['"Best" is too much', "slow"], ['"Open', "slow"], ['"Open', 'a nail of 5"']])
def test_tab_separated_text_without_quoting_loads_with_the_option_that_is_named(load, cells):
    text = f"id\treview\n1\t{cells[0]}\n2\t{cells[1]}\n"
    result, records = load(text, "-i", "csv")
    assert (result.code, records, "--no-quotes" in result.err) == (1, [], True)
    assert [json.loads(value)["review"] for _, value in load(text, "-i", "csv", "--no-quotes")[1]] == cells


@pytest.mark.parametrize("name", ["stock.csv", "STOCK.TSV"])
def test_a_csv_file_is_sent_only_if_the_options_leave_one_reading(load, tmp_path, name):
    (file := tmp_path / name).write_text("id,item\n1,tea\n")
    result, records = load("", str(file))
    assert (result.code, records, "--input csv" in result.err, "--input lines" in result.err) == (1, [], True, True)
    row = '{"id":"1","item":"tea"}'
    for words, expected in {
        "--input lines": [(None, "id,item"), (None, "1,tea")],
        "--key-separator ,": [("id", "item"), ("1", "tea")],
        "--key-field id": [("1", row)],
        "--separator ,": [(None, row)],
    }.items():
        assert load("", str(file), *words.split()) == ((0, "", ""), expected)


def test_a_parquet_file_needs_no_option(load, tmp_path):
    parquet.write_table(pa.table({"id": [1]}), file := tmp_path / "stock.parquet")
    assert load("", str(file)) == ((0, "", ""), [(None, '{"id":1}')])


def test_a_dropped_column_may_still_be_the_key(load):
    assert load("a,b\n1,2", "-i", "csv", "--key-field", "a", "--drop-column", "a")[1] == [("1", '{"b":"2"}')]


def test_a_repeated_or_missing_header_is_reported(load):
    result, records = load("a,b\n1,2\n\ufeffa,b\n,4\n", "-i", "csv", "--key-field", "a")
    assert [key for key, _ in records] == ["1", None]
    assert "line 3 repeats the header" in result.err
    assert "--columns" in load("1,2\n3,4\n", "-i", "csv")[0].err
    assert (
        "no column 'c' for the key; the header has a, b" in load("a,b\n1,2\n", "-i", "csv", "--key-field", "c")[0].err
    )


def test_the_key_comes_from_a_json_field_and_the_value_is_unchanged(load):
    lines = ['{"user": {"id": 1.50}}', '{"user.id": "ü"}', '{"user": {"id": null}}']
    result, records = load("\n".join([*lines, "", '{"user": {}}']), "--key-field", "user.id")
    assert records == list(zip(["1.50", "ü", None], lines, strict=True))
    assert "line 5: there is no field 'id' for the key" in result.err
    envelopes = '{"value": {"id": 7}}\n{"key": "7", "value": null}'
    assert load(envelopes, "-i", "json", "--key-field", "id")[1] == [("7", '{"id":7}'), ("7", None)]


def test_key_fields_of_the_same_name_keep_their_paths(load):
    words = ("--key-field", "from.id", "--key-field", "to.id", "--key-field", "to.zone")
    ((key, _),) = load('{"from": {"id": 1}, "to": {"id": 2, "zone": 3}}', *words)[1]
    assert key == '{"from.id":1,"to.id":2,"zone":3}'


@pytest.mark.parametrize(
    "words", ["--separator ;", "-i csv -D ;", "-i csv --separator ab", "--key-field a --key b", "--decimal-mark ,"]
)
def test_options_that_would_be_ignored_are_refused(ottla, words):
    assert ottla("produce", "t", *words.split()).code == 2
