"""Run `ottla` commands against a broker."""

import io
from typing import NamedTuple

import pytest

from ottla.cli.main import main

DEAD = "127.0.0.1:1"


class Result(NamedTuple):
    """What a command did."""

    code: int
    out: str
    err: str


class Ottla:
    """Runs commands in this process."""

    def __init__(self, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
        self._capsys = capsys
        self._monkeypatch = monkeypatch

    def __call__(self, *words: str, stdin: bytes = b"") -> Result:
        self._monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        with pytest.raises(SystemExit) as ended:
            main(words)
        code = ended.value.code
        captured = self._capsys.readouterr()
        return Result(code if isinstance(code, int) else 0, captured.out, captured.err)
