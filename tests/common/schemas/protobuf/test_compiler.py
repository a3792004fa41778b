"""What is refused, what an import can reach, and protoc's process."""

import base64
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from ottla.common.schemas.model import InvalidSchema
from ottla.common.schemas.protobuf.built_in import built_in_texts
from ottla.common.schemas.protobuf.protoc import Protoc
from ottla.common.system import child_watchdog
from tests.support.protobuf import PROTO3, schema, source

CITY = PROTO3 + "package geo; message City { string name = 1; }"


def encoded(**fields):
    return base64.b64encode(FileDescriptorProto(**fields).SerializeToString()).decode()


@pytest.fixture
def protoc():
    instance = Protoc()
    yield instance
    instance.close()


REFUSED = {
    "empty": (" \n", "the schema is empty"),
    "prose": ("hello world", "^line 1, column 1: Expected top-level statement"),
    "base64 of something else": ("abcd", "Expected top-level statement"),
    "syntax": (PROTO3 + "\nmessage M { int32 a = ; }", "^line 2, column 23: Expected field number$"),
    "unknown type": (PROTO3 + "message M { Kilograms a = 1; }", '"Kilograms" is not defined'),
    "duplicate number": (PROTO3 + "message M { int32 a = 1; int32 b = 1; }", "number 1 has already been used"),
    "undeclared option": (PROTO3 + "option (mine) = 1;", r'Option "\(mine\)" unknown'),
    "many errors": (PROTO3 + "} " * 5000, "^line 1, column 20: Expected top-level statement"),
    "null character": (PROTO3 + "\0", "Invalid control characters"),
    "open comment": (PROTO3 + "/* " * 50_000, "inside block comment"),
    "open string": (PROTO3 + '"' + '\\"' * 50_000, "line 1"),
    "nested messages": (PROTO3 + "message M {" * 40 + "}" * 40, "nest|recursion"),
    "deeply nested messages": (PROTO3 + "message M {" * 5000, "nested more than 100 deep"),
    "deeply nested option": (PROTO3 + "option (a) = {" + "a <" * 5000, "nested more than 100 deep"),
    "long name": (PROTO3 + f"message {'M' * 1001} {{}}", "has 1001 characters; the limit is 1000"),
    "oversized": (PROTO3 + " " * (1 << 20), "the limit is 1048576"),
    "misplaced map_entry": (PROTO3 + "option map_entry = true;", "only in a message"),
    "text as a descriptor's name": (
        encoded(message_type=[{"name": "A {} message B"}]),
        "Invalid symbol name: A {} message B",
    ),
    "descriptor without a type": (
        encoded(message_type=[{"name": "M", "field": [{"name": "a", "number": 1, "type_name": "X"}]}]),
        '"X" is not defined',
    ),
}


