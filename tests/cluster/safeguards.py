"""Controls for fault tests: a test must fail when the safeguard that it covers is removed."""

import pytest


def control(remove_safeguard, failure, match):
    """Run a test as it is, and in the soak again after `remove_safeguard(monkeypatch)`, expecting this failure."""
    fails = pytest.mark.xfail(raises=pytest.RaisesExc(failure, match=match), strict=True)
    cases = [pytest.param(None, id="guarded"), pytest.param(remove_safeguard, marks=[fails, pytest.mark.soak])]
    return pytest.mark.parametrize("safeguard", cases, indirect=True)
