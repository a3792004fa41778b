"""The catalogue of safeguards: code that protects stored records, fences a replaced writer or checks access.

Each entry plants a fault that disables one safeguard, and names the test or the simulation that must then fail.
The TOML files here hold the entries as `["FILE"."what it ensures"]`, with FILE in `src/ottla/`, and these keys:

    replace     a text that occurs exactly once in the file
    with        the text that takes its place
    test        the test that must then fail, in `tests/`
    simulation  instead of a test: "broker" or "client"; one of its `SEEDS` must then fail
    failure     a text that the failure must contain; a simulation checks many rules, so it needs one
"""

import tomllib
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src/ottla"
SIMULATIONS = {"broker": "tests.simulation", "client": "tests.simulation.applications"}
SEEDS = range(1, 101)
"""CI runs these seeds on the unchanged source, which shows that they fail only because of the fault."""


class Safeguard(NamedTuple):
    table: str
    file: str
    name: str
    text: str
    replacement: str
    test: str = ""
    simulation: str = ""
    failure: str = ""

    def __str__(self):
        return f"{self.file}: {self.name}"

    @property
    def place(self):
        """Where the entry is, as its file and its heading."""
        return f'tests/safeguards/{self.table}: ["{self.file}"."{self.name}"]'

    def disabled_in(self, source):
        """Return the source of the file with the fault. Raise `ValueError` if the entry no longer fits it."""
        count = source.count(self.text)
        if count != 1:
            raise ValueError(f"{self.text!r} occurs {count} times in the file (expected once); update `replace`")
        return source.replace(self.text, self.replacement)


def read_catalogue():
    return [
        Safeguard(table.name, file, name, entry.pop("replace"), entry.pop("with"), **entry)
        for table in sorted(Path(__file__).parent.glob("*.toml"))
        for file, entries in tomllib.loads(table.read_text(encoding="utf-8")).items()
        for name, entry in entries.items()
    ]


def why_outdated(safeguard, root=ROOT):
    """Return what must be updated in an entry, or None. This only reads files."""
    path = root / "src/ottla" / safeguard.file
    if not path.exists():
        return "the file does not exist; update the heading"
    try:
        safeguard.disabled_in(path.read_text(encoding="utf-8"))
    except ValueError as error:
        return str(error)
    if safeguard.test:
        return None if _is_defined(safeguard.test, root) else f"{safeguard.test} does not exist; update `test`"
    if safeguard.simulation not in SIMULATIONS or not safeguard.failure:
        return "give either a `test`, or a `simulation` and a `failure`"
    return None


def _is_defined(test, root):
    file, *_, function = test.partition("[")[0].split("::")
    path = root / "tests" / file
    return path.exists() and f"def {function}(" in path.read_text(encoding="utf-8")
