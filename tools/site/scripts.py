"""Gets the scripts that the site needs from npm. The site brings its own copies, so readers contact no other host."""

import base64
import hashlib
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Final, NamedTuple

from tools.site import SiteError


class Package(NamedTuple):
    """`npm view NAME@VERSION dist.integrity` prints the `integrity`."""

    name: str
    version: str
    integrity: str
    script: str
    licence: str

    @property
    def archive(self) -> str:
        return f"{self.name}-{self.version}.tgz"


PACKAGES: Final = (
    Package(
        "mermaid",  # draws the diagrams; use the major version that Zensical would load
        "12.4.1",
        "sha512-8uCLCSeow+N6CrNzAB54lbNFipC1DOPXZeOTeSlfvJaNUohg0A9eebmJNxs4Ik/OyEDqmF2thvyCzkwkmNnTtg==",
        "dist/mermaid.min.js",
        "LICENSE",
    ),
    Package(
        "minisearch",
        "7.3.1",
        "sha512-PHbUnQHWWtgycm0byUZIAODhn3cHUinXOsz6vbjUb4N6gdOy03H/F5ml6LWirhcsvEBAiq1Sd/7Ircy7wATENw==",
        "dist/es/index.js",
        "LICENSE.txt",
    ),
    Package(
        "stemmer",
        "2.0.1",
        "sha512-bkWvSX2JR4nSZFfs113kd4C6X13bBBrg4fBKv2pVdzpdQI2LA5pZcWzTFNdkYsiUNl13E4EzymSRjZ0D55jBYg==",
        "index.js",
        "license",
    ),
)


def copy_to(assets: Path, cache: Path) -> None:
    """Give each package a folder with its script and licence. A package is downloaded only if `cache` lacks it."""
    for package in PACKAGES:
        path = cache / package.archive
        if not path.exists():
            _download(package, cache)
        integrity = "sha512-" + base64.b64encode(hashlib.sha512(path.read_bytes()).digest()).decode()
        if integrity != package.integrity:
            raise SiteError(f"{path} has the hash {integrity}, not {package.integrity}; delete it to download it again")
        (folder := assets / package.name).mkdir(parents=True)
        with tarfile.open(path) as archive:
            for member in (package.script, package.licence):
                content = archive.extractfile(f"package/{member}")
                assert content is not None
                (folder / Path(member).name).write_bytes(content.read())


def _download(package: Package, cache: Path) -> None:
    npm = shutil.which("npm")
    if npm is None:
        raise SiteError(f"npm is needed to download {package.name}; install Node.js")
    cache.mkdir(parents=True, exist_ok=True)
    command = [npm, "pack", "--loglevel=error", f"{package.name}@{package.version}"]
    if subprocess.run(command, cwd=cache, stdout=subprocess.DEVNULL, check=False).returncode:
        raise SiteError(f"npm could not download {package.name} {package.version}")
