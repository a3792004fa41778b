"""The unit and the image of docs/operations/deployment.md, installed under another root directory.

Commands are those of the page and of the Containerfile; only the directories that root would own are moved into a
temporary one. `systemctl` is played by this test, which does with the unit's lines what systemd does, and so are
`apt-get` and `useradd`, which need a machine of their own. Python packages are really installed.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from configparser import RawConfigParser
from fnmatch import fnmatch
from pathlib import Path
from typing import Final

import pytest
from confluent_kafka.admin import AdminClient

from tests.install.shell import SECONDS, environment, serving, shell
from tests.support.pages import ROOT, left_to
from tests.support.ports import find_free_port
from tests.support.registry import Api, protobuf

MOVED: Final = re.compile(
    r"(?<![\w./-])/(?=(?:(?:opt|var/lib)/(?:ottla|kafka|bitnami)|etc/(?:ottla|systemd|kafka|confluent)"
    r"|dev/shm|usr/bin|wheels|source)\b)"
)
NAME: Final = "tests/install/test_deployment.py::"


def moved(text: str, root: Path) -> str:
    """Return a command line that has `root` before what is root's."""
    return MOVED.sub(f"{root}/", text)


def played(directory: Path, *names: str) -> Path:
    """Return a directory with commands that only note what they were asked."""
    directory.mkdir()
    for name in names:
        stand_in = directory / name
        stand_in.write_text(f'#!/bin/sh\necho "{name} $*" >> {directory}/asked\n')
        stand_in.chmod(0o755)
    return directory


# ---- the unit


