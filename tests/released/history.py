"""The commits of the releases, their recorded facts, and their files from git."""

import json
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
COMMITS = {  # newest first
    "0.17.0": "1ceb6e0446d48ec5fdb557d8d0d89b2d64310c5d",
    "0.16.0": "a9ee15e9808f51a48772461c566f779eef4bd89c",
    "0.15.0": "705569aebed9997375cea87baea91f02669f24d5",
    "0.14.0": "68d35fc4bd2de1b5b4d9da0f37075468d145f721",
    "0.13.0": "bc5eb5a415c8bcefbc6bb1132644f3e93fa9e96c",
    "0.12.0": "a3c657b6cc67d775d4ed78570013b518fde2cdac",
    "0.11.0": "a7eefdd85140627b0199d882be703082074e3b57",
    "0.10.0": "5b34054607b37ccb67a6ab2584c6b7fb2e6d6585",
    "0.9.0": "786d2c5751d5fe34eeed6ea1915b078ee5fb58c7",
    "0.8.0": "6c1a3e8b00773cb1a2a5accc2610345fdb85c7f3",
    "0.7.0": "5720947fa108614ad13062ea86815d16b9cb2873",
    "0.6.0": "37dabeb2ddc0bd1aea475f70ac5b71b93745b2d8",
    "0.5.0": "99678d02623108ea6481de04c2518492a2277123",
    "0.4.0": "e3ba6b8f77e178344da658f6d6ce77c99079b03f",
    "0.3.0": "84b6a1f183b4b9925c551d8db902324030304f0a",
    "0.2.0": "8d2c52781de9b49b9b7800a78ee786acd1533615",
    "0.1.0": "6db3e2dc07b732002dc9a67af34d0fbb0ba7cb3d",
}
LATEST = next(iter(COMMITS))
RELEASES = sorted(
    (path.parent for path in Path(__file__).parent.glob("*/facts.json")),
    key=lambda folder: tuple(map(int, folder.name.split("."))),  # as text, 0.10.0 would come before 0.9.0
)


class MissingHistory(Exception):
    """Git cannot provide a release's files."""


def releases_since(version):
    return RELEASES[[folder.name for folder in RELEASES].index(version) :]


def oldest_and_latest(releases):
    """Parametrize a test by release, and leave those between the oldest and the latest to the soak."""
    marks = {one: pytest.mark.soak for one in releases[1:-1]}
    return pytest.mark.parametrize(
        "release", [pytest.param(one, id=one.name, marks=marks.get(one, ())) for one in releases]
    )


def facts_of(release):
    return json.loads((release / "facts.json").read_text())


def extract(version, directory, *paths):
    """Write the files of a release, or only those under `paths`, into `directory`."""
    commit = COMMITS[version]
    needs = f"release {version} is read from git, as commit {commit[:8]}"
    if not (ROOT / ".git").exists():
        raise MissingHistory(f"{needs}, but {ROOT} is not a clone. An sdist has no history: clone the repository")
    try:
        archive = subprocess.run(["git", "-C", ROOT, "archive", commit, *paths], capture_output=True, check=False)
    except FileNotFoundError:
        raise MissingHistory(f"{needs}, but git is not installed") from None
    if archive.returncode:
        reason = archive.stderr.decode().strip()
        raise MissingHistory(f"{needs}, but git failed ({reason}). In a shallow clone, run `git fetch --unshallow`")
    subprocess.run(["tar", "x", "-C", directory], input=archive.stdout, check=True)
