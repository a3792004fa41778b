"""Names that users' programs depend on although no reference lists them. They must survive the move of a module."""

import pickle
import re
from pathlib import Path

HERE = Path(__file__).parent
SOURCE = HERE.parents[1] / "src"
LOGGER = re.compile(r'(?:getLogger\(|client_logger\(|LOGGER\w*: Final = )(?:__name__|"([\w.]+)")')


def listed(name):
    return (HERE / name).read_text().split()


def test_the_loggers_keep_their_names():
    """A logging configuration that names a logger which no longer exists has no effect, and gives no error."""
    loggers = {
        name or ".".join(path.relative_to(SOURCE).with_suffix("").parts)
        for path in SOURCE.rglob("*.py")
        for name in LOGGER.findall(path.read_text(encoding="utf-8"))
    }
    assert [name for name in listed("loggers.txt") if name not in loggers] == []


def test_pickles_find_the_public_classes_in_the_modules_that_defined_them():
    for entry in listed("pickled_classes.txt"):
        module, name = entry.split(":")
        reference = f"c{module}\n{name}\n.".encode()
        assert pickle.loads(reference).__name__ == name
