"""Warns a test suite about its configuration."""

import warnings


def warn_without_failing(warning: Warning) -> None:
    """Warn without failing a suite that has `filterwarnings = error`, since the configuration may be as intended."""
    try:
        warnings.warn(warning, stacklevel=2)
    except type(warning):
        with warnings.catch_warnings(action="always"):
            warnings.warn(warning, stacklevel=2)
