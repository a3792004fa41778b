"""`ottla host init`: the settings of a secured broker, and its administrator's login."""

import re
import secrets
import shutil
from typing import Final, NamedTuple

from ottla.cli.commands.host.certificate import AUTHORITY, Certificate
from ottla.cli.commands.host.login import confirm_login
from ottla.cli.commands.host.machine import (
    ADMIN_LOGIN,
    CHAIN,
    KEY,
    SERVICE_USER,
    SETTINGS,
    STATE_DIRECTORY,
    HostFile,
    Machine,
)
from ottla.cli.common.output import say
from ottla.common.config.properties import format_properties
from ottla.common.config.size_cap import SINGLE_CAP
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.security.tls.stores import TRUSTSTORE_LOCATION
from ottla.common.system.addresses import format_address
from ottla.toolkit.errors import Refused

_PORT: Final = 9092
_HOW_TO_CHANGE: Final = (
    "this broker is already set up, so edit its settings and run `systemctl restart ottla`. "
    f"Its name is in {SETTINGS} and {ADMIN_LOGIN}, and `ottla host certificate` replaces its certificate"
)

_SETTINGS: Final = """\
# After a change, run: systemctl restart ottla
log.dirs={data}
log.retention.hours=168
# Above this size, the broker refuses new records for the largest topics. The policy `delete` would first delete the
# oldest records, even unread ones, except those of required groups and of topics with retention.ms=-1.
ottla.log.max.total.bytes={max_bytes}
ottla.size.cap.policy=block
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

# Metrics and the console. If you open this port to other hosts, it serves HTTPS.
ottla.http.address=127.0.0.1:9080
ottla.console.allow.hosts={host}

# For a schema registry, remove the # from the next line.
#ottla.registry.address={any_host}:8081
ottla.registry.tls=true
ottla.registry.allow.hosts={host}
"""


class _Choices(NamedTuple):
    """The values that are filled into the settings and the login."""

    name: str
    password: str
    max_bytes: int


def set_up_broker(machine: Machine, name: str, certificate: Certificate, max_bytes: int | None) -> None:
    """Write the broker's files, start it and log in. An earlier run's name is corrected if its files are unedited."""
    has_data = bool(machine.used_data_directories())
    if has_data and not machine.path(SETTINGS).exists():
        raise Refused(
            f"{STATE_DIRECTORY} has data, which a new retention could delete; put its {SETTINGS} back, "
            "or move the data away too for a new, empty broker"
        )
    trust = {} if certificate.authority is None else {TRUSTSTORE_LOCATION: str(certificate.authority)}
    certificate.check(name, trust, how_to_trust="--tls-ca")
    choices = _Choices(name, _choose_password(machine), max_bytes or _choose_size_cap(machine))
    files = _files(machine, choices, certificate)
    if has_data:  # the usual advice, to move the files away, would lead to the refusal above
        machine.check_conflicts(files, _HOW_TO_CHANGE)
    machine.write(files)
    machine.attempt("systemctl", "reset-failed", "ottla")  # after several failures, systemd would refuse the start
    machine.run("systemctl", "enable", "--quiet", "ottla")
    machine.run("systemctl", "start", "ottla")
    say(f"above {choices.max_bytes / 1e9:,.1f} GB, the broker refuses new records for the largest topics")
    say("the broker deletes records after 7 days, even unread ones")
    say(f"to keep a group's records until it has finished them, name it in the topic's {REQUIRED_GROUPS}")
    confirm_login(machine, name, _PORT)
    say(f"connect as admin: ottla topics list --config {ADMIN_LOGIN}")


def _files(machine: Machine, choices: _Choices, certificate: Certificate) -> list[HostFile]:
    """Return the files in the order of writing. The settings come last, so an interrupted renaming is recognized."""
    earlier_name = _read_earlier(machine, SETTINGS, "advertised.listeners", rf"SASL_SSL://\[?(.+?)\]?:{_PORT}")
    earlier = choices._replace(name=earlier_name or choices.name)
    is_renaming = earlier != choices and machine.read(SETTINGS) == _format_settings(machine, earlier)
    earlier_logins = [_format_login(machine, earlier, has_authority=one) for one in (False, True)]
    login = _format_login(machine, choices, has_authority=certificate.authority is not None)
    return [
        *certificate.copies(may_replace=is_renaming),
        *certificate.scripts(machine),
        HostFile(ADMIN_LOGIN, login.encode(), may_replace=is_renaming and machine.read(ADMIN_LOGIN) in earlier_logins),
        HostFile(SETTINGS, _format_settings(machine, choices).encode(), 0o640, SERVICE_USER, may_replace=is_renaming),
    ]


def _format_settings(machine: Machine, choices: _Choices) -> str:
    host, any_host = (f"[{choices.name}]", "[::]") if ":" in choices.name else (choices.name, "0.0.0.0")
    return _SETTINGS.format(
        data=machine.path(STATE_DIRECTORY),
        max_bytes=choices.max_bytes,
        bound=f"{any_host}:{_PORT}",
        advertised=f"{host}:{_PORT}",
        key=machine.path(KEY),
        chain=machine.path(CHAIN),
        password=choices.password,
        host=host,
        any_host=any_host,
    )


def _format_login(machine: Machine, choices: _Choices, *, has_authority: bool) -> str:
    login = {
        "bootstrap.servers": format_address(choices.name, _PORT),
        "security.protocol": "SASL_SSL",
        "sasl.mechanism": "SCRAM-SHA-512",
        "sasl.username": "admin",
        "sasl.password": choices.password,
    }
    if has_authority:
        login["ssl.ca.location"] = str(machine.path(AUTHORITY))
    return format_properties(login)


def _choose_password(machine: Machine) -> str:
    return (
        _read_earlier(machine, ADMIN_LOGIN, "sasl.password", "([0-9a-f]{48})")
        or _read_earlier(machine, SETTINGS, "ottla.scram.initial.users", '.*password="([0-9a-f]{48})".*')
        or secrets.token_hex(24)
    )


def _choose_size_cap(machine: Machine) -> int:
    """Take less than half of the free space, because a restore on such a disk needs room for two copies."""
    if earlier := _read_earlier(machine, SETTINGS, SINGLE_CAP, "([0-9]+)"):
        return int(earlier)
    directory = machine.path(STATE_DIRECTORY)
    return shutil.disk_usage(directory if directory.exists() else directory.parent).free * 40 // 100


def _read_earlier(machine: Machine, file: str, setting: str, pattern: str) -> str | None:
    """Return what an earlier run has chosen, which is the pattern's group, so that this run writes the same files."""
    found = re.fullmatch(pattern, machine.read_properties(file).get(setting, ""))
    return found[1] if found else None
