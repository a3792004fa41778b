"""`ottla host alerts`: the files of Prometheus and Alertmanager.

Both programs listen only on loopback, because they have no login and show the names of topics and groups.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from functools import partial
from typing import Final

from ottla.cli.commands.host.machine import SETTINGS, HostFile, Machine
from ottla.cli.commands.host.mail import Mail
from ottla.cli.common.output import Refused, say
from ottla.client.network.metadata import format_address
from ottla.config.properties import read_properties
from ottla.web.listening import parse_address, reachable_host

SERVICES: Final = ("prometheus", "prometheus-alertmanager")
"""Debian gives each program, its package and its unit the same name."""
SHIPPED_RULES: Final = "/opt/ottla/share/ottla/alerts.yml"
RULES: Final = "/etc/prometheus/ottla-alerts.yml"
_PROMETHEUS: Final = "127.0.0.1:9090"
_ALERTMANAGER: Final = "127.0.0.1:9093"
_START_SECONDS: Final = 120

_quote: Final = partial(json.dumps, ensure_ascii=False)
"""YAML reads JSON's strings."""


def set_up_alerts(machine: Machine, mail: Mail) -> None:
    """Configure both programs, restart them, and send a trial alert."""
    for program in SERVICES:
        machine.require_program(program)
    files = list(_files(machine, mail))
    machine.check_conflicts(files)
    mail.check()
    machine.write(files)
    restart_monitoring(machine)
    _wait_for(machine, "prometheus", "promtool", "query", "instant", f"http://{_PROMETHEUS}", "up")
    trial = ("amtool", f"--alertmanager.url=http://{_ALERTMANAGER}", "alert", "add", "alertname=Trial")
    _wait_for(machine, "prometheus-alertmanager", *trial)
    say(f"sent the alert Trial; check that its mail reaches {mail.recipient} within a minute")


def restart_monitoring(machine: Machine) -> None:
    machine.attempt("systemctl", "reset-failed", *SERVICES)  # Alertmanager's example fails without a private address
    machine.run("systemctl", "restart", *SERVICES)


def _wait_for(machine: Machine, unit: str, *command: str) -> None:
    """Repeat a command until it succeeds. systemd does not wait for these programs to listen."""
    deadline = time.monotonic() + _START_SECONDS
    while machine.attempt(*command).returncode:
        if time.monotonic() > deadline:
            raise Refused(f"{unit} did not respond within {_START_SECONDS} s; see: journalctl -u {unit}")
        time.sleep(1)


def _files(machine: Machine, mail: Mail) -> Iterator[HostFile]:
    """The addresses come first, so that no interruption leaves the broker's metrics open to other hosts."""
    yield HostFile("/etc/default/prometheus", f'ARGS="--web.listen-address={_PROMETHEUS}"\n'.encode(), 0o644)
    arguments = f"--web.listen-address={_ALERTMANAGER} --cluster.listen-address="
    yield HostFile("/etc/default/prometheus-alertmanager", f'ARGS="{arguments}"\n'.encode(), 0o644)
    if not machine.path(RULES).exists():  # operators adapt the rules
        yield HostFile(RULES, machine.path(SHIPPED_RULES).read_bytes(), 0o644)
    yield HostFile("/etc/prometheus/prometheus.yml", _format_prometheus(machine).encode(), 0o644)
    yield HostFile("/etc/prometheus/alertmanager.yml", _format_alertmanager(mail).encode(), 0o640, "prometheus")


def _format_prometheus(machine: Machine) -> str:
    settings = read_properties(str(machine.path(SETTINGS)))
    address = settings.get("ottla.http.address", "").strip()
    if not address:
        raise Refused(f"the broker has no metrics; add ottla.http.address=127.0.0.1:9080 to {SETTINGS}, and restart it")
    host, port = parse_address("ottla.http.address", address)
    text = f"""\
rule_files: [ottla-alerts.yml]
alerting:
  alertmanagers:
    - static_configs:
        - targets: ["{_ALERTMANAGER}"]
scrape_configs:
  - job_name: ottla
    static_configs:
      - targets: [{_quote(format_address(reachable_host(host), port))}]
"""
    if settings.get("ottla.http.tls", "").strip().lower() == "true":
        text += "    scheme: https\n    tls_config: {insecure_skip_verify: true} # the connection stays on this host\n"
    return text


def _format_alertmanager(mail: Mail) -> str:
    return f"""\
global:
  smtp_smarthost: {_quote(mail.server)}
  smtp_require_tls: {_quote(mail.needs_starttls)} # STARTTLS; port 465 has TLS from the start
  smtp_from: {_quote(mail.sender)}
  smtp_auth_username: {_quote(mail.user)}
  smtp_auth_password: {_quote(mail.password)}
route:
  receiver: operator
  group_by: [alertname]
receivers:
  - name: operator
    email_configs:
      - to: {_quote(mail.recipient)}
        send_resolved: true
# Without samples, the other alerts would be mailed as resolved.
inhibit_rules:
  - source_matchers: [alertname=OttlaSamplesMissing]
    target_matchers: [alertname=~Ottla.+]
"""
