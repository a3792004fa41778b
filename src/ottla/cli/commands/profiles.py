"""`ottla profiles`: manage named sets of client properties."""

import re
from typing import Final

import click

from ottla.cli.common.client_config import check_ignored
from ottla.cli.common.options import examples, json_option, parse_settings, strict_option
from ottla.cli.common.output import DONE, print_json, print_table, report_changes, run_blocking, warn
from ottla.client.config.profiles import profile_names, profile_path, read_profile, write_profile
from ottla.client.config.properties import PROPERTIES, ClientProperties, canonical_name, merge_properties
from ottla.common.config.properties import read_properties
from ottla.common.config.redaction import hide_private_keys, may_be_secret
from ottla.toolkit.errors import Refused

_PUBLIC_SECURITY: Final = re.compile(
    r"security\.protocol|sasl\.mechanism|.*\.(username|location|type|algorithm|source)"
)


@click.group()
def profiles() -> None:
    """Manage named sets of client properties, for use with --profile or OTTLA_PROFILE."""


@profiles.command("set", epilog=examples("ottla profiles set local bootstrap.servers=localhost:9092 client.id=ann"))
@click.argument("name")
@click.argument("settings", nargs=-1, metavar="[KEY=VALUE]...")
@click.option(
    "-F", "--config", "file", type=click.Path(exists=True, dir_okay=False), help="Copy this file's properties."
)
@click.option("-u", "--unset", multiple=True, metavar="KEY", help="Remove a property.")
@json_option
@strict_option
def set_(name: str, settings: tuple[str, ...], file: str | None, unset: tuple[str, ...], as_json: bool) -> None:
    """Create a profile or change its properties. The profile's file is rewritten without comments.

    Relative file names are saved as absolute ones.
    """
    changes = parse_settings(settings)
    if not (changes or file or unset):
        raise click.UsageError("nothing to change; give KEY=VALUE, --config FILE or --unset KEY")

    def work() -> int:
        sources = (
            read_profile(name) if profile_path(name).exists() else {},
            read_properties(file, warn) if file else {},
            changes,
        )
        merged = merge_properties(*sources)
        for key in unset:
            if merged.pop(canonical_name(key), None) is None:
                raise Refused(f"profile {name!r} has no property {key!r}")
        check_ignored(ClientProperties(merged))
        write_profile(name, merged)
        return report_changes({name: None}, f"saved in {profile_path(name)}", as_json=as_json)

    run_blocking(work)


@profiles.command("list", epilog=examples("ottla profiles list"))
@json_option
def list_profiles(as_json: bool) -> None:
    """List profiles and their files."""

    def work() -> int:
        rows = [(name, str(profile_path(name))) for name in profile_names()]
        if as_json:
            print_json([{"name": name, "file": file} for name, file in rows])
        else:
            print_table(["profile", "file"], rows)
        return DONE

    run_blocking(work)


@profiles.command(epilog=examples("ottla profiles show local"))
@click.argument("name")
@json_option
def show(name: str, as_json: bool) -> None:
    """Show a profile's properties. Values that may be secret are hidden."""

    def work() -> int:
        shown = {
            key: hide_private_keys(value) if _is_public(canonical_name(key), value) else None
            for key, value in read_profile(name).items()
            if not may_be_secret(key)
        }
        if as_json:
            print_json(shown)
        else:
            print_table(
                ["property", "value"], [(key, "(hidden)" if value is None else value) for key, value in shown.items()]
            )
        return DONE

    run_blocking(work)


def _is_public(name: str, value: str) -> bool:
    if name not in PROPERTIES or (name == "schema.registry.url" and "@" in value):
        return False
    return PROPERTIES[name].section not in ("security", "registry access") or bool(_PUBLIC_SECURITY.fullmatch(name))


@profiles.command(epilog=examples("ottla profiles delete local"))
@click.argument("name")
@json_option
def delete(name: str, as_json: bool) -> None:
    """Delete a profile."""

    def work() -> int:
        profile_path(name).unlink()
        return report_changes({name: None}, "deleted", as_json=as_json)

    run_blocking(work)
