"""Type checkers infer keys and values from the serializers, and the type parameters change nothing at run time."""

import os
import pickle
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, TypeVar, get_args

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
from ottla.client.admin.configs import ResourceTypeLike
from ottla.client.admin.quorum import UpgradeTypeLike
from ottla.client.admin.replicas import ElectionLike
from ottla.client.admin.users import ScramMechanismLike
from ottla.client.arguments.forms import IsolationLevelLike
from ottla.client.arguments.validation import conform
from ottla.client.registry.model import SchemaTypeLike
from ottla.client.registry.serializers import SubjectStrategyLike
from tests.support.packages import installed
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.slow

SHOP = ROOT / "examples/fastapi_shop"
PROGRAM = Path(__file__).parent / "typed" / "inferred.py"
NO_ANNOTATIONS_NEEDED = '# mypy: disable-error-code="no-untyped-def,no-untyped-call,untyped-decorator,var-annotated"\n'
"""An example may leave out annotations for brevity. The bodies of its functions are still checked."""
READERS_APPLICATION = "from typing import Any\n\nOrder: Any = None\napp: Any = None\ndb: Any = None\n"
"""The module `shop`, which the Flask example imports and the reader supplies."""
T = TypeVar("T")
GENERIC_CLASSES = [
    value
    for module in (client, sync, registry, serializers)
    for name in getattr(module, "__all__", ("PreparedSerializer", "PreparedDeserializer"))
    if isinstance(value := getattr(module, name), type) and getattr(value, "__parameters__", ())
]


def write_examples(directory):
    """Write the manual's examples that use Ottla into files, which are named after their page and line.

    The tutorial's are the files of `SHOP`. Those that another test runs as one program share a file.
    """
    programs = {directory / "shop.py": [READERS_APPLICATION]}
    for page in sorted([ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]):
        if page.name == "tutorial.md" or page.parent == ROOT / "docs/reference/python":
            continue
        for block in blocks(page):
            if block.language == "python" and re.search("ottla(?!:)", block.text):  # not the image `ottla:TAG`
                name = block.value if block.mark == "elsewhere" else str(block)
                if block.mark == "file" and block.value == "mailer.py":  # the next example of its page imports it
                    name = "mailer"
                programs.setdefault(directory / (re.sub(r"\W", "_", name) + ".py"), []).append(block.text)
    for path, texts in programs.items():
        distinct = dict.fromkeys(texts)  # the README may show the same example as a guide
        path.write_text("\n".join([*distinct, NO_ANNOTATIONS_NEEDED]), encoding="utf-8")
    assert len(programs) > 20
    return list(programs)


def check_with(*command, **environment):
    """Run a type checker on the program, after the files that the command names."""
    options = {"capture_output": True, "text": True, "env": os.environ | environment, "cwd": SHOP}
    done = subprocess.run([sys.executable, "-m", *command, PROGRAM], check=False, **options)
    errors = re.findall(r"(\w+\.py):(\d+):.* error", done.stdout)
    lines = enumerate(PROGRAM.read_text().splitlines(), 1)
    marked = {(PROGRAM.name, str(number)) for number, line in lines if line.endswith("# wrong")}
    assert set(errors) == marked, done.stdout + done.stderr


@pytest.mark.timeout(600)
def test_mypy_finds_exactly_the_wrong_lines_and_accepts_the_manual(tmp_path):
    """One run does all of it, because most of its time goes into the libraries."""
    options = ["--strict", "--config-file=", "--follow-imports=silent", f"--cache-dir={os.devnull}"]
    files = ["api.py", "worker.py", "test_shop.py", *write_examples(tmp_path)]
    check_with("mypy", *options, *files, MYPYPATH=str(ROOT / "src"))


@pytest.mark.soak
@pytest.mark.timeout(600)
def test_pyright_finds_exactly_the_wrong_lines_and_accepts_the_manual(tmp_path):
    packages = installed(PROGRAM.with_name("requirements.txt"))
    path = os.pathsep.join(map(str, [packages, ROOT / "src", SHOP, tmp_path]))
    check_with(
        "pyright", "--pythonpath", sys.executable, *SHOP.glob("*.py"), *write_examples(tmp_path), PYTHONPATH=path
    )


@pytest.mark.parametrize(
    "generic",
    [Consumer, ConsumerRecord, Producer, ShareConsumer, ShareRecord, sync.Consumer, sync.Producer, sync.ShareConsumer],
)
def test_an_annotation_with_type_parameters_can_be_evaluated(generic):
    assert generic[str, int].__args__ == (str, int)


@pytest.mark.parametrize(
    "alias",
    [
        ElectionLike,
        IsolationLevelLike,
        ResourceTypeLike,
        SchemaTypeLike,
        ScramMechanismLike,
        SubjectStrategyLike,
        UpgradeTypeLike,
    ],
)
def test_type_checkers_know_the_names_that_are_converted_to_an_enum(alias):
    enum, literal = get_args(alias.__value__)
    names = set(enum.__members__) - {"UNKNOWN"}
    assert set(get_args(literal)) == names | {name.lower() for name in names}
    assert all(conform("it", name.title(), alias) is enum[name] for name in names)
    with pytest.raises(TypeError, match=f"it has type NoneType; expected {enum.__name__}$"):
        conform("it", None, alias)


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


@pytest.mark.parametrize("base", [Producer, Consumer, sync.Producer, sync.LazyProducer, sync.Consumer])
def test_type_arguments_work_as_for_a_subclass_of_generic(base):
    class Keyed(base[str, T]):
        pass

    assert get_args(base[str]) == (str, Any)
    assert Keyed.__parameters__ == (T,)
    assert get_args(Keyed[int]) == (int,)
    with pytest.raises(TypeError, match="Too many"):
        Keyed[int, int]
