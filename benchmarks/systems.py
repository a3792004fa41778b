"""The systems under test, and how each is installed and started."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.report import DURABLE_FLOOR, PURE, ROOT, progress

CACHE: Final = ROOT / ".cache"
TOOLS: Final = ROOT / "tools"
KAFKA_VERSION: Final = "4.4.0"
PEER: Final = "noida-db"

KAFKA_JVM: Final = (
    "-Xms1g -Xmx1g -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35"
    " -XX:+ExplicitGCInvokesConcurrent -Djava.awt.headless=true -XX:-UseDynamicNumberOfCompilerThreads"
)
"""The defaults of Kafka's start script, with permanent compiler threads so that their CPU time can be read."""


class Unavailable(Exception):
    """A system or tool is unavailable on this machine."""


@dataclass(frozen=True, slots=True)
class System:
    """One thing to measure: `prepare` makes it available, `command` starts it on a data folder and a port."""

    name: str
    prepare: Callable[[], None]
    command: Callable[[Path, int], list[str]]
    ports: int = 1
    ready_port: int = 0
    """Which of its ports understands the load generator."""


def _run(command: list[str], what: str, cwd: Path | None = None) -> None:
    if shutil.which(command[0]) is None:
        raise Unavailable(f"{what}: {command[0]} is not installed")
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    if done.returncode:
        last = (done.stderr or done.stdout).strip().splitlines()[-1:] or ["no output"]
        raise Unavailable(f"{what}: {last[0][:160]}")


def _is_newer(made: Path, *sources: Path) -> bool:
    return made.exists() and all(made.stat().st_mtime >= source.stat().st_mtime for source in sources)


def prepare_loadgen() -> Path:
    """Build the load generator where it is missing or old; returns its path."""
    made, source = CACHE / "loadgen", TOOLS / "loadgen"
    if not _is_newer(made, source / "main.go"):
        CACHE.mkdir(exist_ok=True)
        _run(["go", "build", "-o", str(made), "."], "loadgen", cwd=source)
    return made


def _compile(name: str) -> None:
    made, source = CACHE / name, TOOLS / f"{name}.c"
    if not _is_newer(made, source):
        CACHE.mkdir(exist_ok=True)
        flags = ["-std=c23", "-O3", "-msse4.2", "-pthread"]
        _run([os.environ.get("CC", "cc"), *flags, str(source), "-o", str(made)], name)


def _floor_command(data: Path, port: int) -> list[str]:
    return [str(CACHE / "floor"), str(data), str(port)]


def _durable_floor_command(data: Path, port: int) -> list[str]:
    """The baseline serves only Produce, and passes other requests to a broker on the next port."""
    broker = [*_ottla_os_command(data, port + 1), "-o", f"advertised.listeners=PLAINTEXT://127.0.0.1:{port}"]
    baseline = [str(CACHE / "durable_floor"), str(port), str(port + 1), str(data), "journal"]
    return ["sh", "-c", f"{shlex.join(broker)} & exec {shlex.join(baseline)}"]


def kafka_home() -> Path:
    return Path(os.environ.get("KAFKA_HOME", CACHE / f"kafka-{KAFKA_VERSION}"))


def _prepare_kafka() -> None:
    _run([str(TOOLS / "kafka-home"), str(kafka_home()), KAFKA_VERSION], "kafka")


def _kafka_command(data: Path, port: int) -> list[str]:
    return ["env", f"KAFKA_HEAP_OPTS={KAFKA_JVM}", str(TOOLS / "kafka-start"), str(kafka_home()), str(data), str(port)]


def _prepare_peer() -> None:
    venv = CACHE / "peers"
    if not (venv / "bin" / PEER).exists():
        _run([sys.executable, "-m", "venv", str(venv)], PEER)
        _run([str(venv / "bin/pip"), "install", "-q", PEER], PEER)


def _peer_command(data: Path, port: int) -> list[str]:
    program = str(CACHE / "peers/bin" / PEER)
    return [program, "start", "--data-dir", str(data), "--only", "kafka", "--kafka-port", str(port)]


def _prepare_ottla() -> None:
    if not ottla_program().exists():
        raise Unavailable("ottla: not installed, run `make build`")


def ottla_program() -> Path:
    return Path(sys.executable).with_name("ottla")


def _ottla_command(data: Path, port: int) -> list[str]:
    serve = [str(ottla_program()), "serve", "--data", str(data / "data"), "--listen", f"127.0.0.1:{port}"]
    return [*serve, "-o", "group.initial.rebalance.delay.ms=0"]  # as in tools/kafka-start


def _ottla_os_command(data: Path, port: int) -> list[str]:
    return [*_ottla_command(data, port), "-o", "ottla.flush.policy=os"]


def _pure_command(data: Path, port: int) -> list[str]:
    """Run the source as `pip install .` leaves it: uncompiled, and without uvloop."""
    program = "import sys; sys.modules['uvloop'] = None; import ottla.__main__"
    _, *arguments = _ottla_command(data, port)
    return ["env", f"PYTHONPATH={ROOT / 'src'}", sys.executable, "-c", program, *arguments]


def check_compiled() -> None:
    version = subprocess.run([ottla_program(), "--version"], capture_output=True, text=True, check=True).stdout
    if "compiled build" not in version:
        raise Unavailable(f"expected the compiled build, found {version.strip()}; run `make build`")


SYSTEMS: Final = {
    system.name: system
    for system in (
        System("floor", partial(_compile, "floor"), _floor_command),
        System(DURABLE_FLOOR, partial(_compile, "durable_floor"), _durable_floor_command, ports=2, ready_port=1),
        System("kafka", _prepare_kafka, _kafka_command, ports=2),
        System("ottla-os", _prepare_ottla, _ottla_os_command),
        System("ottla", _prepare_ottla, _ottla_command),
        System(PURE, _prepare_ottla, _pure_command),
        System("noida", _prepare_peer, _peer_command),
    )
}
"""The floors are the C baselines. `kafka` and `ottla-os` leave flushing to the operating system."""


def available(names: Sequence[str]) -> list[System]:
    """Prepare the named systems and return those that are available."""
    found = []
    for name in names:
        try:
            SYSTEMS[name].prepare()
        except Unavailable as reason:
            progress(f"not measured: {reason}")
        else:
            found.append(SYSTEMS[name])
    return found
