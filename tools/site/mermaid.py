"""Gets Mermaid, which draws the diagrams. Unless the site brings its own copy, readers load one from another host."""

import base64
import hashlib
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Final

from tools.site import SiteError

# Use the major version that Zensical would load. `npm view mermaid@VERSION dist.integrity` prints the hash.
VERSION: Final = "12.4.1"
INTEGRITY: Final = "sha512-8uCLCSeow+N6CrNzAB54lbNFipC1DOPXZeOTeSlfvJaNUohg0A9eebmJNxs4Ik/OyEDqmF2thvyCzkwkmNnTtg=="
FILES: Final = {"package/dist/mermaid.min.js": "mermaid.min.js", "package/LICENSE": "LICENSE"}


def copy_to(folder: Path, cache: Path) -> None:
    """Put the script and its licence into `folder`. The package is downloaded only if `cache` lacks it."""
    package = cache / f"mermaid-{VERSION}.tgz"
    if not package.exists():
        _download(cache)
    integrity = "sha512-" + base64.b64encode(hashlib.sha512(package.read_bytes()).digest()).decode()
    if integrity != INTEGRITY:
        raise SiteError(f"{package} has the hash {integrity}, not {INTEGRITY}; delete it to download it again")
    folder.mkdir(parents=True)
    with tarfile.open(package) as archive:
        for member, name in FILES.items():
            content = archive.extractfile(member)
            assert content is not None
            (folder / name).write_bytes(content.read())


def _download(cache: Path) -> None:
    npm = shutil.which("npm")
    if npm is None:
        raise SiteError("npm is needed to download Mermaid, which draws the diagrams; install Node.js")
    cache.mkdir(parents=True, exist_ok=True)
    command = [npm, "pack", "--loglevel=error", f"mermaid@{VERSION}"]
    if subprocess.run(command, cwd=cache, stdout=subprocess.DEVNULL, check=False).returncode:
        raise SiteError(f"npm could not download Mermaid {VERSION}")
