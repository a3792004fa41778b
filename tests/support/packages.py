"""Installs packages that only a soak test needs, which keeps them out of the lock file."""

import shutil
import subprocess
import sys

from tests.support.pages import ROOT


def installed(requirements):
    """Return a directory for PYTHONPATH with the packages of a requirements file. Their programs are in its `bin`."""
    import fcntl  # Windows has none, and runs no soak test

    target = ROOT / ".cache" / "interop" / f"{requirements.parent.name}-{sys.implementation.cache_tag}"
    done = target / "requirements.txt"
    target.parent.mkdir(parents=True, exist_ok=True)
    with target.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # among pytest's workers
        if not done.exists() or done.read_text() != requirements.read_text():
            shutil.rmtree(target, ignore_errors=True)
            pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "-q"]
            subprocess.run([*pip, "--target", target, "-r", requirements], check=True)
            shutil.copy(requirements, done)
    return target