@pytest.mark.parametrize(("text", "reason"), REFUSED.values(), ids=REFUSED)
def test_an_invalid_schema_is_refused_without_noise(text, reason, capfd, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(InvalidSchema, match=reason) as refusal:
        schema(text)
    assert "ottla-protoc" not in str(refusal.value)
    assert len(str(refusal.value)) < 2000
    assert capfd.readouterr() == ("", "")
    assert list(tmp_path.iterdir()) == []


def test_an_error_in_a_reference_names_it():
    with pytest.raises(InvalidSchema, match=r"^geo/city\.proto, line 2, column 9: Expected message name"):
        schema(PROTO3 + 'import "geo/city.proto";', {"geo/city.proto": PROTO3 + "\nmessage {}"})


@pytest.mark.parametrize(
    "spelling", ['import "{}";', "import public '{}';", 'import /* */ weak "" "{}";', 'import//\n"{}";']
)
def test_an_import_reads_no_file(spelling, tmp_path, monkeypatch):
    (tmp_path / "city.proto").write_text(CITY)
    monkeypatch.chdir(tmp_path)
    for name in (str(tmp_path / "city.proto"), "city.proto", "0", "google/protobuf/../type/date.proto"):
        for text in (PROTO3 + spelling.format(name), encoded(dependency=[name])):
            with pytest.raises(InvalidSchema, match="has no reference; add a reference with that name"):
                schema(text)


def test_an_import_in_a_comment_or_string_is_none():
    text = PROTO3 + '// import "a";\n/* import "b"; */ option java_package = \'import "c";\';'
    assert "java_package" in schema(text).printed()


@pytest.mark.parametrize("name", ["", "/city.proto", "../city.proto", "a//b", "a=b", "a:b", "a\\b", "a\n", "a" * 501])
def test_a_reference_name_must_be_a_relative_path(name):
    with pytest.raises(InvalidSchema, match="is not a relative path"):
        schema(PROTO3, {name: CITY})


@pytest.mark.parametrize("name", ["schema.proto", "schema.proto/a", "output", "0", "-h", "@a", "města/a b.proto"])
def test_any_valid_reference_name_works(name):
    parsed = schema(PROTO3 + f'import "{name}"; message M {{ geo.City city = 1; }}', {name: CITY})
    assert parsed.encode({"city": {"name": "A"}}) == b"\0\n\3\n\1A"


def test_references_may_be_indirect_shared_and_descriptors():
    city = {"city.proto": schema(CITY).serialized()}
    home = source(PROTO3 + 'import public "city.proto";', city)
    work = source(PROTO3 + 'import "city.proto"; message Work { geo.City city = 1; }', city)
    text = PROTO3 + 'import "home"; import "work"; message M { geo.City home = 1; Work work = 2; }'
    parsed = schema(text, {"home": home, "work": work})
    value = {"home": {"name": "Brno"}, "work": {"city": {"name": "Linz"}}}
    assert parsed.decode(parsed.encode(value)) == value


def test_a_direct_reference_overrides_an_indirect_version():
    work = source(PROTO3 + 'import "city.proto";', {"city.proto": CITY.replace("name", "old")})
    text = PROTO3 + 'import "city.proto"; import "work"; message M { geo.City city = 1; }'
    parsed = schema(text, {"city.proto": CITY, "work": work})
    assert parsed.decode(b"\0\n\0") == {"city": {"name": ""}}


def test_an_import_cycle_is_refused():
    with pytest.raises(InvalidSchema, match="recursively imports itself: a -> b -> a"):
        schema(PROTO3 + 'import "a";', {"a": PROTO3 + 'import "b";', "b": PROTO3 + 'import "a";'})


def test_the_built_in_files_can_be_imported():
    names = [name for name in built_in_texts() if not name.endswith("_features.proto")]
    assert {"google/protobuf/timestamp.proto", "google/type/date.proto", "confluent/meta.proto"} <= set(names)
    assert schema(PROTO3 + "".join(f'import "{name}";' for name in names)).printed().count("import") == len(names)


def test_threads_get_their_own_results():
    def outcome(number):
        try:
            return schema(PROTO3 + f"message M{number} {{ {'M' if number % 2 else 'X'}{number} a = 1; }}").printed()
        except InvalidSchema as error:
            return str(error)

    with ThreadPoolExecutor(8) as pool:
        for number, text in enumerate(pool.map(outcome, range(16))):
            assert (f"M{number} a = 1;" if number % 2 else f'"X{number}" is not defined') in text


def test_a_slow_compilation_is_ended():
    protoc = Protoc(max_cpu_seconds=0.001)
    with pytest.raises(InvalidSchema, match=r"too complex: compiling it takes over 0\.001 s"):
        protoc.compile(PROTO3 + "".join(f"message M{number} {{}}" for number in range(50_000)), {})


@pytest.mark.parametrize(
    ("cause", "error", "reason"), [(signal.SIGSEGV, InvalidSchema, "crashed"), (signal.SIGKILL, OSError, "try again")]
)
def test_protoc_starts_again_after_it_dies(protoc, cause, error, reason, monkeypatch):
    child = protoc._running_child()
    flush = child.stdin.flush

    def die_with_the_request():
        monkeypatch.undo()
        child.send_signal(signal.SIGSTOP)
        flush()
        child.send_signal(cause)
        child.send_signal(signal.SIGCONT)

    monkeypatch.setattr(child.stdin, "flush", die_with_the_request)
    with pytest.raises(error, match=reason):
        protoc.compile(CITY, {})
    assert protoc.compile(CITY, {})[-1].package == "geo"


FORKING = """
import os
from ottla.common.schemas.protobuf.protoc import PROTOC

def compile_in():
    PROTOC.compile("message M {}", {})
    return PROTOC._child.pid

first = compile_in()
if os.fork() == 0:
    raise SystemExit(compile_in() == first)
assert os.wait()[1] == 0 and compile_in() == first
"""


@pytest.mark.slow
def test_a_fork_gets_its_own_protoc_and_both_exit_silently():
    result = subprocess.run([sys.executable, "-Werror", "-c", FORKING], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


def test_confluents_options_need_no_import():
    body = 'message M { int32 a = 1 [(confluent.field_meta) = { doc: "d" }]; } // end'
    assert schema(PROTO3 + body).printed() == schema(PROTO3 + 'import "confluent/meta.proto";' + body).printed()
    with pytest.raises(InvalidSchema, match=r"confluent\.other_meta.* unknown"):
        schema(PROTO3 + body.replace("field_meta", "other_meta"))


def test_a_protoc_that_hangs_is_replaced(protoc, monkeypatch):
    protoc._running_child().send_signal(signal.SIGSTOP)
    with monkeypatch.context() as patch:
        patch.setattr(child_watchdog, "CHECK_SECONDS", 0.001)
        with pytest.raises(OSError, match="did not respond"):
            protoc.compile(CITY, {})
    assert protoc.compile(CITY, {})[-1].package == "geo"
