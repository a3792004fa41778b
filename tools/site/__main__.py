"""Builds the site into `build/site/html`."""

import argparse
import json
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

from tools.site import SiteError, navigation, scripts, search
from tools.site.pages import Pages

HERE: Final = Path(__file__).parent
ROOT: Final = HERE.parents[1]


def build(root: Path) -> Path:
    """Build the site of the repository at `root`, and return its folder."""
    work = root / "build/site"
    if work.exists():
        shutil.rmtree(work)
    Pages(root).copy_to(work / "pages")
    settings = tomllib.loads((HERE / "zensical.toml").read_text(encoding="utf-8"))["project"]
    settings["nav"] = navigation.menu(root)
    settings["plugins"] = {"search": {}}  # it splits the pages into sections
    shutil.copytree(HERE / "theme", work / "theme")
    scripts.copy_to(work / "pages/assets", cache=ROOT / ".cache/site")

    # Python cannot write TOML. Zensical also reads YAML, of which JSON is a subset.
    (work / "zensical.yml").write_text(json.dumps(settings), encoding="utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--strict", "--config-file", "zensical.yml"]
    if subprocess.run(command, cwd=work, check=False).returncode:
        raise SiteError("Zensical failed. It names the copies of the pages; correct the originals")
    search.write_index(work / "html")
    return work / "html"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tools.site", description=__doc__)
    parser.add_argument("root", nargs="?", type=Path, default=ROOT, help="the repository (default: this one)")
    try:
        site = build(parser.parse_args().root)
    except SiteError as error:
        sys.exit(f"ottla: {error}")
    print(f"ottla: built the site in {site}", file=sys.stderr)


if __name__ == "__main__":
    main()
