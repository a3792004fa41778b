"""A pytest plugin that lets `TarFile.extractall` take `filter` before Python 3.11.4, as on Debian 12.

Python 3.12 warns without that argument. It is safe to ignore, because tests unpack only this project's own archives.
The tests of earlier releases pass it too, and cannot be edited.
"""

import tarfile

_extract_all = tarfile.TarFile.extractall


def _extract_without_filter(*arguments, filter=None, **options):
    _extract_all(*arguments, **options)


def pytest_configure():
    if not hasattr(tarfile, "data_filter"):
        tarfile.TarFile.extractall = _extract_without_filter
