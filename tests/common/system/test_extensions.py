"""A compiled module is had without its package, and its absence is said."""

import subprocess
import sys

import pytest

from ottla.common.system.extensions import load_extension


def test_the_package_around_an_extension_is_not_run() -> None:
    program = (
        "import sys; from ottla.common.system.extensions import load_extension;"
        "print(load_extension('fastcrc', 'fastcrc').crc32.iscsi(b'123456789'), 'fastcrc' in sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout.split() == [str(0xE3069283), "False"]


@pytest.mark.parametrize(("package", "name"), [("fastcrc", "_missing"), ("missing_package", "module")])
def test_a_missing_extension_raises_import_error(package: str, name: str) -> None:
    with pytest.raises(ImportError, match=f"there is no {package}.{name}"):
        load_extension(package, name)
