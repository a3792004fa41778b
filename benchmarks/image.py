"""The pure image on Docker: its build, its health check, and a start by Testcontainers.

Needs root, and what `make test-image` installs. Docker runs with a private store and a network of its own.
"""

import argparse
import json
import tempfile
import time
from datetime import datetime
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.report import BOLD, ROOT, Sheet, publish
from tests.install.docker import Docker

IMAGE: Final = "ottla:8.0.0"
ROUNDS: Final = 5
IDLE_SECONDS: Final = 30
START: Final = """
import time
from confluent_kafka.admin import AdminClient, NewTopic
from testcontainers.community.kafka import KafkaContainer

container = KafkaContainer("ottla:8.0.0").with_kraft()
began = time.monotonic()
with container:
    admin = AdminClient({"bootstrap.servers": container.get_bootstrap_server()})
    admin.create_topics([NewTopic("t", 1)])["t"].result(60)
    print(time.monotonic() - began)
"""


def build_seconds(docker: Docker) -> float:
    began = time.monotonic()
    docker.build(f"docker build --build-arg OTTLA_COMPILE=0 -f contrib/Containerfile -t {IMAGE} .")
    return time.monotonic() - began


def start_seconds(docker: Docker) -> float:
    return float(docker.inside(f"PYTHONPATH={ROOT}/.cache/testcontainers/python python - <<'END'\n{START}\nEND"))


def healthy_seconds(docker: Docker) -> float:
    """Read Docker's own times, because polling would take CPU from the broker's start."""
    docker.shell(f"docker run --detach --name broker {IMAGE}")
    time.sleep(4)  # longer than the target, so that the polling below begins after the start
    docker.wait_until_healthy("broker")
    template = "{{.Created}} {{range .State.Health.Log}}{{if not .ExitCode}}{{json .End}} {{end}}{{end}}"
    times = docker.shell(f"docker inspect --format '{template}' broker").replace('"', "").split()
    docker.remove_containers()
    return (datetime.fromisoformat(times[1]) - datetime.fromisoformat(times[0])).total_seconds()


def container_cpu_seconds(docker: Docker) -> float:
    url = "http://docker/containers/broker/stats?stream=false&one-shot=true"
    stats = json.loads(docker.shell(f"curl --silent --unix-socket {docker.directory}/api '{url}'"))
    return int(stats["cpu_stats"]["cpu_usage"]["total_usage"]) / 1e9


def idle_percent(docker: Docker, options: str) -> tuple[float, float]:
    """Return the share of a core that an idle container takes: by itself, and together with Docker's work for it."""
    docker.shell(f"docker run --detach --name broker {options} {IMAGE}")
    time.sleep(10)  # the broker loads code for a while after it is ready
    own_before, all_before = container_cpu_seconds(docker), docker.cpu_seconds()
    time.sleep(IDLE_SECONDS)
    all_seconds = docker.cpu_seconds() - all_before
    own_seconds = container_cpu_seconds(docker) - own_before
    docker.remove_containers()
    return own_seconds / IDLE_SECONDS * 100, all_seconds / IDLE_SECONDS * 100


def main() -> None:
    def put(row: str, result: float, target: float) -> None:
        row = f"{BOLD}{row}{BOLD}" if result > target else row
        sheet.put("Result", row, result)
        sheet.put("Target", row, target)

    parser = argparse.ArgumentParser(description="Measure the container image.")
    parser.add_argument("--write", action="store_true", help="replace the published table")
    options, sheet = parser.parse_args(), Sheet()
    with tempfile.TemporaryDirectory(prefix="bench-image-") as folder:
        docker = Docker(Path(folder))
        with docker.building():
            put("The pure build, once the base image is there, s", build_seconds(docker), 60)
        with docker.running():
            put("From `start()` to a new topic, s", median(start_seconds(docker) for _ in range(ROUNDS)), 2)
            put("From `docker run` to healthy, s", median(healthy_seconds(docker) for _ in range(ROUNDS)), 3)
            own, with_docker = idle_percent(docker, "")
            own_unchecked, with_docker_unchecked = idle_percent(docker, "--no-healthcheck")
            put("Health checks, % of a core in the container", own - own_unchecked, 2)
            sheet.put("Result", "The same with Docker's own work, %", with_docker - with_docker_unchecked)
    publish(sheet.format(), options.write, "image", ROUNDS)


if __name__ == "__main__":
    main()
