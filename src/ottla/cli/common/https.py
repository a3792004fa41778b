"""What `ottla console` and `ottla registry` share to protect their port."""

import socket
import ssl
from pathlib import Path
from typing import Final

import click

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.output import warn
from ottla.server.web.listening import clear_text_warning, is_loopback
lazy from ottla.server.web.tls import reloading_context, server_tls

_FILE: Final = click.Path(exists=True, dir_okay=False, path_type=Path)

tls_cert_option: Final = click.option(
    "--tls-cert", type=_FILE, help="Serve HTTPS with this PEM certificate chain, which may include its key."
)
tls_key_option: Final = click.option(
    "--tls-key", type=_FILE, help="The certificate's private key, if it is in a file of its own."
)
no_tls_option: Final = click.option(
    "--no-tls", is_flag=True, help="Take passwords from other hosts over plain HTTP, because a proxy adds TLS."
)


def tls_context(certificate: Path | None, key: Path | None) -> ssl.SSLContext | None:
    """Return the context for `--tls-cert` and `--tls-key`, or None without them."""
    if certificate is None:
        if key is not None:
            raise click.UsageError("--tls-key needs --tls-cert")
        return None
    store = {"ssl.keystore.location": str(certificate)}
    if key is not None:
        store = {"ssl.certificate.location": str(certificate), "ssl.key.location": str(key)}
    return reloading_context(server_tls("--tls-cert", {"ssl.keystore.type": "PEM", **store}))


def check_exposure(
    service: str,
    address: str,
    listener: socket.socket,
    *,
    has_logins: bool,
    has_tls: bool,
    allows_anonymous: bool,
) -> None:
    """Refuse to serve other hosts without a login, or to take in clear text what the cluster takes over TLS.

    `has_tls` is also true if the user has said that a proxy adds it.
    """
    if is_loopback(listener):
        return
    if not (has_logins or allows_anonymous):
        raise click.UsageError(f"{address} is not a loopback address; pass --login or --allow-anonymous")
    if has_logins and not has_tls:
        problem = clear_text_warning(service, address, "pass --tls-cert, or --no-tls if a proxy adds TLS")
        if (client_properties().get("security.protocol") or "").upper() == "SASL_SSL":
            raise click.UsageError(problem)
        warn(problem)
