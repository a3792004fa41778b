"""`ottla console`: the web console for any Kafka-compatible cluster."""

import asyncio
import logging
import secrets
import socket
import ssl
from contextlib import aclosing, suppress
from dataclasses import replace
from pathlib import Path

import click

from ottla.cli.common.client_config import client_properties, has_client_certificate
from ottla.cli.common.https import check_exposure, no_tls_option, tls_cert_option, tls_context, tls_key_option
from ottla.cli.common.log_format import StandardErrorLog
from ottla.cli.common.options import bootstrap_option, examples
from ottla.cli.common.output import DONE, run, warn
from ottla.client.config.property_rules import CLIENT_CERTIFICATES, LOGINS, REGISTRY_PREFIX
from ottla.client.security.sasl import SaslPlain
from ottla.common.schemas.extra import MissingExtra, require_extra
from ottla.server.console.settings import CLIENT_DEFAULTS, REGISTRY_DEFAULTS, ConsoleSettings, RegistryTarget
from ottla.server.web.listening import CannotListen, listen, url_of
from ottla.server.web.logins import MECHANISMS
from ottla.toolkit.errors import Refused
lazy from ottla.server.console.app import Console
lazy from ottla.server.web.http_server import serve_http


@click.command(
    epilog=examples(
        "ottla console",
        "ottla console --registry http://localhost:8081",
        "ottla console --listen 127.0.0.1:8000 --read-only",
    )
)
@click.option(
    "--listen", "address", default="localhost:9081", show_default=True, metavar="HOST:PORT", help="The HTTP address."
)
@click.option("--read-only", is_flag=True, help="Refuse all changes.")
@click.option("--login", is_flag=True, help="Ask each visitor for SASL credentials, even if some are configured.")
@click.option("--allow-anonymous", is_flag=True, help="Admit everyone without a login or token, also from other hosts.")
@click.option("--allow-host", "hosts", multiple=True, metavar="NAME", help="A DNS name of the console.")
@click.option(
    "--registry",  # takes effect through `client_properties`
    envvar="OTTLA_REGISTRY",
    show_envvar=True,
    metavar="URL",
    help="A schema registry, for showing schemas and decoding records.",
)
@click.option("--registry-login", is_flag=True, help="Send each visitor's SASL credentials to the registry too.")
@tls_cert_option
@tls_key_option
@no_tls_option
@bootstrap_option
def console(
    address: str,
    read_only: bool,
    login: bool,
    allow_anonymous: bool,
    hosts: tuple[str, ...],
    registry: str | None,
    registry_login: bool,
    tls_cert: Path | None,
    tls_key: Path | None,
    no_tls: bool,
    bootstrap: str,
) -> None:
    """Serve the web console for a cluster until interrupted.

    Visitors act with the configured client credentials, so they need the token in the address that is printed. With a
    SASL security.protocol but no credentials, they log in with their own.
    """
    settings = _connection_settings(bootstrap, login)
    target = _registry_target(has_logins=bool(settings.mechanisms), passes_login=registry_login)
    settings = replace(
        settings, is_read_only=read_only, allowed_hosts=hosts, registry=target, allows_anonymous=allow_anonymous
    )
    if _lends_login(settings) and not allow_anonymous:
        settings = replace(settings, token=secrets.token_urlsafe())

    async def work() -> int:
        context = tls_context(tls_cert, tls_key)
        try:
            listener = listen("--listen", address)
        except CannotListen as error:
            raise Refused(str(error)) from None
        with listener:
            check_exposure(
                "console",
                address,
                listener,
                has_logins=bool(settings.mechanisms),
                has_tls=context is not None or no_tls,
                allows_anonymous=allow_anonymous,
            )
            await _serve(settings, listener, context)
        return DONE

    logger, handler = logging.getLogger("ottla.server.console"), StandardErrorLog()
    logger.setLevel(logging.INFO)
    logger.addHandler(handler)
    click.get_current_context().call_on_close(lambda: logger.removeHandler(handler))
    run(work())


def _connection_settings(bootstrap: str, login: bool) -> ConsoleSettings:
    properties = client_properties()
    uses_sasl = (properties.get("security.protocol") or "").startswith("SASL")
    if login and not uses_sasl:
        raise click.UsageError("--login needs -X security.protocol=SASL_SSL or SASL_PLAINTEXT")
    if not uses_sasl or (not login and any(map(properties.get, LOGINS))):
        return ConsoleSettings(bootstrap, properties.cluster_settings(CLIENT_DEFAULTS))
    # The placeholder keeps configured credentials from being loaded; each login replaces it.
    connection = replace(CLIENT_DEFAULTS.connection, authenticate=SaslPlain("", ""))
    cluster = properties.cluster_settings(replace(CLIENT_DEFAULTS, connection=connection))
    preferred = (properties.get("sasl.mechanism") or "").upper()
    return ConsoleSettings(bootstrap, cluster, sorted(MECHANISMS, key=lambda name: name != preferred))


def _lends_login(settings: ConsoleSettings) -> bool:
    """Return whether visitors who have not logged in would act with a password, a token or a client certificate."""
    if settings.mechanisms:
        return False
    properties = client_properties()
    if settings.cluster.connection.authenticate is not None or has_client_certificate():
        return True
    if (registry := settings.registry) is None:
        return False
    has_certificate = any(properties.get(REGISTRY_PREFIX + name) for name in CLIENT_CERTIFICATES)
    return bool(registry.settings.username or registry.settings.token or "@" in registry.url or has_certificate)


def _registry_target(*, has_logins: bool, passes_login: bool) -> RegistryTarget | None:
    properties = client_properties()
    url = properties.get("schema.registry.url")
    if passes_login and not (url and has_logins):
        raise click.UsageError("--registry-login needs --registry and --login")
    if url is None:
        return None
    sources = (properties.get(f"{kind}.auth.credentials.source", "") for kind in ("basic", "bearer"))
    if has_logins and any(source.endswith("_INHERIT") for source in sources):
        raise click.UsageError("visitors log in, so there are no SASL credentials to inherit; use --registry-login")
    try:
        require_extra()
    except MissingExtra as error:
        warn(str(error))
        return None
    return RegistryTarget(url, passes_login=passes_login, settings=properties.registry_settings(REGISTRY_DEFAULTS))


async def _serve(settings: ConsoleSettings, listener: socket.socket, context: ssl.SSLContext | None) -> None:
    async with aclosing(Console(settings)) as app:
        query = "" if settings.token is None else f"/?token={settings.token}"
        print(f"ottla console on {url_of(listener, uses_tls=context is not None)}{query}", flush=True)
        with suppress(asyncio.CancelledError):  # a signal is the normal way to stop
            await serve_http(app, listener, context)
