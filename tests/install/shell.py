"""Run installed programs in a user's environment, without this checkout on Python's path."""

import os
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support import process

SECONDS = 900
INHERITED = ("PYTHONPATH", "VIRTUAL_ENV", "OTTLA_COMPILE", "OTTLA_PURE")
"""Variables of the test run that a user would not have."""


def shell(script: str, directory: Path, environment: Mapping[str, str]) -> str:
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
    return done.stdout


def environment(*first: Path) -> dict[str, str]:
    """An environment with some directories before the others, and without this project's own Python path."""
    known = {key: value for key, value in os.environ.items() if key not in INHERITED}
    return {**known, "PATH": os.pathsep.join([*map(str, first), os.environ["PATH"]])}


@contextmanager
def serving(words: Sequence[str], environment: Mapping[str, str]) -> Iterator[str]:
    """Run a broker until the end of the block, then stop it as systemd and container daemons do. Yields its address."""
    with process.serving(words, env=environment) as broker:
        yield broker.address
        broker.process.terminate()
        assert broker.process.wait(20) == 0
