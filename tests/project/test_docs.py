"""The documentation, held to the code: what pages show is done, what they name exists, what exists is named."""

import io
import re
import shlex
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import click
import pytest

from ottla.cli.main import main
from ottla.cli.registry import COMMANDS
from ottla.client import sync
from ottla.common.config.documentation import SECTIONS, has_effect
from ottla.common.protocol.apis import API
from ottla.errors import ERRORS
from ottla.server.dialects.kafka.router import Router
from tests.support.acls import AS_SUPER_USER
from tests.support.pages import ROOT, Block, Reader, blocks, check_is_taken, check_no_warning, is_like, steps
from tools.reference.__main__ import PAGES as GENERATED
from tools.reference.commands import example_lines, leaf_commands

pytestmark = pytest.mark.slow

DOCS: Final = ROOT / "docs"
REFERENCE: Final = DOCS / "reference"
PAGES: Final = sorted([*ROOT.glob("*.md"), ROOT / "benchmarks/README.md", *DOCS.rglob("*.md")])
HANDWRITTEN: Final = [page for page in PAGES if page not in {REFERENCE / name for name in GENERATED}]
SHOWING: Final = [page for page in HANDWRITTEN if "```" in page.read_text(encoding="utf-8")]
LINK: Final = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
NAMED: Final = re.compile(r"\[`(?P<name>[\w.]+)`\]\((?P<file>[^)#]+\.py)\)")


def name_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    someone = Reader(tmp_path)
    yield someone
    someone.close()


# ---- what pages show


@pytest.mark.parametrize("page", SHOWING, ids=name_of)
def test_what_a_page_shows_works(page: Path, reader: Reader) -> None:
    reader.follow(page)


@pytest.mark.parametrize(
    "block",
    [
        "sh\necho 'ottla: warning: look' >&2",
        "console\n$ echo 'ottla: warning: look' >&2\n...",
        "python\nimport ottla, logging; logging.getLogger('ottla.client').warning('look')",
    ],
    ids=lambda block: block.split()[0],
)
def test_a_warning_that_the_page_does_not_show_is_noticed(block: str, reader: Reader) -> None:
    (page := reader.directory / "page.md").write_text(f"```{block}\n```\n")
    with pytest.raises(AssertionError, match="does not show this warning"):
        reader.follow(page)


def test_a_block_that_nobody_runs_says_so() -> None:
    shown = {"console", "sh", "python", "text", "properties", "ini", "yaml", "toml", "mermaid"}
    for page in PAGES:
        for block in blocks(page):
            known = block.language in shown or block.mark in ("elsewhere", "file")
            assert known, f"{block}: {block.language!r} is not run by anything"


def test_a_block_assigned_to_a_missing_test_is_noticed(tmp_path: Path) -> None:
    for test in (
        "tests/nowhere.py::test_it",
        "tests/project/test_docs.py::test_nothing",
        f"tests/{__name__[6:]}.py::anchors",
    ):
        block = Block(tmp_path / "page.md", 1, "go", "", "elsewhere", test)
        with pytest.raises(AssertionError):
            check_is_taken(block)


def test_output_comparison_ignores_timings_but_not_words_or_counts() -> None:
    assert is_like(["3 records in 0.02 s (170/s)"], ["3 records in 1.31 s (2,017/s)", ""])
    assert not is_like(["3 records in 0.02 s (170/s)"], ["4 records in 0.02 s (170/s)"])
    assert is_like(["a", "...", "z"], ["a", "b", "c", "z"])
    assert not is_like(["a"], ["a", "b"])
    assert not is_like(["a", "b"], ["a"])


