"""Chromium, which can reach only 127.0.0.1. CHROMIUM names the browser if it is not `chromium` on PATH."""

import os
import shutil
from contextlib import contextmanager

from playwright.sync_api import expect, sync_playwright

TIMEOUT_MS = 30_000


@contextmanager
def chromium():
    """Playwright occupies the thread's event loop, which other test modules need. So keep it for one module at most."""
    executable = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    assert executable, "install Chromium, or set CHROMIUM"
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        flags = ["--disable-gpu", "--disable-quic", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        yield playwright.chromium.launch(executable_path=executable, args=flags)
