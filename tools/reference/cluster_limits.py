"""Generate `docs/reference/cluster-limits.md` from `Limits`: `make docs`."""

import ast
import inspect
from collections.abc import Iterator
from itertools import pairwise

from ottla.server.cluster.limits import Limits

LEASES_MS = (3000, 10_000, 30_000)
HEAD = """\
# A cluster's time limits

This page is generated from `src/ottla/server/cluster/limits.py` by `make docs`.

These limits are given in seconds, for three values of `ottla.cluster.lease.ms`. [Operating a
cluster](../cluster/operations.md#failures) describes the failures in which they apply.

| Limit | Default lease | Lease of 10 s | Lease of 30 s | Meaning |
|---|--:|--:|--:|---|
"""


def cluster_limits_page() -> str:
    """Return `cluster-limits.md`. Raises `ValueError` for a limit without a docstring."""
    columns = [Limits.for_lease(lease_ms) for lease_ms in LEASES_MS]
    rows = []
    for name, meaning in _meanings():
        label = name.removesuffix("_seconds").replace("_", " ").capitalize()
        values = " | ".join(_format(getattr(limits, name)) for limits in columns)
        rows.append(f"| {label} | {values} | {' '.join(meaning.split())} |\n")
    return HEAD + "".join(rows)


def _format(seconds: float | tuple[float, ...]) -> str:
    return ", ".join(map(_format, seconds)) if isinstance(seconds, tuple) else f"{seconds:g}"


def _meanings() -> Iterator[tuple[str, str]]:
    (definition,) = ast.parse(inspect.getsource(Limits)).body
    assert isinstance(definition, ast.ClassDef)
    for field, following in pairwise(definition.body):
        if isinstance(field, ast.AnnAssign) and (name := ast.unparse(field.target)).endswith("_seconds"):
            if not isinstance(following, ast.Expr):
                raise ValueError(f"the limit {name} needs a docstring")
            yield name, ast.literal_eval(following.value)
