"""The broker's certificate: its check, its copies in /etc/ottla, and their renewal by `ottla host certificate`."""

import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from ottla.cli.commands.host.alerts import end_alert, raise_alert
from ottla.cli.commands.host.machine import ADMIN_LOGIN, CHAIN, KEY, SERVICE_USER, SETTINGS, HostFile, Machine
from ottla.cli.commands.host.renewal_script import RENEWAL_SCRIPT, renewal_script, renews_from_other_files
from ottla.cli.common.output import say, warn
from ottla.client.config.properties import merge_properties
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.files import read_text
from ottla.common.config.values import ConfigError
from ottla.common.security.tls.contexts import client_context
from ottla.common.security.tls.stores import CHAIN_LOCATION, KEY_LOCATION, TRUSTSTORE_LOCATION, load_key_store
from ottla.common.security.tls.trial import find_rejection
from ottla.server.engines.host_name import local_host_name
from ottla.toolkit.errors import Refused

AUTHORITY: Final = "/etc/ottla/ca.pem"
_CERTBOT: Final = "/etc/letsencrypt"
_ALERT: Final = "OttlaRenewalRefused"


class Certificate(NamedTuple):
    """The operator's PEM files. `authority` is the certificate of a private authority."""

    chain: Path
    key: Path
    authority: Path | None = None

    def check(
        self, host_name: str, trust: Mapping[str, str], how_to_trust: str = f"ssl.ca.location in {ADMIN_LOGIN}"
    ) -> None:
        """Raise `Refused` or `ConfigError` unless the broker can load the files, and clients would accept them.

        `trust` has the clients' `ssl.truststore.*` properties. Without any, they trust the system's authorities.
        """
        if "PRIVATE KEY-----" not in read_text("--tls-key", str(self.key)):  # the key store searches both files
            raise Refused(f"--tls-key: {self.key} has no private key in PEM format; is it swapped with --tls-cert?")
        client = client_context(trust)
        try:
            key_store = load_key_store({CHAIN_LOCATION: str(self.chain), KEY_LOCATION: str(self.key)})
        except ConfigError as error:
            raise ConfigError(f"the broker would refuse {self.chain} with {self.key}: {error}") from None
        assert key_store is not None
        if rejection := find_rejection(key_store, client, host_name):
            raise Refused(
                f"clients of {host_name} would reject {self.chain}: {rejection}; "
                f"they need a valid chain for that name, and an authority of your own needs {how_to_trust}"
            )

    def copies(self, *, may_replace: bool) -> Iterator[HostFile]:
        """Yield copies that the broker's user can read."""
        for source, copy in ((self.key, KEY), (self.chain, CHAIN), (self.authority, AUTHORITY)):
            if source is not None:
                yield HostFile(copy, source.read_bytes(), 0o640, SERVICE_USER, may_replace=may_replace)

    def scripts(self, machine: Machine) -> Iterator[HostFile]:
        """Yield the script that renews the copies and, for a certificate from certbot, the hook that runs it."""
        yield renewal_script(machine, self.chain.absolute(), self.key.absolute())
        if self.chain.absolute().is_relative_to(_CERTBOT):
            hook = f"#!/bin/sh\nexec {RENEWAL_SCRIPT}\n"
            yield HostFile(f"{_CERTBOT}/renewal-hooks/deploy/ottla", hook.encode(), 0o755)


def renew_certificate(machine: Machine, chain: Path, key: Path) -> None:
    """Give the broker a new certificate. A failure also raises an alert, because renewals run unattended."""
    try:
        _replace_copies(machine, chain, key)
    except (Refused, ConfigError, OSError) as error:
        summary = f"The broker on {socket.gethostname()} did not get its new certificate: {error}"
        raise_alert(machine, _ALERT, f"{summary}. Correct that, and run {RENEWAL_SCRIPT}.")
        raise
    end_alert(machine, _ALERT)


def _replace_copies(machine: Machine, chain: Path, key: Path) -> None:
    """Check a certificate, and only then replace the broker's copies. Scripts that the operator has edited stay."""
    name = _find_served_name(machine)
    if name is None:
        raise Refused(f"no listener in {SETTINGS} uses {CHAIN}; on a new host, run `ottla host init`")
    renewed = Certificate(chain, key)
    renewed.check(name, _find_trust(machine))
    scripts = [file for file in renewed.scripts(machine) if not machine.conflicts(file)]
    machine.write([*renewed.copies(may_replace=True), *scripts])
    say(f"the broker has a valid certificate for {name}, and needs no restart")
    if renews_from_other_files(machine, chain.absolute(), key.absolute()):
        warn(
            f"the next renewal will use other files, because {RENEWAL_SCRIPT} names them and was edited or is from an "
            "early release; correct its paths, or move it away and repeat this command"
        )


def review_certificate(machine: Machine) -> None:
    """Warn if the broker's copies are unusable, as those of an old backup may be."""
    try:
        if name := _find_served_name(machine):
            Certificate(machine.path(CHAIN), machine.path(KEY)).check(name, _find_trust(machine))
    except (Refused, ConfigError) as error:
        warn(f"{error}. Before the start, run: ottla host certificate --tls-cert FILE --tls-key FILE")


def _find_served_name(machine: Machine) -> str | None:
    """Return the advertised name of the first listener that uses the copies."""
    config = BrokerConfig.from_properties(machine.read_properties(SETTINGS))
    for listener in config.advertised_listeners:
        chain = config.for_listener(listener.name).raw.get(CHAIN_LOCATION, "").strip()
        if listener.uses_tls and Path(chain) == machine.path(CHAIN):
            return listener.host or local_host_name()
    return None


def _find_trust(machine: Machine) -> dict[str, str]:
    """Return the trust store properties of the administrator's client, under their Java names."""
    if not machine.path(ADMIN_LOGIN).exists():  # the operator may keep the password elsewhere
        return {TRUSTSTORE_LOCATION: str(machine.path(AUTHORITY))} if machine.path(AUTHORITY).exists() else {}
    login = merge_properties(machine.read_properties(ADMIN_LOGIN))
    return {name: value for name, value in login.items() if name.startswith("ssl.truststore.")}
