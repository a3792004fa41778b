"""`ottla host alerts`: the files of Prometheus and Alertmanager.

Both programs listen only on loopback, because they have no login and show the names of topics and groups.
"""

import json
import re
import secrets
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final

from ottla.cli.commands.host.machine import SETTINGS, HostFile, Machine
from ottla.cli.commands.host.mail import Mail, find_own_name
from ottla.cli.common.output import say, warn
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.https import uses_https
from ottla.common.config.properties import read_properties
from ottla.common.system.addresses import format_address
from ottla.server.web.listening import parse_address, reachable_host
from ottla.toolkit.errors import Refused

SERVICES: Final = ("prometheus", "prometheus-alertmanager")
"""Debian gives each program, its package and its unit the same name."""
SHIPPED_RULES: Final = "/opt/ottla/share/ottla/alerts.yml"
RULES: Final = "/etc/prometheus/ottla-alerts.yml"
_PROMETHEUS: Final = "127.0.0.1:9090"
_LISTENERS: Final = ("listeners", "listener.security.protocol.map", "controller.listener.names")
"""The other settings may need secrets from the broker's environment."""
_ALERTMANAGER: Final = "127.0.0.1:9093"
_PROMETHEUS_FILE: Final = "/etc/prometheus/prometheus.yml"
_ALERTMANAGER_FILE: Final = "/etc/prometheus/alertmanager.yml"
_ADDRESS_FILES: Final = (
    HostFile("/etc/default/prometheus", f'ARGS="--web.listen-address={_PROMETHEUS}"\n'.encode(), 0o644),
    HostFile(
        "/etc/default/prometheus-alertmanager",
        f'ARGS="--web.listen-address={_ALERTMANAGER} --cluster.listen-address="\n'.encode(),
        0o644,
    ),
)
_GREETING: Final = re.compile(r"""^  smtp_hello: ["']?([\w.:\[\]-]+)["']?\n""", re.MULTILINE)
_START_SECONDS: Final = 120
_ADD_ALERT: Final = ("amtool", f"--alertmanager.url=http://{_ALERTMANAGER}", "alert", "add")
_UNTIL_ENDED: Final = timedelta(days=3650)
"""Alertmanager would mail an alert without an end as resolved after five minutes."""

_quote: Final = partial(json.dumps, ensure_ascii=False)
"""YAML reads JSON's strings."""


def move_to_loopback(machine: Machine) -> None:
    """Close the ports that Debian has opened on all addresses, unless the operator has configured either program."""
    for program in SERVICES:
        machine.require_program(program)
    settings = [name for name in (_PROMETHEUS_FILE, _ALERTMANAGER_FILE) if machine.path(name).exists()]
    if all(map(machine.is_example, settings)) and not any(map(machine.conflicts, _ADDRESS_FILES)):
        machine.write(_ADDRESS_FILES)
        restart_monitoring(machine)


def set_up_alerts(machine: Machine, mail: Mail) -> None:
    """Configure both programs, restart them, and send a trial alert."""
    greeting = _GREETING.search(machine.read(_ALERTMANAGER_FILE))
    own_name = greeting[1] if greeting else find_own_name()
    files = list(_files(machine, mail, own_name))
    machine.check_conflicts(files)
    mail.check(own_name)
    machine.write(files)
    restart_monitoring(machine)
    _wait_for(machine, "prometheus", "promtool", "query", "instant", f"http://{_PROMETHEUS}", "up")
    name = f"Trial_{secrets.token_hex(3)}"  # Alertmanager mails an alert of the same name only every four hours
    _wait_for(machine, "prometheus-alertmanager", *_ADD_ALERT, f"alertname={name}")
    say(f"sent the alert {name}; check that its mail reaches {mail.recipient} within a minute")


def raise_alert(machine: Machine, name: str, summary: str) -> None:
    """Fire an alert until `end_alert`, or until Alertmanager restarts. Does nothing on a host without alerts."""
    if failure := _send_alert(machine, name, _UNTIL_ENDED, f"--annotation=summary={_quote(summary)}"):
        warn(f"cannot raise the alert {name}: {failure}")


def end_alert(machine: Machine, name: str) -> None:
    """End an alert, if it fires. A failure is ignored, because a stopped Alertmanager has forgotten its alerts."""
    _send_alert(machine, name, timedelta(0))


def _send_alert(machine: Machine, name: str, duration: timedelta, *options: str) -> str | None:
    """Return the cause of a failure, or None."""
    if not machine.path(RULES).exists():
        return None
    now = datetime.now(UTC)
    period = (f"--start={now.isoformat()}", f"--end={(now + duration).isoformat()}")
    labels = (f"alertname={name}", "severity=warning")
    try:
        done = machine.attempt(*_ADD_ALERT, *labels, *period, *options)
    except OSError as error:
        return str(error)
    return done.stderr.decode(errors="replace").strip() if done.returncode else None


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


def _files(machine: Machine, mail: Mail, own_name: str) -> Iterator[HostFile]:
    """The addresses come first, so that no interruption leaves the broker's metrics open to other hosts."""
    yield from _ADDRESS_FILES
    if not machine.path(RULES).exists():  # operators adapt the rules
        yield HostFile(RULES, machine.path(SHIPPED_RULES).read_bytes(), 0o644)
    yield HostFile(_PROMETHEUS_FILE, _format_prometheus(machine).encode(), 0o644)
    text = _format_alertmanager(mail, own_name)
    yield HostFile(_ALERTMANAGER_FILE, text.encode(), 0o640, "prometheus")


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
    listeners = BrokerConfig.from_properties(
        {name: settings[name] for name in _LISTENERS if name in settings}
    ).listeners
    if uses_https("http", settings, listeners):
        text += "    scheme: https\n    tls_config: {insecure_skip_verify: true} # the connection stays on this host\n"
    return text


def _format_alertmanager(mail: Mail, own_name: str) -> str:
    return f"""\
global:
  smtp_smarthost: {_quote(mail.server)}
  smtp_hello: {_quote(own_name)}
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
