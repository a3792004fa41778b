"""Generate a complete secured set-up for development: a CA, certificates, an admin user and properties files."""

import errno
import os
import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from ottla.common.config.listeners import Listener, parse_listeners
from ottla.common.config.properties import format_properties
from ottla.common.security.sasl.jaas import format_jaas_config
from ottla.common.security.sasl.scram import HASHES
from ottla.common.security.tls.certificates import KeyPair, create_authority, issue_certificate
from ottla.common.system.addresses import LOCAL_HOSTS

ADMIN: Final = "admin"
MECHANISM: Final = "SCRAM-SHA-512"


@dataclass(frozen=True, slots=True)
class DevelopmentSetup:
    """The result of `create_setup`.

    Attributes:
        files: The paths that were written.
        authority: The CA, for issuing more certificates.
        server: Broker properties, with a SASL_SSL listener and a mutual TLS listener named SSL.
        client: Java client properties that log in as the super user `admin` with SCRAM.
        mutual_tls: Java client properties that log in as `admin` with a certificate.
        librdkafka: The equivalent of `client` for librdkafka.
    """

    files: Sequence[Path]
    authority: KeyPair = field(repr=False)
    server: dict[str, str] = field(repr=False)
    client: dict[str, str] = field(repr=False)
    mutual_tls: dict[str, str] = field(repr=False)
    librdkafka: dict[str, str] = field(repr=False)


def create_setup(
    directory: str | os.PathLike[str],
    hosts: Sequence[str] = (),
    port: int = 9092,
    *,
    password: str | None = None,
    aliases: Sequence[str] = (),
) -> DevelopmentSetup:
    """Write the files of a secured broker and its clients. Only `ca.pem` is readable by other users.

    Args:
        directory: Where to write. It is created if necessary.
        hosts: Names or addresses of the broker, the first of which is advertised. Without any it binds to loopback.
        port: The SASL_SSL port. Mutual TLS uses the next one; 0 selects free ports for both.
        password: The password of `admin`, in letters and digits. Random by default.
        aliases: Further names for the broker's certificate, which do not change the listeners.

    Raises:
        OSError: A file exists already, or cannot be written.
        ValueError: A host or the port is invalid.
    """
    root = Path(directory).absolute()
    for host in hosts:
        if parse_listeners("host", [f"SSL://[{host}]:0"], {"SSL": "SSL"})[0].binds_any_address:
            raise ValueError(f"clients cannot connect to {host!r}; specify a host name or address")
    host = hosts[0] if hosts else "127.0.0.1"
    listeners = [Listener("SASL_SSL", host, port, "SASL_SSL"), Listener("SSL", host, port and port + 1, "SSL")]
    sasl_address, tls_address = (str(listener).partition("://")[2] for listener in listeners)
    authority, password = create_authority(), password or secrets.token_hex(16)
    trust = _store("truststore", root / "ca.pem")
    server = _server_properties(listeners, password) | _store("keystore", root / "broker.pem") | trust
    login = {"bootstrap.servers": sasl_address, "security.protocol": "SASL_SSL", "sasl.mechanism": MECHANISM}
    jaas = format_jaas_config(MECHANISM, {"username": ADMIN, "password": password})
    client = login | {"sasl.jaas.config": jaas} | trust
    librdkafka = login | {"sasl.username": ADMIN, "sasl.password": password, "ssl.ca.location": str(root / "ca.pem")}
    mutual_tls = {"bootstrap.servers": tls_address, "security.protocol": "SSL"}
    mutual_tls |= _store("keystore", root / "admin.pem") | trust
    certified_hosts = list(dict.fromkeys((*hosts, *LOCAL_HOSTS, *aliases)))
    contents = {
        "ca.pem": authority.certificate,
        "ca.key": authority.key,
        "broker.pem": issue_certificate(authority, "broker", certified_hosts).pem,
        "admin.pem": issue_certificate(authority, ADMIN).pem,
        "server.properties": format_properties(server | {"log.dirs": str(root / "data")}),
        "client.properties": format_properties(client),
        "client-mtls.properties": format_properties(mutual_tls),
        "librdkafka.properties": "".join(f"{name}={value}\n" for name, value in librdkafka.items()),  # has no escapes
    }
    return DevelopmentSetup(_write(root, contents), authority, server, client, mutual_tls, librdkafka)


def _server_properties(listeners: Sequence[Listener], password: str) -> dict[str, str]:
    bound = [listener if listener.host in LOCAL_HOSTS else listener._replace(host="") for listener in listeners]
    advertised = {} if bound == listeners else {"advertised.listeners": ",".join(map(str, listeners))}
    return {
        "listeners": ",".join(map(str, bound)),
        **advertised,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": f"User:{ADMIN}",
        "sasl.enabled.mechanisms": ",".join(HASHES),
        "ottla.scram.initial.users": ",".join(f"{name}=[name={ADMIN},password={password}]" for name in HASHES),
        "listener.name.ssl.ssl.client.auth": "required",
        "ssl.principal.mapping.rules": "RULE:^CN=([^,]+)$/$1/,DEFAULT",
    }


def _store(kind: str, path: Path) -> dict[str, str]:
    return {f"ssl.{kind}.type": "PEM", f"ssl.{kind}.location": str(path)}


def _write(root: Path, contents: dict[str, str]) -> list[Path]:
    paths = [root / name for name in contents]
    for path in paths:
        if os.path.lexists(path):
            raise FileExistsError(errno.EEXIST, "already exists; choose another directory", str(path))
    root.mkdir(parents=True, exist_ok=True)
    for path in paths:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644 if path.name == "ca.pem" else 0o600)
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(contents[path.name])
    return paths
