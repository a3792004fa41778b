"""`ottla console`: the web console for any Kafka-compatible cluster."""

from __future__ import annotations

import asyncio
import socket
from contextlib import aclosing, suppress
from dataclasses import replace

import click

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import bootstrap_option, examples
from ottla.cli.common.output import DONE, Refused, run
from ottla.client.security.sasl import SaslPlain
from ottla.console.settings import CLIENT_DEFAULTS, ConsoleSettings
from ottla.web.listening import CannotListen, is_loopback, listen, url_of
from ottla.web.logins import MECHANISMS


@click.command(epilog=examples("ottla console", "ottla console --listen 127.0.0.1:8000 --read-only"))
@click.option(
    "--listen", "address", default="127.0.0.1:9081", show_default=True, metavar="HOST:PORT", help="The HTTP address."
)
@click.option("--read-only", is_flag=True, help="Refuse all changes.")
@click.option("--login", is_flag=True, help="Ask each visitor for SASL credentials, even if some are configured.")
@click.option("--allow-anonymous", is_flag=True, help="Listen off loopback even without a login.")
@click.option("--allow-host", "hosts", multiple=True, metavar="NAME", help="A DNS name of the console.")
@bootstrap_option
def console(
    address: str, read_only: bool, login: bool, allow_anonymous: bool, hosts: tuple[str, ...], bootstrap: str
) -> None:
    """Serve the web console for a cluster until interrupted.

    Visitors act with the configured client credentials. With a SASL security.protocol but no credentials, they log in
    with their own.
    """
    settings = replace(_connection_settings(bootstrap, login), is_read_only=read_only, allowed_hosts=hosts)

    async def work() -> int:
        try:
            listener = listen("--listen", address)
        except CannotListen as error:
            raise Refused(str(error)) from None
        with listener:
            if not (settings.mechanisms or allow_anonymous or is_loopback(listener)):
                raise click.UsageError(f"{address} is not a loopback address; pass --login or --allow-anonymous")
            await _serve(settings, listener)
        return DONE

    run(work())


def _connection_settings(bootstrap: str, login: bool) -> ConsoleSettings:
    properties = client_properties()
    uses_sasl = (properties.get("security.protocol") or "").startswith("SASL")
    if login and not uses_sasl:
        raise click.UsageError("--login needs -X security.protocol=SASL_SSL or SASL_PLAINTEXT")
    credentials = (
        "sasl.username",
        "sasl.jaas.config",
        "sasl.oauthbearer.token.endpoint.url",
        "sasl.oauthbearer.config",
    )
    if not uses_sasl or (not login and any(map(properties.get, credentials))):
        return ConsoleSettings(bootstrap, properties.cluster_settings(CLIENT_DEFAULTS))
    # The placeholder keeps configured credentials from being loaded; each login replaces it.
    connection = replace(CLIENT_DEFAULTS.connection, authenticate=SaslPlain("", ""))
    cluster = properties.cluster_settings(replace(CLIENT_DEFAULTS, connection=connection))
    preferred = (properties.get("sasl.mechanism") or "").upper()
    return ConsoleSettings(bootstrap, cluster, sorted(MECHANISMS, key=lambda name: name != preferred))


async def _serve(settings: ConsoleSettings, listener: socket.socket) -> None:
    from ottla.console.app import Console
    from ottla.web.http_server import serve_http

    async with aclosing(Console(settings)) as app:
        print(f"ottla console on {url_of(listener)}", flush=True)
        with suppress(asyncio.CancelledError):  # a signal is the normal way to stop
            await serve_http(app, listener)
