import subprocess
import sys

import pytest

from ottla.common.schemas.extra import MissingExtra, require_extra


def test_a_missing_library_gives_one_line_with_the_install_command(monkeypatch):
    require_extra()
    monkeypatch.setitem(sys.modules, "jsonschema", None)
    with pytest.raises(MissingExtra, match=r"\A.*install with .*\[schemas\].*\Z"):
        require_extra()


@pytest.mark.slow
def test_the_modules_that_commands_import_need_no_extra():
    blocked = "import sys; sys.modules.update(dict.fromkeys(['avro', 'jsonschema', 'google', 'grpc_tools']))"
    modules = ", ".join(f"ottla.common.schemas.{name}" for name in ("compatibility", "parsing", "shapes", "wire"))
    modules += ", ottla.toolkit.loading.encoding, ottla.toolkit.loading.replay"  # for any JSON input
    subprocess.run([sys.executable, "-c", f"{blocked}; import {modules}"], check=True)
