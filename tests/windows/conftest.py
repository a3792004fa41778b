"""Tests of what differs on Windows. `make test-windows` runs them under Wine, with the others in subset.py."""

import sys

collect_ignore_glob = [] if sys.platform == "win32" else ["*"]
