"""`ottla host init`: the settings of a secured broker, and its administrator's login."""

from __future__ import annotations

import re
import secrets
import shutil
from typing import Final

from ottla.cli.commands.host.certificate import AUTHORITY, CHAIN, KEY, Certificate
from ottla.cli.commands.host.machine import SERVICE_USER, SETTINGS, STATE_DIRECTORY, HostFile, Machine
from ottla.cli.common.output import Refused, say
from ottla.config.properties import format_properties, read_properties

ADMIN_LOGIN: Final = "/etc/ottla/admin.properties"
_PORT: Final = 9092
_SIZE_CAP: Final = "ottla.log.max.total.bytes"

_SETTINGS: Final = """\
# After a change, run: systemctl restart ottla
log.dirs={data}
log.retention.hours=168
# Above this size, the oldest records are deleted, whether or not they were consumed.
ottla.log.max.total.bytes={max_bytes}
auto.create.topics.enable=false

listeners=SASL_SSL://{bound}
advertised.listeners=SASL_SSL://{advertised}
max.connections=5000
ssl.key.location={key}
ssl.certificate.location={chain}

sasl.enabled.mechanisms=SCRAM-SHA-512
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:admin
# Applies only to a broker without users. If you change the password of admin, change it here too.
ottla.scram.initial.users=SCRAM-SHA-512=[name=admin,password="{password}"]

# Metrics and the console. Before you open this port to other hosts, set ottla.http.tls=true.
ottla.http.address=127.0.0.1:9080
ottla.console.allow.hosts={host}

# For a schema registry, remove the # from the next line.
#ottla.registry.address={any_host}:8081
ottla.registry.tls=true
ottla.registry.allow.hosts={host}
"""


def set_up_broker(machine: Machine, name: str, certificate: Certificate, max_bytes: int | None) -> None:
    """Write the broker's files and start it."""
    if not machine.path(SETTINGS).exists() and machine.used_data_directories():
        raise Refused(f"{STATE_DIRECTORY} has data, which a new retention could delete; put its {SETTINGS} back")
    certificate.check(name)
    host, any_host = (f"[{name}]", "[::]") if ":" in name else (name, "0.0.0.0")
    address, password = f"{host}:{_PORT}", _choose_password(machine)
    max_bytes = max_bytes or _choose_size_cap(machine)
    settings = _SETTINGS.format(
        data=machine.path(STATE_DIRECTORY),
        max_bytes=max_bytes,
        bound=f"{any_host}:{_PORT}",
        advertised=address,
        key=machine.path(KEY),
        chain=machine.path(CHAIN),
        password=password,
        host=host,
        any_host=any_host,
    )
    login = {
        "bootstrap.servers": address,
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": password,
    }
    if certificate.authority is not None:
        login["ssl.ca.location"] = str(machine.path(AUTHORITY))
    # The login comes before the settings, because a repeated command takes the password from the login.
    machine.write(
        [
            *certificate.files(),
            HostFile(ADMIN_LOGIN, format_properties(login).encode()),
            HostFile(SETTINGS, settings.encode(), 0o640, SERVICE_USER),
        ]
    )
    machine.attempt("systemctl", "reset-failed", "ottla")  # after several failures, systemd would refuse the start
    machine.run("systemctl", "enable", "--quiet", "ottla")
    machine.run("systemctl", "start", "ottla")
    say(f"the broker runs at {address}; it deletes records after 7 days, or sooner above {max_bytes / 1e9:,.1f} GB")
    say(f"connect as admin: ottla topics list --config {ADMIN_LOGIN}")


def _choose_password(machine: Machine) -> str:
    return _read_earlier(machine, ADMIN_LOGIN, "sasl.password", "[0-9a-f]{48}") or secrets.token_hex(24)


def _choose_size_cap(machine: Machine) -> int:
    """Take less than half of the free space, because a restore on such a disk needs room for two copies."""
    if earlier := _read_earlier(machine, SETTINGS, _SIZE_CAP, "[0-9]+"):
        return int(earlier)
    directory = machine.path(STATE_DIRECTORY)
    return shutil.disk_usage(directory if directory.exists() else directory.parent).free * 40 // 100


def _read_earlier(machine: Machine, file: str, setting: str, pattern: str) -> str | None:
    """Return the value that an earlier run has chosen, so that this run arrives at the same files."""
    path = machine.path(file)
    value = read_properties(str(path)).get(setting, "") if path.exists() else ""
    return value if re.fullmatch(pattern, value) else None
