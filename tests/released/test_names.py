"""Names that users' programs depend on although no reference lists them. They must survive the move of a module."""

import pickle
import re
from itertools import accumulate
from pathlib import Path

import pytest

from ottla.cli.serve.command import serve_parser
from tests.released.history import RELEASES, facts_of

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


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_the_abbreviations_of_serves_options_keep_their_meaning(release):
    """argparse takes any unique prefix, so a new option can make a script's spelling ambiguous."""
    released = facts_of(release)["flags"]["serve"]
    assert "--listen" in released
    actions = serve_parser()._option_string_actions
    meanings = {option: (type(action), action.dest, action.type) for option, action in actions.items()}

    def matches(word, options):
        return [word] if word in options else [option for option in options if option.startswith(word)]

    for option in released:
        for word in accumulate(option):
            if matches(word, released) == [option]:
                assert [meanings[match] for match in matches(word, meanings)] == [meanings[option]], word