def test_the_page_installs_a_service_that_starts(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    root, work = tmp_path / "root", tmp_path / "work"
    work.mkdir()
    for name in ("requirements.lock", "contrib", "build/wheels"):
        (work / name).parent.mkdir(parents=True, exist_ok=True)
        (work / name).symlink_to(ROOT / name)
    (work / "server.properties").write_text("listeners=PLAINTEXT://127.0.0.1:0\n")
    shims = played(tmp_path / "played", "systemctl")
    (block,) = left_to(ROOT / "docs/operations/deployment.md", NAME + request.node.name)

    shell(moved(block.text, root).replace("python3 -m venv", f"{sys.executable} -m venv"), work, environment(shims))

    assert (shims / "asked").read_text().splitlines() == ["systemctl daemon-reload", "systemctl enable --now ottla"]
    unit = root / "etc/systemd/system/ottla.service"
    unit.write_text(moved(unit.read_text(), root))
    verdict = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert (verdict.returncode, verdict.stdout + verdict.stderr) == (0, "")
    start(unit, root)


def start(unit: Path, root: Path) -> None:
    """Do what systemd does with a unit's lines, and see that the broker responds."""
    parser = RawConfigParser(strict=False)
    parser.optionxform = str  # type: ignore[assignment,method-assign]  # systemd's keys have capitals
    parser.read(unit)
    service = parser["Service"]
    (root / "var/lib" / service["StateDirectory"]).mkdir(parents=True)
    with serving(shlex.split(service["ExecStart"]), environment()) as address:
        shell(f"ottla topics create orders -b {address}", root, environment(root / "opt/ottla/bin"))
    assert (root / "var/lib/ottla/orders-0").is_dir()
    assert (root / "var/lib/ottla/.kafka_cleanshutdown").is_file()


# ---- the image


def instructions(text: str) -> Iterator[tuple[str, str]]:
    """Yield the instructions of a Containerfile with their arguments, continued lines as one."""
    for line in re.sub(r"\\\n", " ", text).splitlines():
        if line.strip() and not line.startswith("#"):
            word, _, rest = line.strip().partition(" ")
            yield word, rest.strip()


PIP: Final = """#!/bin/sh
if [ "$1" = wheel ]; then exec {here} -m pip "$@" --quiet; fi
exec {here} -m pip --python {there} "$@" --quiet
"""
"""The base image's pip. It is the one that runs these tests."""


class Build:
    """Takes the steps of a Containerfile. Each stage has a root directory and a Python of its own."""

    def __init__(self, directory: Path, context: Path) -> None:
        self.stages: dict[str, Path] = {}
        self.settings: dict[str, str] = {}
        self._directory = directory
        self._context = context
        self._shims = played(directory / "played", "apt-get", "useradd", "chown")
        self._root = directory
        self._work = directory

    @property
    def environment(self) -> dict[str, str]:
        """The build is a pure one: compiling is what `make build` has done, and takes minutes."""
        return {**environment(self._shims, self._root / "usr/local/bin", self._root / "usr/bin"), "OTTLA_PURE": "1"}

    @property
    def root(self) -> Path:
        return self._root

    def take(self, word: str, rest: str) -> None:
        if word == "FROM":
            self._begin(rest)
        elif word == "WORKDIR":
            self._work = Path(moved(rest, self._root))
            self._work.mkdir(parents=True)
        elif word == "COPY":
            self._copy(shlex.split(rest))
        elif word == "RUN":
            rest = rest.replace("install -d -o ottla", "install -d")  # only root may give things away
            rest = rest.replace("--no-cache-dir ", "")  # here a download may be kept for the next time
            shell(moved(rest, self._root), self._work, self.environment)
        else:
            assert word in ("USER", "VOLUME", "EXPOSE", "STOPSIGNAL", "HEALTHCHECK", "ENTRYPOINT", "CMD"), word
            self.settings[word] = rest

    def _begin(self, rest: str) -> None:
        base, _, name = rest.partition(" AS ")
        assert base.startswith("docker.io/library/python:3."), base
        self._work = self._root = self.stages[name or "image"] = self._directory / (name or "image")
        shell(f"{sys.executable} -m venv --without-pip {self._root}/usr/local", self._directory, environment())
        pip = self._root / "usr/local/bin/pip"
        pip.write_text(PIP.format(here=sys.executable, there=self._root / "usr/local/bin/python"))
        pip.chmod(0o755)

    def _copy(self, words: Sequence[str]) -> None:
        origin = self._context
        if words[0].startswith("--from="):
            origin = self.stages[words[0].removeprefix("--from=")]
            words = words[1:]
        *sources, target = words
        to = Path(moved(target, self._root)) if target.startswith("/") else self._work / target
        for source in sources:
            path = origin / source.lstrip("/")
            assert path.exists(), f"COPY of {source}, which is not there"
            assert origin != self._context or is_in_context(source), f"{source} is left out by .dockerignore"
            if path.is_dir():
                shutil.copytree(path, to, dirs_exist_ok=True, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
            else:
                to.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, to)


def is_in_context(path: str) -> bool:
    """Tell whether .dockerignore lets a file at the root into the build: the last line that matches decides."""
    is_in = True
    for line in (ROOT / ".dockerignore").read_text().splitlines():
        if line and not line.startswith("#") and fnmatch(path, line.removeprefix("!")):
            is_in = line.startswith("!")
    return is_in


def test_the_page_builds_and_runs_the_image(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """The page's commands ask for that file, and for the port, the volume and the name that it has."""
    (block,) = left_to(ROOT / "docs/operations/deployment.md", NAME + request.node.name)
    shims = played(tmp_path / "played", "podman")

    shell(block.text, ROOT, environment(shims))

    build, run = map(shlex.split, (shims / "asked").read_text().splitlines())
    made = dict(instructions((ROOT / build[build.index("-f") + 1]).read_text(encoding="utf-8")))
    assert build[:2] == ["podman", "build"]
    assert build[-1] == ".", "what the file copies stands at the root"
    assert run == [
        *("podman", "run", "-p", f"{made['EXPOSE']}:{made['EXPOSE']}"),
        *("-v", f"ottla:{made['VOLUME']}", build[build.index("-t") + 1]),
    ]


def test_the_steps_of_the_image_make_one_that_serves(tmp_path_factory):
    """With the variables and health checks of a compose file for apache/kafka."""
    build = Build(tmp_path_factory.mktemp("i"), ROOT)  # short, for the path of the health socket
    for word, rest in instructions((ROOT / "contrib/Containerfile").read_text(encoding="utf-8")):
        build.take(word, rest)
    (build.root / "dev/shm").mkdir(parents=True)
    entrypoint = build.root / "opt/ottla/entrypoint"
    entrypoint.write_text(moved(entrypoint.read_text(), build.root))
    assert (build.settings["VOLUME"], build.settings["STOPSIGNAL"]) == ("/var/lib/ottla", "SIGTERM")

    def execute(script):
        return shell(moved(script, build.root), build.root, build.environment)

    execute("python -c 'import asyncpg, lz4, obstore, re2'")
    compose = {
        "CLUSTER_ID": "b3R0bGEtdGVzdC1jbHVzdA",
        "KAFKA_NODE_ID": "7",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_LISTENERS": "CONTROLLER://:29093,HOST://127.0.0.1:0,INTERNAL://127.0.0.1:0",
        "KAFKA_ADVERTISED_LISTENERS": "HOST://localhost:0,INTERNAL://broker:19092",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,HOST:PLAINTEXT,INTERNAL:PLAINTEXT",
        "KAFKA_INTER_BROKER_LISTENER_NAME": "INTERNAL",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "7@broker:29093",
        "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
        "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": "1",
        "KAFKA_HEAP_OPTS": "-Xmx512m",
        "KAFKA_CREATE_TOPICS": "declared:2:1",
        "KAFKA_LOG_DIRS": moved("/var/lib/kafka/data", build.root),
    }
    words = [moved(word, build.root) for name in ("ENTRYPOINT", "CMD") for word in json.loads(build.settings[name])]
    registry = f"127.0.0.1:{find_free_port()}"
    with serving([*words, "--registry", registry], build.environment | compose) as address:
        assert Api(f"http://{registry}").register("s", protobuf("p", "int32 weight = 1;")) == 1
        cluster = AdminClient({"bootstrap.servers": address}).list_topics(timeout=30)
        assert (cluster.cluster_id, cluster.brokers[7].host) == (compose["CLUSTER_ID"], "localhost")
        execute(shlex.join(json.loads(build.settings["HEALTHCHECK"].partition(" CMD ")[2])))
        checks = [
            "topics.sh --list",
            "broker-api-versions.sh",
            "cluster.sh cluster-id",
            "metadata-quorum.sh describe --status",
        ]
        for check in checks:
            execute(f"/opt/kafka/bin/kafka-{check} --bootstrap-server {address}")
        scripts = ("/opt/kafka/bin/kafka-topics.sh", "/opt/bitnami/kafka/bin/kafka-topics.sh", "/usr/bin/kafka-topics")
        for number, script in enumerate((*scripts, "kafka-topics", "kafka-topics.sh")):
            created = execute(f"/opt/ottla/entrypoint {script} --create --topic t{number} --bootstrap-server {address}")
            assert created == f"Created topic t{number}.\n"
        assert execute(f"kafka-topics --list --topic 'd.*' --bootstrap-server {address}") == "declared\n"
        assert "use ottla acls" in execute("! kafka-acls --list 2>&1")
        assert "usage: ottla serve" in execute("/etc/kafka/docker/run --help")
    assert (build.root / "var/lib/kafka/data/.kafka_cleanshutdown").is_file()
