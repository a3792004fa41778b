"""A program that follows the previous release's manual keeps working, unless the changelog has an upgrade step."""

import json
import re
from contextlib import closing
from pkgutil import resolve_name
from typing import NamedTuple

import pytest

from tests.released.history import LATEST, MissingHistory, extract
from tests.released.names import NAMES, command_flags, parameters
from tests.support.pages import ROOT, Reader, blocks
from tools.reference.__main__ import PAGES as GENERATED

pytestmark = pytest.mark.slow

CHANGES = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")[1]
RECORDED = json.loads(NAMES.read_text())


def is_announced(name):
    return any(name in re.findall(r"[\w-]+", code) for code in re.findall(r"`(.+?)`", CHANGES))


def resolve(name):
    try:
        return resolve_name(name)
    except AttributeError:  # a dataclass field is a class attribute only in the compiled build
        owner, _, field = name.rpartition(".")
        return resolve_name(owner).__dataclass_fields__[field]


def accepts_old_calls(old, new):
    old_order, new_order = ([name for name, kind, _ in each if kind.startswith("POSITIONAL")] for each in (old, new))
    old_names, new_names = ({name for name, _, _ in each} for each in (old, new))
    old_required, new_required = (
        {name for name, kind, has_default in each if not has_default and not kind.startswith("VAR")}
        for each in (old, new)
    )
    return new_order[: len(old_order)] == old_order and old_names <= new_names and new_required <= old_required


def test_incompatible_signatures_are_detected():
    old = parameters(lambda a, b=1, *, c=2: None)
    assert accepts_old_calls(old, parameters(lambda a, b=1, d=3, *, c=2: None))
    for broken in (lambda a, d=3, b=1, *, c=2: None, lambda a, b=1: None, lambda a, b, *, c=2: None):
        assert not accepts_old_calls(old, parameters(broken))


def test_documented_names_keep_their_parameters():
    breaks = []
    for name, old in RECORDED["python"].items():
        if is_announced(re.split("[:.]", name)[-1]):
            continue
        try:
            new = parameters(resolve(name))
        except ImportError, AttributeError, KeyError, ValueError:
            breaks.append(f"{name} is gone")
            continue
        if old is not None and new is not None and not accepts_old_calls(old, new):
            breaks.append(f"{name} changed its parameters")
    assert not breaks, "\n".join(breaks)


def test_commands_keep_their_flags():
    current, lost = command_flags(), []
    for command, old in RECORDED["flags"].items():
        if command in current:
            lost += [f"{command} {flag}" for flag in old if flag not in current[command] and not is_announced(flag)]
        elif not is_announced(command.split()[-1]):
            lost.append(command)
    assert lost == []


class UpgradeStep(NamedTuple):
    """An edit that the previous manual's code needs, and the words with which the changelog announces it."""

    announcement: str
    pattern: str
    replacement: str


UPGRADE_STEPS = []


def code_of(page):
    return [(block.language, block.text) for block in blocks(page) if block.mark != "elsewhere"]


@pytest.mark.timeout(900)
def test_the_previous_manual_works_after_the_upgrade_steps(tmp_path, subtests):
    assert [step for step in UPGRADE_STEPS if step.announcement not in CHANGES] == []
    try:
        extract(LATEST, tmp_path, "README.md", "docs")
    except MissingHistory as error:
        pytest.skip(str(error))
    current = [code_of(page) for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md"))]  # tests/project runs these
    generated = {tmp_path / "docs/reference" / name for name in GENERATED}  # they show signatures, not programs
    for page in sorted(set(tmp_path.rglob("*.md")) - generated):
        text = page.read_text(encoding="utf-8")
        for step in UPGRADE_STEPS:
            text = re.sub(step.pattern, step.replacement, text)
        page.write_text(text, encoding="utf-8")
        if code_of(page) in current:
            continue
        (directory := page.with_suffix(".run")).mkdir()
        with subtests.test(str(page.relative_to(tmp_path))), closing(Reader(directory)) as reader:
            for block in blocks(page):
                if block.mark != "elsewhere":
                    reader.do(block)
