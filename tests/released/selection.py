"""Find out which names of Ottla's each test of a source tree needs, and whether a later tree has the same test.

The unit is a top-level statement. It is *internal* if it names something of Ottla's that the release did not offer, or
if it uses an internal statement: a helper, a constant or a fixture, also in another file. In the same way, a statement
is *outdated* if it needs an import that the current code no longer has.

One failing import would take all tests of its file with it. So `Suite.rewrite` removes statements before a run.
"""

import ast
import builtins
import hashlib
import re
from dataclasses import dataclass, field
from functools import cache, cached_property
from pathlib import Path
from pkgutil import resolve_name

COMMAND = {"ottla.cli.main", "ottla.cli.main.main"}  # how tests run `ottla` without a new process
DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
CODE_IN_PAGE = re.compile(r"(?:<!--[^\n]*-->\s*```|```(?:console|sh|python)\n).*?```", re.DOTALL)
IMPORT_IN_TEXT = re.compile(r"from (ottla[\w.]*) import ([\w, ]+)")
MODULE_IN_TEXT = re.compile(r"""(?:^import (?:\w+, )*|sys\.modules\[["'])(ottla[\w.]*)""", re.MULTILINE)


@dataclass(eq=False)
class Statement:
    node: ast.stmt
    file: "File"

    @cached_property
    def nodes(self):
        return list(ast.walk(self.node))

    @cached_property
    def binds(self):
        if isinstance(self.node, DEFINITIONS):
            return {self.node.name}
        return (
            {one.id for one in self.nodes if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Store)}
            | {one.asname or one.name.partition(".")[0] for one in self.nodes if isinstance(one, ast.alias)}
            | {one.name for one in self.nodes if isinstance(one, DEFINITIONS)}
        )

    @cached_property
    def decorators(self):
        return " ".join(map(ast.unparse, getattr(self.node, "decorator_list", ())))

    @property
    def is_test(self):
        return (
            isinstance(self.node, DEFINITIONS)
            and self.node.name.lower().startswith("test")
            and self.file.path.name.startswith("test_")
        )

    @property
    def applies_to_all_tests(self):
        return "autouse=True" in self.decorators or "pytestmark" in self.binds

    @cached_property
    def names(self):
        return [one.id for one in self.nodes if isinstance(one, ast.Name)]

    @cached_property
    def texts(self):
        return [one.value for one in self.nodes if isinstance(one, ast.Constant) and isinstance(one.value, str)]

    @cached_property
    def fixtures(self):
        if not self.is_test and "fixture" not in self.decorators and "pytestmark" not in self.binds:
            return []
        marks = self.decorators if isinstance(self.node, DEFINITIONS) else ast.unparse(self.node)
        marked = re.findall(r"\w+", " ".join(re.findall(r"usefixtures\((.*?)\)", marks)))
        return [one.arg for one in self.nodes if isinstance(one, ast.arg)] + marked

    @cached_property
    def imports(self):
        """The dotted names that this statement imports or patches, also in a script that it holds as text."""
        found = []
        for one in self.nodes:
            match one:
                case ast.Import(names):
                    found += [alias.name for alias in names]
                case ast.ImportFrom(module, names):
                    found += [f"{module}.{alias.name}" for alias in names]
                case ast.Call(ast.Attribute(attr="setattr"), [ast.Constant(str(target)), *_]):
                    found.append(target)
        text = "\n".join(self.texts)
        found += MODULE_IN_TEXT.findall(text)
        for module, names in IMPORT_IN_TEXT.findall(text):
            found += [f"{module}.{name.split()[0]}" for name in names.split(",") if name.strip()]
        return found

    @property
    def imports_of_ottla(self):
        return [name for name in self.imports if name.startswith("ottla.")]

    @property
    def uses_ottla(self):
        return any(name.startswith("ottla") for name in self.imports + self.fixtures) or COMMAND & set(self.texts)

    @cached_property
    def uses_a_private_attribute(self):
        return any(
            isinstance(one, ast.Attribute) and re.match("_[a-zA-Z]", one.attr) and ast.unparse(one.value) != "self"
            for one in self.nodes
        )


@dataclass(eq=False)
class File:
    path: Path
    statements: list[Statement] = field(init=False)
    written: list[Statement] = field(init=False)
    """The statements that the file on disk has now."""

    def __post_init__(self):
        self.statements = [Statement(node, self) for node in _split(ast.parse(self.path.read_bytes()).body)]
        self.written = self.statements

    @cached_property
    def by_name(self):
        found = {}
        for statement in self.statements:
            for name in statement.binds:
                found.setdefault(name, []).append(statement)
        return found


def _split(body):
    """Yield the statements of a module without its branches for Windows, and with one name in each import.

    The mark `slow` is dropped, because a test that gains it has not changed, and CI still runs it.
    """
    for node in body:
        match node:
            case ast.Assign([ast.Name("pytestmark")], ast.Attribute(attr="slow")):
                pass
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                node.decorator_list = [one for one in node.decorator_list if getattr(one, "attr", "") != "slow"]
                yield node
            case ast.If(test) if ast.unparse(test) == "sys.platform == 'win32'":
                yield from _split(node.orelse)
            case ast.ImportFrom(module, names, level):
                yield from (ast.ImportFrom(module, [alias], level) for alias in names)
            case _:
                yield node


