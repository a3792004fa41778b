"""Type checkers infer keys and values from the serializers, and the type parameters change nothing at run time."""

import os
import pickle
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ottla.client import Consumer, ConsumerRecord, Deserializer, Producer, Serializer, ShareConsumer, ShareRecord, sync
from tests.support.packages import installed

ROOT = Path(__file__).parents[2]
PROGRAM = Path(__file__).parent / "typed" / "inferred.py"


def marked_lines():
    return {number for number, line in enumerate(PROGRAM.read_text().splitlines(), 1) if line.endswith("# wrong")}


def check_with(*command):
    done = subprocess.run(
        [*command, PROGRAM], check=False, capture_output=True, text=True, env=os.environ | {"MYPYPATH": "src"}, cwd=ROOT
    )
    reported = {int(number) for number in re.findall(r"inferred\.py:(\d+):.* error", done.stdout)}
    assert reported == marked_lines(), done.stdout + done.stderr


def test_mypy_finds_exactly_the_wrong_lines(tmp_path):
    check_with(
        sys.executable, "-m", "mypy", "--strict", "--config-file=", "--follow-imports=silent", f"--cache-dir={tmp_path}"
    )


@pytest.mark.soak
def test_pyright_finds_exactly_the_wrong_lines():
    packages = installed(PROGRAM.with_name("requirements.txt"))
    check_with("env", f"PYTHONPATH={packages}", sys.executable, "-m", "pyright", "--pythonpath", sys.executable)


@pytest.mark.parametrize(
    "generic",
    [Consumer, ConsumerRecord, Producer, ShareConsumer, ShareRecord, sync.Consumer, sync.Producer, sync.ShareConsumer],
)
def test_an_annotation_with_type_parameters_can_be_evaluated(generic):
    assert generic[str, int].__args__ == (str, int)


def test_a_serializers_type_takes_a_parameter():
    assert Serializer[int].__args__[0] is int
    assert Deserializer[int].__args__ == (bytes, int)


def test_a_record_with_type_parameters_is_a_plain_named_tuple():
    record = ConsumerRecord[str, int]("orders", 0, 1, 2, "key", 3, ())
    assert type(record) is ConsumerRecord
    assert pickle.loads(pickle.dumps(record)) == ("orders", 0, 1, 2, "key", 3, ())
    assert not hasattr(record, "__dict__")


def test_a_client_with_type_parameters_still_checks_its_arguments():
    with pytest.raises(
        TypeError, match="value_serializer has type str; expected a function or an instance of Prepared"
    ):
        Producer[str, int]("localhost:9092", value_serializer="json")
