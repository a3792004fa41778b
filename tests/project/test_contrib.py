"""What people copy into production names things that exist."""

import re
import shlex
import subprocess
import sys
from configparser import RawConfigParser
from typing import Final

import pytest

from ottla.cli.serve.command import serve_parser
from tests.support.pages import ROOT, blocks

CONTRIB: Final = ROOT / "contrib"


def unit() -> RawConfigParser:
    parser = RawConfigParser(strict=False)
    parser.optionxform = str  # type: ignore[assignment,method-assign]  # systemd's keys have capitals
    parser.read(CONTRIB / "ottla.service")
    return parser


def test_the_unit_starts_what_the_command_line_takes() -> None:
    service = unit()["Service"]
    program, command, *words = shlex.split(service["ExecStart"])
    options = serve_parser().parse_args(words)

    assert (program, command) == ("/opt/ottla/bin/ottla", "serve")
    assert options.state_dir == f"/var/lib/{service['StateDirectory']}"
    assert options.properties == f"/etc/{service['ConfigurationDirectory']}/server.properties"


def test_the_unit_counts_as_started_when_clients_are_served() -> None:
    service = unit()["Service"]
    assert service["Type"] == "notify"
    assert "ExecStartPost" not in service, "it would keep waiting after a failed startup"


def test_a_start_that_checks_large_logs_is_not_cut_short() -> None:
    """A start that is killed while it checks would begin the same check again and again."""
    service = unit()["Service"]
    assert service["TimeoutStartSec"] == "infinity"


@pytest.mark.parametrize("name", ["deployment.md", "containers.md"])
def test_the_page_copies_files_that_are_there(name) -> None:
    page = (ROOT / "docs/operations" / name).read_text(encoding="utf-8")
    for file in set(re.findall(r"contrib/[\w.]+", page)):
        assert (ROOT / file).is_file(), file


def test_the_unit_has_a_real_data_directory_and_waits_for_its_disk() -> None:
    """With a dynamic user the directory is a link: `cp -a` copies no data, and no disk can be mounted there."""
    assert "DynamicUser" not in unit()["Service"]
    assert "/var/lib/ottla" in unit()["Unit"]["RequiresMountsFor"].split()


def test_the_nightly_job_finds_the_data_as_the_service_does() -> None:
    _, _, *words = shlex.split(unit()["Service"]["ExecStart"])
    commands = re.findall(
        r"(?m)^Exec.*/ottla backup .*", (CONTRIB / "ottla-backup.service").read_text(encoding="utf-8")
    )
    assert len(commands) == 2
    assert all(shlex.join(words) in command for command in commands)


def test_the_script_builds_with_the_tools_that_the_tests_use() -> None:
    def read_pins(path):
        return set(re.findall(r"(?m)^[\w.-]+==\S+", path.read_text(encoding="utf-8")))

    tools = read_pins(CONTRIB / "requirements-build.lock")
    assert tools <= read_pins(ROOT / "requirements/dev.lock"), "run `make lock`"
    assert {"setuptools", "mypy"} <= {pin.partition("==")[0] for pin in tools}


def run_lines_about(file, page, directory, text):
    """Run the commands of a page that write `file` in /etc/ottla, which has `text`. Returns its new text."""
    (directory / file).write_text(text)
    for block in blocks(ROOT / "docs/operations" / page):
        for line in re.findall(rf"(?m)^(?:sed|printf|install|test) .* /etc/ottla/{file}$", block.text):
            subprocess.run(["sh", "-ec", line.replace("/etc/ottla", str(directory))], check=True, timeout=60)
    return (directory / file).read_text()


@pytest.mark.skipif(sys.platform != "linux", reason="the pages are for Debian")
@pytest.mark.parametrize("settings", ["", "log.dirs=/var/lib/ottla\n", "num.partitions=2"])
def test_the_recipe_adds_a_disk_to_any_settings(tmp_path, settings) -> None:
    changed = run_lines_about("server.properties", "deployment.md", tmp_path, settings)
    assert re.findall(r"(?m)^log.dirs=(.*)", changed) == ["/var/lib/ottla,/mnt/disk2/ottla"]


@pytest.mark.parametrize(("page", "count"), [("production.md", 10), ("lost-host.md", 6)])
def test_a_guide_has_as_few_commands_as_it_says(page, count) -> None:
    steps = re.findall(r"(?s)```sh\n(.*?)```", (ROOT / "docs/operations" / page).read_text(encoding="utf-8"))
    script = "".join(steps).replace("\\\n", "")
    assert len(script.splitlines()) == count
    assert not re.search(r"[;&|]", script)
