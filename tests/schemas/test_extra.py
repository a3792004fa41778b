import sys

import pytest

from ottla.schemas.extra import MissingExtra, require_extra


def test_a_missing_library_gives_one_line_with_the_install_command(monkeypatch):
    require_extra()
    monkeypatch.setitem(sys.modules, "jsonschema", None)
    with pytest.raises(MissingExtra, match=r'\A.*pip install "\.\[schemas\]"\Z'):
        require_extra()
