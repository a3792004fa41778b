"""`ottla security`: create the files for a secured development broker."""

import shlex
from pathlib import Path

import click

from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import print_json, print_line, say
lazy from ottla.common.security.development import create_setup


@click.group()
def security() -> None:
    """Set up TLS, SASL and ACLs for development."""


@security.command(epilog=examples("ottla security init secure", "ottla security init lab --host broker.example"))
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--host",
    "hosts",
    multiple=True,
    metavar="HOST",
    help="A name or address for the certificate; the first is advertised. Without any, the broker binds to loopback.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65534),
    metavar="PORT",
    default=9092,
    show_default=True,
    help="The SASL_SSL port. Mutual TLS uses the next one.",
)
@json_option
def init(directory: Path, hosts: tuple[str, ...], port: int, as_json: bool) -> None:
    """Create a CA, certificates, an admin user, and matching broker and client files in DIRECTORY.

    Existing files are never overwritten.
    """
    try:
        setup = create_setup(directory, hosts, port)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--host") from None
    paths = [str(directory / path.name) for path in setup.files]
    if as_json:
        print_json({"bootstrap": setup.client["bootstrap.servers"], "files": paths})
        return
    for path in paths:
        print_line(path)
    say(f"start the broker: ottla serve {shlex.quote(str(directory / 'server.properties'))}")
    say(f"connect as admin: ottla topics list --config {shlex.quote(str(directory / 'client.properties'))}")
