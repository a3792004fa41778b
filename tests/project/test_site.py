"""How the manual is prepared for the site's generator. tests/interop/test_site.py builds the site and visits it."""

from pathlib import PurePosixPath

import pytest

from tests.support.pages import ROOT
from tools.site import SiteError, scripts
from tools.site.dialect import translate
from tools.site.navigation import menu
from tools.site.pages import Pages


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text, encoding="utf-8")


def test_the_menu_follows_the_index_and_keeps_a_page_in_the_section_of_its_folder(tmp_path):
    index = """# Manual
[Start](start.md)
## Write: `client/`
[B](client/b.md#part), [a rule](reference/rules.md), [A](client/a.md), [B](client/b.md), [log](../CHANGELOG.md)
## Look it up: `reference/`
[API](reference/api.md), [rules](reference/rules.md), [start](start.md), [elsewhere](https://example.org/a.md)
"""
    pages = ["start", "client/a", "client/b", "reference/rules", "reference/api/x"]
    write(tmp_path, {f"docs/{page}.md": "" for page in pages})
    write(tmp_path, {"docs/index.md": index, "docs/reference/api.md": "# The API\n[x](api/x.md) [rules](rules.md)"})

    assert menu(tmp_path) == [
        "index.md",
        "start.md",
        {"Write": ["client/b.md", "client/a.md", "repository/CHANGELOG.md"]},
        {"Look it up": [{"The API": ["reference/api.md", "reference/api/x.md"]}, "reference/rules.md"]},
    ]


def test_a_page_that_the_menu_would_lack_is_refused(tmp_path):
    write(tmp_path, {"docs/index.md": "# Manual", "docs/lost.md": "# Lost"})
    with pytest.raises(SiteError, match=r"docs/lost\.md"):
        menu(tmp_path)


def test_the_manual_has_the_first_steps_at_the_top_and_the_design_last():
    entries = menu(ROOT)
    (last_section,) = entries[-1].values()

    assert entries[:2] == ["index.md", "getting-started.md"]
    assert PurePosixPath(last_section[-1]).parent.name == "design"


def test_linked_files_outside_the_manual_become_pages(tmp_path):
    files = {
        "docs/index.md": "[changes](../CHANGELOG.md#new) ![picture](a.png) `[code](no.md)`",
        "docs/a.png": "picture",
        "CHANGELOG.md": "[back](docs/index.md) [job](.github/ci.yml)",
        ".github/ci.yml": "run: ```",
        "unlinked.py": "",
    }
    write(tmp_path, files)
    Pages(tmp_path).copy_to(site := tmp_path / "site")
    copies = {path.relative_to(site).as_posix(): path.read_text() for path in site.rglob("*.*")}

    assert copies.pop("repository/github/ci.yml.md").endswith("``````yml\nrun: ```\n``````\n")
    assert copies == {
        "index.md": "[changes](repository/CHANGELOG.md#new) ![picture](a.png) `[code](no.md)`",
        "a.png": "picture",
        "repository/CHANGELOG.md": "[back](../index.md) [job](github/ci.yml.md)",
    }


@pytest.mark.parametrize("link", ["[a](no.md)", "![a](no.png)", "[a](../src/no.py)", "[a](../../outside.md)"])
def test_a_link_to_no_file_of_the_repository_is_refused(tmp_path, link):
    write(tmp_path, {"repository/docs/index.md": link, "outside.md": ""})
    with pytest.raises(SiteError, match=r"docs/index\.md: "):
        Pages(tmp_path / "repository").copy_to(tmp_path / "site")


@pytest.mark.parametrize(
    ("github", "zensical"),
    [
        ("## `retention.ms`, or A & B", "## `retention.ms`, or A & B {#retentionms-or-a--b}"),
        ("# Steps\n# Steps", "# Steps {#steps}\n# Steps {#steps-1}"),
        ("1. a\n   * b\n     c", "1. a\n    * b\n        c"),
        ("Text:\n* a", "Text:\n\n* a"),
        ("* a\n\n  b\n* c", "* a\n\n    b\n\n* c"),
        ("| a |\n|---|\n| `b \\| c` |", "| a |\n|---|\n| `b | c` |"),
        ("```\n# a\n* [b](c)\n  d\n```", "```\n# a\n* [b](c)\n  d\n```"),
    ],
    ids=["anchor", "repeated heading", "nested list", "list after text", "long item", "pipe in a table", "code"],
)
def test_githubs_markdown_is_translated(github, zensical):
    assert translate(github, str.upper) == zensical


def test_a_package_with_another_hash_is_refused(tmp_path):
    (tmp_path / scripts.PACKAGES[0].archive).write_bytes(b"cut short")
    with pytest.raises(SiteError, match="has the hash"):
        scripts.copy_to(tmp_path / "site", cache=tmp_path)
