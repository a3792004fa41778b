"""The listings of `ottla/` and `ottla/client/` show the interface and the architecture. See docs/design/source.md."""

from tests.support.pages import ROOT
from tools.reference.python import PUBLIC_MODULES

SOURCE = ROOT / "src"
LOOSE_AND_INTERNAL = {"ottla.common.clock", "ottla.server.storage_interface", "ottla.launcher", "ottla.server.server"}


def name_of(path):
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts)


def test_internal_modules_are_in_folders():
    loose = {name_of(path) for folder in ("ottla", "ottla/client") for path in (SOURCE / folder).glob("[!_]*.py")}
    assert loose - set(PUBLIC_MODULES) == LOOSE_AND_INTERNAL
