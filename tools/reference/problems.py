"""Generate `docs/reference/problems.md` from `ProblemKind`: `make docs`."""

import ast
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

SOURCE = Path(__file__).parents[2] / "src/ottla/common/health/health.py"
HEAD = """\
# Problem kinds

This page is generated from `src/ottla/common/health/health.py` by `make docs`.

These are the values of `kind` in the metric `ottla_problems`. An outage makes the broker not ready, and a warning does
not; see [Monitoring](../operations/monitoring.md#problems). A problem ends by itself after its cause, unless its
entry says otherwise. An outage of a partition takes about a second to do so.

| Kind | Meaning |
|---|---|
"""


def problems_page() -> str:
    """Return `problems.md`. Raises `ValueError` for a kind without a docstring."""
    return HEAD + "".join(f"| `{kind}` | {' '.join(meaning.split())} |\n" for kind, meaning in sorted(_kinds()))


def _kinds() -> Iterator[tuple[str, str]]:
    module = ast.parse(SOURCE.read_text(encoding="utf-8"))
    enum = next(node for node in module.body if isinstance(node, ast.ClassDef) and node.name == "ProblemKind")
    for member, following in pairwise([*enum.body, None]):
        if isinstance(member, ast.Assign):
            kind = ast.literal_eval(member.value)
            if not isinstance(following, ast.Expr):
                raise ValueError(f"the problem kind {kind} needs a docstring")
            yield kind, ast.literal_eval(following.value)