def _reachable(starts, neighbours):
    found = list(starts)
    seen = set(found)
    for one in found:
        for other in neighbours(one):
            if other not in seen:
                seen.add(other)
                found.append(other)
    return found


@cache
def _exists(dotted_name):
    try:
        resolve_name(dotted_name)
    except (ImportError, AttributeError, AssertionError):  # a module for Windows asserts its platform
        return False
    return True


class Suite:
    """The tests and the manual of a source tree."""

    def __init__(self, root):
        self.root = root
        self.files = {
            ".".join(path.relative_to(root).with_suffix("").parts): File(path)
            for path in sorted([*root.glob("tests/**/*.py"), *root.glob("tools/reference/*.py")])
        }
        self.pages = {  # the blocks of each page that are run, or that a comment gives to a test
            page.relative_to(root).as_posix(): CODE_IN_PAGE.findall(page.read_text(encoding="utf-8"))
            for page in sorted([*root.glob("*.md"), *root.glob("docs/**/*.md")])
        }
        self.statements = [statement for file in self.files.values() for statement in file.statements]
        self.tests = [statement for statement in self.statements if statement.is_test]
        self.fingerprints = {test: self._fingerprint(test) for test in self.tests}

    def name_of(self, test):
        return f"{test.file.path.relative_to(self.root).as_posix()}::{test.node.name}"

    def internal(self, public_names):
        """Return the statements that need more of Ottla than its commands and the dotted `public_names`."""
        public = COMMAND | public_names
        return self._with_their_users(
            statement
            for statement in self.statements
            if statement.uses_a_private_attribute or not public.issuperset(statement.imports_of_ottla)
        )

    def outdated(self):
        """Return the statements that need an import which the installed Ottla lacks."""
        return self._with_their_users(one for one in self.statements if not all(map(_exists, one.imports_of_ottla)))

    def exercises_ottla(self, test):
        """Tell a test of the product from one of the repository, such as a check of the manual's links."""
        return any(statement.uses_ottla for statement in _reachable([test], self._needs))

    def rewrite(self, without):
        """Make each file hold its original statements, except for the given ones."""
        for file in self.files.values():
            kept = [statement for statement in file.statements if statement not in without]
            if kept != file.written:
                file.path.write_text(ast.unparse(ast.Module([one.node for one in kept], [])), encoding="utf-8")
                file.written = kept

    def _with_their_users(self, statements):
        return set(_reachable(statements, lambda statement: self._users.get(statement, ())))

    @cached_property
    def _users(self):
        users = {}
        for statement in self.statements:
            for needed in self._needs(statement):
                users.setdefault(needed, []).append(statement)
        return users

    def _fingerprint(self, test):
        """Return a digest of a test, the helpers in its file, and the pages or examples that they name.

        Renaming the test, a helper or a variable does not change it.
        """

        def helpers(statement):
            return [one for name in statement.names + statement.fixtures for one in test.file.by_name.get(name, ())]

        numbers, parts = {}, []
        for statement in _reachable([test, *test.file.by_name.get("pytestmark", ())], helpers):
            parts += map(self._code_named, statement.texts)
            for node in statement.nodes:
                parts.append(type(node).__name__)
                for name, value in ast.iter_fields(node):
                    if isinstance(value, list):
                        parts.append(len(value))
                    elif name in ("id", "arg", "name") and isinstance(node, (ast.Name, ast.arg, *DEFINITIONS)):
                        parts.append(value if value in vars(builtins) else numbers.setdefault(value, len(numbers)))
                    elif not isinstance(value, ast.AST):
                        parts.append(value)
        return hashlib.sha256(ascii(parts).encode()).digest()

    def _code_named(self, text):
        if text == "examples":
            return [path.read_bytes() for path in sorted(self.root.glob("examples/**/*.py"))]
        if text.endswith(".md"):
            return [code for page, code in self.pages.items() if f"/{page}".endswith(f"/{text}")]
        return []

    def _needs(self, statement):
        file = statement.file
        for name in statement.names:
            yield from file.by_name.get(name, ())
        for imported in statement.imports:
            module, _, name = imported.rpartition(".")
            if imported in self.files:
                yield from self.files[imported].statements
            elif module in self.files:
                yield from self.files[module].by_name.get(name, ())
        if statement.fixtures or statement.is_test:
            folders = file.path.relative_to(self.root).parents
            conftests = (self.files.get(".".join((*folder.parts, "conftest"))) for folder in folders)
            scopes = [file, *filter(None, conftests)]
            for name in statement.fixtures:
                yield from next((scope.by_name[name] for scope in scopes if name in scope.by_name), ())
            if statement.is_test:
                yield from (one for scope in scopes for one in scope.statements if one.applies_to_all_tests)
