"""Print the files on which the result of a soak step depends: `inputs.py [--digest] PATHSPEC...`.

The arguments are git pathspecs for the tests that the step runs. Every file that git does not ignore is an input, with
two exceptions:

* A test module is an input only if the pathspecs match it. No other module may import one.
* A page of the manual is an input only if the pathspecs match it, or if the matched code or a module that it imports
  has the page's file name in a string. `"*.md"` names all pages, and so does a computed name such as `f"{name}.md"`.
"""

import argparse
import hashlib
import os
import re
import subprocess
from fnmatch import fnmatch
from pathlib import Path

TEST_MODULE = re.compile(r"tests/(.+/)?test_\w+\.py")
PAGE = re.compile(r"(docs/.+|benchmarks/README|CHANGELOG|CONTRIBUTING|DESIGN|README|SECURITY)\.md")
PAGE_NAME = re.compile(r"""([\w*.}-]*\.md)["']""")
MODULE_NAME = re.compile(r"\b((?:tests|tools|benchmarks)(?:\.\w+)*)(?: import (\([^)]*\)|.*))?")


def files(*pathspecs: str) -> set[str]:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *pathspecs]
    return set(filter(os.path.isfile, os.fsdecode(subprocess.check_output(command)).split("\0")))


def modules_named_in(code: str) -> set[str]:
    """Return the paths that the modules would have which `code` imports or runs with `python -m`."""
    names = set()
    for module, members in MODULE_NAME.findall(code):
        names |= {module, *(f"{module}.{member}" for member in re.findall(r"\w+", members))}
    return {name.replace(".", "/") + ending for name in names for ending in (".py", "/__init__.py", "/__main__.py")}


def page_patterns(matched: set[str], everything: set[str]) -> set[str]:
    """Return the file names of pages in the matched code, in the conftest files, and in all that these import."""
    unread = {path for path in matched if path.endswith(".py")} | files("*conftest.py")
    read, names = set(), set()
    while unread:
        read.add(path := unread.pop())
        code = Path(path).read_text(encoding="utf-8")
        names.update(PAGE_NAME.findall(code))
        unread |= (modules_named_in(code) & everything) - read
    return {"*.md" if "}" in name or name == ".md" else name for name in names}


def inputs(pathspecs: list[str]) -> list[str]:
    everything, matched = files(), files(*pathspecs) if pathspecs else set()
    patterns = page_patterns(matched, everything)
    pages = set(filter(PAGE.fullmatch, everything))
    named = {page for page in pages if any(fnmatch(Path(page).name, pattern) for pattern in patterns)}
    test_modules = set(filter(TEST_MODULE.fullmatch, everything))
    return sorted((everything - pages - test_modules) | matched | named)


def digest(paths: list[str]) -> str:
    states = [(path, os.access(path, os.X_OK), hashlib.sha256(Path(path).read_bytes()).digest()) for path in paths]
    return hashlib.sha256(ascii(states).encode()).hexdigest()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--digest", action="store_true", help="print a checksum of the files instead of their names")
    parser.add_argument("pathspecs", nargs="*")
    options = parser.parse_args()
    found = inputs(options.pathspecs)
    print(digest(found) if options.digest else "\n".join(found))
