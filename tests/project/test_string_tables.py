"""Modules that are named in strings exist. Neither mypy nor an import notices when one of them moves."""

import ast
import re
from importlib import import_module
from pkgutil import resolve_name

import pytest

from ottla.cli.registry import COMMANDS
from ottla.common.config.broker_settings import BROKER_SETTINGS
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from ottla.common.protocol.apis import API
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from tests.support.pages import ROOT

PACKAGE = ROOT / "src/ottla"
TOP_LEVEL = "|".join(path.stem for path in PACKAGE.iterdir())
DOTTED_NAME = re.compile(rf"ottla\.({TOP_LEVEL})(\.\w+)*")


def unresolved(names):
    assert names
    missing = []
    for name in sorted(names):
        try:
            resolve_name(name)
        except ImportError, AttributeError:
            missing.append(name)
    return missing


@pytest.mark.slow
def test_dotted_names_in_the_source_and_in_lists_of_unwanted_imports():
    names, loggers = set(), set()
    tests = [path for path in (ROOT / "tests").rglob("*.py") if "sys.modules" in path.read_text()]
    for path in [*PACKAGE.rglob("*.py"), *(ROOT / "benchmarks").rglob("*.py"), *tests]:
        text = path.read_text()
        if '"ottla.' in text:
            loggers.update(re.findall(r'(?:getLogger\(|client_logger\(|LOGGER\w*: Final = )"([\w.]+)"', text))
            constants = (str(node.value) for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Constant))
            names.update(filter(DOTTED_NAME.fullmatch, constants))
    assert unresolved(names - loggers - set(BROKER_SETTINGS) - set(TOPIC_SETTINGS)) == []


def test_lazy_exports():
    packages = [".".join(path.parent.relative_to(PACKAGE.parent).parts) for path in PACKAGE.rglob("__init__.py")]
    names = [f"{package}:{name}" for package in packages for name in getattr(import_module(package), "__all__", ())]
    assert unresolved(names) == []


def test_commands_handlers_and_messages():
    assert unresolved([f"{entry.module}:{entry.attribute}" for entry in COMMANDS.values()]) == []
    assert unresolved([api.handler_name for api in SERVED_APIS.values()]) == []
    assert (
        unresolved([f"{api.module}:{api.name}{kind}" for api in API.values() for kind in ("Request", "Response")]) == []
    )


def test_entry_points_and_import_contracts():
    """import-linter accepts a forbidden module that does not exist. Layers in parentheses are optional."""
    assert unresolved(re.findall(r'(?<=[" ])ottla(?:[.:]\w+)+', (ROOT / "pyproject.toml").read_text())) == []