def test_a_console_block_is_parsed_into_commands_and_their_output(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("```console\n$ one \\\n> more\nsaid\nby it\n$ two\n```\n")
    (block,) = blocks(page)
    assert [(step.command, step.output) for step in steps(block)] == [("one \\\nmore", ["said", "by it"]), ("two", [])]


# ---- what pages name


@pytest.mark.parametrize("page", PAGES, ids=name_of)
def test_links_lead_somewhere(page: Path) -> None:
    for target in LINK.findall(page.read_text(encoding="utf-8")):
        if target.startswith(("http:", "https:")):
            continue
        path, _, anchor = unquote(target).partition("#")
        file = (page.parent / path) if path else page
        assert file.exists(), f"{name_of(page)}: {target}"
        if anchor and file.suffix == ".md":
            assert anchor in set(anchors(file)), f"{name_of(page)}: {target}"


def anchors(page: Path) -> Iterator[str]:
    """Yield the anchors of a page's headings as GitHub makes them."""
    for line in page.read_text(encoding="utf-8").splitlines():
        if line.startswith("#"):
            heading = re.sub(r"[^\w\- ]", "", line.lstrip("#").strip().lower())
            yield heading.replace(" ", "-")


@pytest.mark.parametrize(
    "page", [page for page in PAGES if NAMED.search(page.read_text(encoding="utf-8"))], ids=name_of
)
def test_functions_that_are_linked_exist_where_the_link_leads(page: Path) -> None:
    for named in NAMED.finditer(page.read_text(encoding="utf-8")):
        file = (page.parent / named["file"]).resolve()
        found: object = import_module(".".join(file.relative_to(ROOT / "src").with_suffix("").parts))
        for part in named["name"].split(".") if named["name"] != file.stem else ():
            assert hasattr(found, part), f"{name_of(page)}: {named[0]}"
            found = getattr(found, part)


def test_the_messages_in_the_troubleshooting_guide_are_in_the_source() -> None:
    page = (DOCS / "troubleshooting.md").read_text(encoding="utf-8")
    cells = re.findall(r"^\| (.+?) \|", page, re.MULTILINE)
    messages = {text for cell in cells for text in re.findall(r"`([^`]+)`", cell) if " " in text}
    from_libraries = {"No space left on device", "certificate verify failed"}
    composed = {"no response to ApiVersions", "does it require TLS"}
    source = "".join(file.read_text(encoding="utf-8") for file in (ROOT / "src/ottla").rglob("*.py"))
    source = re.sub(r'"\n +f?"', "", source)  # join the lines of a long string
    quoted = {text for text in messages - from_libraries - composed if not text.startswith("ottla ")}
    assert len(quoted) > 15
    assert {text for text in quoted if text not in source} == set()


def test_the_readme_installs_what_its_examples_need() -> None:
    readme = ROOT / "README.md"
    text = readme.read_text(encoding="utf-8")
    install = next(block.text for block in blocks(readme) if "pip install" in block.text)
    extras = {
        "schemas": "--registry|ottla schemas",
        "tables": "ottla (sql|export)|read_topic",
        "cluster": "ottla cluster",
    }
    for line in text.splitlines():
        for extra, use in extras.items():
            assert not re.search(use, line) or re.search(rf"\.\[[\w,]*{extra}", install + line), line
    named = " ".join(re.findall(r"pip install ([^`\n]+)", text)).replace("-", "_").split()
    imported = re.findall(r"^(?:from|import) (\w+)", text, re.MULTILINE)
    assert set(imported) <= {"ottla", *named, *sys.stdlib_module_names}


def test_every_page_is_found_from_the_index() -> None:
    for page in set(DOCS.rglob("*.md")) - {DOCS / "index.md"}:
        index = REFERENCE / "python.md" if page.parent == REFERENCE / "python" else DOCS / "index.md"
        link = f"]({page.relative_to(index.parent)}"
        assert link in index.read_text(encoding="utf-8"), f"{name_of(page)} is not in {name_of(index)}"


# ---- what exists


@pytest.mark.parametrize("page", GENERATED)
def test_reference_pages_are_up_to_date(page: str) -> None:
    assert (REFERENCE / page).read_text(encoding="utf-8") == GENERATED[page](), "run: make docs"


def test_every_command_setting_error_and_api_is_documented() -> None:
    commands, settings, errors, apis = (GENERATED[page]() for page in ("cli.md", "settings.md", "errors.md", "apis.md"))
    for path, context in leaf_commands():
        assert f"\n## ottla {path}\n" in commands
        assert context.command.help, path
        for parameter in context.command.params:
            if isinstance(parameter, click.Option):
                assert parameter.help, f"{path}: {parameter.name} has no help"
    effective, ignored = settings.split("\n## Settings without effect\n")
    for _, _, scope, table in SECTIONS:
        for name in table:
            assert f"\n### {name}\n" in effective if has_effect(scope, name) else f"`{name}`" in ignored
    assert all(f"| {code} | `{error.name}` |" in errors for code, error in ERRORS.items())
    assert all(f"| {key} | {api.name} |" in apis for key, api in API.items())
    assert set(Router().served()) <= set(API)


def test_every_command_is_in_the_overview(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--help"])
    overview = capsys.readouterr().out
    for name, entry in COMMANDS.items():
        assert re.search(rf"^  {name} +{re.escape(entry.summary)}$", overview, re.MULTILINE), name


def test_every_command_with_output_has_a_json_flag() -> None:
    for path, context in leaf_commands():
        flags = {flag for parameter in context.command.params for flag in parameter.opts}
        assert "--json" in flags or path in WITHOUT_JSON, path


# ---- the commands' own examples

WITHOUT_JSON: Final = (
    "run",
    "console",
    "registry",
    "completion",
)

WITHOUT_EXAMPLES: Final = ("completion",)


def test_every_command_has_examples() -> None:
    for path, context in leaf_commands():
        assert example_lines(context) or path in WITHOUT_EXAMPLES, path


def test_the_examples_of_all_commands_work(
    reader: Reader, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (reader.directory / "orders.txt").write_text("ann:coffee\nbob:tea\n" * 20)
    (reader.directory / "orders.csv").write_text("id;item\n1;coffee\n")
    (reader.directory / "order.avsc").write_text(
        '{"type": "record", "name": "Order", "fields": '
        '[{"name": "id", "type": "int"}, {"name": "item", "type": "string"}]}'
    )
    (reader.directory / "picture.png").write_bytes(b"not really a picture")
    reader.start_broker(["--data", "backup"])  # leaves a directory that nobody uses
    settings = [f"-o{key}={value}" for key, value in AS_SUPER_USER.items()]
    reader.start_broker(["-o", "ottla.flush.policy=os", "--registry", "localhost:8081", *settings])
    monkeypatch.chdir(reader.directory)
    monkeypatch.setenv("OTTLA_BOOTSTRAP", reader.address)
    monkeypatch.setenv("OTTLA_REGISTRY", reader.registry_url)
    for path, context in leaf_commands():
        if path.startswith("cluster "):  # these need PostgreSQL; tests/server/cluster/ runs them
            continue
        if path.startswith("mirror "):  # these need two clusters; tests/toolkit/mirror/ runs them
            continue
        if path.startswith("host "):  # these change /etc; tests/cli/commands/test_host.py runs them
            continue
        if path in ("console", "registry"):  # these keep running; see test_commands.py in their own tests
            continue
        if path == "topics erase":  # its example names a key of the topic that `topics create` has made
            with sync.Producer(reader.address) as producer:
                producer.send_and_wait("customers", None, key="customer-7")
        for line in example_lines(context):
            if "--share-group" in line:  # follows a queue until interrupted; docs/client/queues.md runs one
                continue
            code, messages = run_example(reader, line, monkeypatch), capfd.readouterr().err
            assert code == 0, f"{path}: {line}\n{messages}"
            check_no_warning(line, messages.splitlines())


def run_example(reader: Reader, line: str, monkeypatch: pytest.MonkeyPatch) -> int:
    """Run a command line: in this process, which is quicker, unless it needs a shell."""
    words = shlex.split(line)
    if words[0] != "ottla" or any(word in ("|", ">", "&&") for word in words):
        return reader.run(line)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO()))
    with pytest.raises(SystemExit) as ended:
        main(words[1:])
    return int(ended.value.code or 0)
