"""Reads and writes golden files, and describes how two recordings differ."""

import gzip
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tools.golden.schemas import Json


@dataclass(frozen=True)
class Folder:
    path: Path
    is_read_only: bool

    def read(self, name: str) -> Json:
        data = (self.path / name).read_bytes()
        if name.endswith(".tsv"):
            return [line.split("\t") for line in data.decode().splitlines()]
        data = gzip.decompress(data)
        return list(map(json.loads, data.splitlines())) if ".jsonl" in name else json.loads(data)

    def write(self, name: str, content: Json) -> None:
        """Replace a file, unless it holds that content already."""
        if self.is_read_only or content == self.read(name):
            return
        if name.endswith(".tsv"):
            data = "".join("\t".join(row) + "\n" for row in content).encode()
        else:
            text = "".join(json.dumps(line) + "\n" for line in content) if ".jsonl" in name else json.dumps(content)
            data = gzip.compress(text.encode(), mtime=0)
        (self.path / name).write_bytes(data)


def differences(path: str, old: Json, new: Json) -> Iterator[str]:
    """Yield a line for each value that was added, removed or changed. Rows are matched by their name or API key."""
    if old == new:
        return
    old, new = _by_name(old), _by_name(new)
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        old, new = dict(enumerate(old)), dict(enumerate(new))
    if not (isinstance(old, dict) and isinstance(new, dict)):
        yield f"{path}: {_short(old)} became {_short(new)}"
        return
    for key in dict.fromkeys([*old, *new]):
        if key in old and key in new:
            yield from differences(f"{path}/{key}", old[key], new[key])
        else:
            yield f"{path}/{key}: {'added' if key in new else 'removed'}"


def _by_name(value: Json) -> Json:
    if isinstance(value, list) and value and all(isinstance(row, str) for row in value) and value == sorted(set(value)):
        return dict.fromkeys(value)
    for key in ("name", "apiKey"):
        if isinstance(value, list) and value and all(isinstance(row, dict) and key in row for row in value):
            named = {row[key]: row for row in value}
            return named if len(named) == len(value) else value
    return value


def _short(value: Json) -> str:
    text = json.dumps(value)
    return text if len(text) <= 80 else text[:80] + "…"
