"""Type checkers infer keys and values from the serializers, and the type parameters change nothing at run time."""

import os
import pickle
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, Generic, TypeVar, get_args, get_origin

import pytest

from ottla import client
from ottla.client import (
    Consumer,
    ConsumerRecord,
    Deserializer,
    Producer,
    Serializer,
    ShareConsumer,
    ShareRecord,
    registry,
    serializers,
    sync,
)
from tests.support.packages import installed
from tests.support.pages import ROOT, left_to

SHOP = ROOT / "examples/fastapi_shop"
PROGRAM = Path(__file__).parent / "typed" / "inferred.py"
T = TypeVar("T")
GENERIC_CLASSES = [
    value
    for module in (client, sync, registry, serializers)
    for name in getattr(module, "__all__", ("PreparedSerializer", "PreparedDeserializer"))
    if isinstance(value := getattr(module, name), type) and getattr(value, "__parameters__", ())
]


def check_with(*command, **environment):
    """Run a type checker on the program, after the files that the command names."""
    options = {"capture_output": True, "text": True, "env": os.environ | environment, "cwd": SHOP}
    done = subprocess.run([sys.executable, "-m", *command, PROGRAM], check=False, **options)
    errors = re.findall(r"(\w+\.py):(\d+):.* error", done.stdout)
    lines = enumerate(PROGRAM.read_text().splitlines(), 1)
    marked = {(PROGRAM.name, str(number)) for number, line in lines if line.endswith("# wrong")}
    assert set(errors) == marked, done.stdout + done.stderr


@pytest.mark.timeout(600)
def test_mypy_finds_exactly_the_wrong_lines_and_accepts_the_tutorial(tmp_path):
    """One run does both, because most of its time goes into the libraries."""
    name = "tests/client/test_types.py::test_mypy_finds_exactly_the_wrong_lines_and_accepts_the_tutorial"
    (shown,) = left_to(ROOT / "docs/tutorial.md", name)
    options = ["--config-file=", "--follow-imports=silent", f"--cache-dir={tmp_path}"]
    check_with("mypy", *options, *shown.text.removeprefix("mypy").split(), MYPYPATH=str(ROOT / "src"))


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_pyright_finds_exactly_the_wrong_lines_and_accepts_the_tutorial():
    packages = installed(PROGRAM.with_name("requirements.txt"))
    path = os.pathsep.join(map(str, [packages, ROOT / "src", SHOP]))
    check_with("pyright", "--pythonpath", sys.executable, *SHOP.glob("*.py"), PYTHONPATH=path)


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


@pytest.mark.parametrize("base", GENERIC_CLASSES, ids=lambda base: f"{base.__module__}.{base.__name__}")
def test_a_subclass_may_name_generic_before_or_after_its_base(base):
    class Before(Generic[T], base):
        pass

    class After(base, Generic[T]):
        pass

    for subclass in (Before, After):
        assert subclass.__parameters__ == (T,)
        assert (get_origin(subclass[int]), get_args(subclass[int])) == (subclass, (int,))


@pytest.mark.parametrize("base", [Producer, Consumer, sync.Producer, sync.LazyProducer, sync.Consumer])
def test_type_arguments_work_as_for_a_subclass_of_generic(base):
    class Keyed(base[str, T]):
        pass

    assert get_args(base[str]) == (str, Any)
    assert Keyed.__parameters__ == (T,)
    assert get_args(Keyed[int]) == (int,)
    with pytest.raises(TypeError, match="Too many"):
        Keyed[int, int]
