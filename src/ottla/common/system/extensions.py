"""Loads another package's extension module without running its `__init__`.

Some initializers, such as those that import `importlib.metadata`, would add a tenth to the startup time.
"""

import importlib.util
from importlib.machinery import PathFinder
from types import ModuleType


def load_extension(package: str, name: str) -> ModuleType:
    """Return the module `name` of `package`. Raises `ImportError`."""
    outer = PathFinder.find_spec(package)
    folders = outer.submodule_search_locations if outer is not None else None
    found = PathFinder.find_spec(f"{package}.{name}", folders) if folders else None
    if found is None or found.loader is None:
        raise ImportError(f"there is no {package}.{name}")
    extension = importlib.util.module_from_spec(found)
    found.loader.exec_module(extension)
    return extension
