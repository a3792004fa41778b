"""`ottla schemas`: manage the subjects of any Confluent-compatible schema registry."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from http import HTTPStatus
from itertools import batched, chain
from typing import Any, Final, NoReturn

import click

from ottla.cli.commands.schema_subjects import check_subject
from ottla.cli.common.options import bootstrap_option, examples, json_option, registry_option, schema_type_option
from ottla.cli.common.output import DONE, FAILED, count_text, print_json, print_line, print_table, print_text, run, say
from ottla.cli.common.safety import force_option
from ottla.cli.common.schema_registry import registry_client, resolve_references
from ottla.cli.common.schema_source import SchemaSource
from ottla.client.registry.client import LATEST, RegistryClient, unless_missing
from ottla.client.registry.errors import INVALID_SCHEMA, RegistryError
from ottla.client.registry.model import RegisteredSchema, Schema, Verdict
from ottla.common.config.values import INT32_MAX
from ottla.common.inputs.doubts import doubt_unless_forced
from ottla.common.schemas.compatibility import Level
from ottla.common.schemas.model import InvalidSchema
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.options import Model
from ottla.toolkit.loading.schema_sources import model_schema, read_schema
from ottla.toolkit.manage.registry_calls import using
from ottla.toolkit.manage.schema_diff import diff_lines, readable_text
from ottla.toolkit.manage.schema_units import check_units

CONCURRENT_REQUESTS: Final = 16
_COLORS: Final = {"+": "green", "-": "red", "@": "cyan"}
_SCHEMA_FILE: Final = SchemaSource(allow_dash=True)


def _subject(text: str) -> str:
    if not text:
        raise ValueError("the subject must not be empty")
    return text


def _version(text: str | int) -> int | str:
    if text != LATEST and not (str(text).isdecimal() and 0 < int(text) <= INT32_MAX):
        raise ValueError(f"expected a version from 1, or latest; got {text!r}")
    return text if text == LATEST else int(text)


def _common_options[F: Callable[..., Any]](command: F) -> F:
    return json_option(registry_option(bootstrap_option(command)))


def _file_options[F: Callable[..., Any]](command: F) -> F:
    text = "The registered schema that FILE imports or uses as NAME."
    references = click.option("-r", "--reference", "references", multiple=True, metavar="NAME=SUBJECT[:N]", help=text)
    return schema_type_option(references(command))


_normalize_option: Final = click.option("--normalize", is_flag=True, help="Use the schema's normal form.")
_deleted_option: Final = click.option("--deleted", is_flag=True, help="Include what is soft-deleted.")


def _run(work: Callable[[RegistryClient], Awaitable[int]], subject: str | None = None) -> NoReturn:
    registry = registry_client()

    async def connected() -> int:
        async with using(registry):
            if subject is not None:
                await check_subject(registry, subject)
            return await work(registry)

    run(connected())


async def _schema_of(
    registry: RegistryClient,
    subject: str,
    file: str | Model,
    kind: str | None,
    references: Sequence[str],
    *,
    registers: bool = False,
    normalize: bool = False,
) -> Schema:
    if not isinstance(file, Model):
        return read_schema(file, kind, await resolve_references(registry, references))
    if kind or references:
        raise click.UsageError(f"--type and --reference describe a file, but {file} is a model")
    return await model_schema(registry, subject, file, registers=registers, normalize=normalize)


@click.group()
def schemas() -> None:
    """Manage Avro, Protobuf and JSON schemas in a schema registry.

    A subject holds the versions of one schema. Those of a topic's records are TOPIC-value and TOPIC-key, so a
    topic's own name in place of a subject is a likely mistake.

    In place of a schema's file, you can name a Pydantic model or a generated Protobuf class as MODULE:NAME, such as
    app.models:Order. The command imports the module, and uses the schema that RegistrySerializer would register.
    """


# ---- changing


@schemas.command(epilog=examples("ottla schemas register orders-value order.avsc"))
@click.argument("subject", type=_subject)
@click.argument("file", type=_SCHEMA_FILE)
@_file_options
@_normalize_option
@_common_options
def register(
    subject: str,
    file: str | Model,
    kind: str | None,
    references: Sequence[str],
    normalize: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Add the schema in FILE as the next version of SUBJECT, unless the subject has it already.

    FILE may also be a model, as MODULE:NAME.
    """

    async def work(registry: RegistryClient) -> int:
        schema = await _schema_of(registry, subject, file, kind, references, registers=True, normalize=normalize)
        found = await unless_missing(registry.lookup(subject, schema, normalize=normalize))
        is_new = found is None
        if found is None:
            await check_units(registry, subject, schema)
            await registry.register(subject, schema, normalize=normalize)
            found = await registry.lookup(subject, schema, normalize=normalize)
        if as_json:
            print_json({**_summary(found), "is_new": is_new})
        else:
            print_line(f"{subject} version {found.version} {'registered' if is_new else 'exists'} with id {found.id}")
        return DONE

    _run(work, subject)


@schemas.command(
    epilog=examples("ottla schemas compatibility", "ottla schemas compatibility orders-value --set full_transitive")
)
@click.argument("subject", type=_subject, required=False)
@click.option(
    "--set", "level", type=click.Choice([level.lower() for level in Level], case_sensitive=False), help="The new level."
)
@click.option("--unset", is_flag=True, help="Return to the default.")
@_common_options
def compatibility(subject: str | None, level: str | None, unset: bool, as_json: bool, bootstrap: str) -> None:
    """Show or change the compatibility level of SUBJECT, or the registry's default."""
    if level and unset:
        raise click.UsageError("--set and --unset are mutually exclusive")

    async def work(registry: RegistryClient) -> int:
        if level or unset:
            await registry.set_compatibility(level, subject)
        current = await registry.compatibility(subject)
        if as_json:
            print_json({"subject": subject, "compatibility": current})
        else:
            print_line(current)
        return DONE

    _run(work, subject)


# ---- reading


@schemas.command("list", epilog=examples("ottla schemas list", "ottla schemas list orders --json"))
@click.argument("prefix", required=False)
@_deleted_option
@_common_options
def list_subjects(prefix: str | None, deleted: bool, as_json: bool, bootstrap: str) -> None:
    """List subjects, or those that start with PREFIX, each with its latest version."""

    async def work(registry: RegistryClient) -> int:
        async def last(subject: str) -> RegisteredSchema:
            return await registry.version(subject, max(await registry.versions(subject, deleted=True)), deleted=True)

        rows = [(row, False) for row in await registry.latest_versions(prefix=prefix)]
        if deleted:
            gone = set(await registry.subjects(prefix=prefix, deleted=True)) - {row.subject for row, _ in rows}
            rows += [(row, True) for row in await _in_groups([partial(last, subject) for subject in gone])]
        _print_versions(sorted(rows, key=lambda row: row[0].subject), deleted, as_json)
        return DONE

    _run(work)


@schemas.command(epilog=examples("ottla schemas versions orders-value"))
@click.argument("subject", type=_subject)
@_deleted_option
@_common_options
def versions(subject: str, deleted: bool, as_json: bool, bootstrap: str) -> None:
    """List the versions of SUBJECT."""

    async def work(registry: RegistryClient) -> int:
        numbers = await registry.versions(subject, deleted=deleted)
        live = set(await unless_missing(registry.versions(subject)) or () if deleted else numbers)
        rows = await _in_groups([partial(registry.version, subject, number, deleted=deleted) for number in numbers])
        _print_versions([(row, row.version not in live) for row in rows], deleted, as_json)
        return DONE

    _run(work, subject)


async def _in_groups[T](requests: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
    results: list[T] = []
    for chunk in batched(requests, CONCURRENT_REQUESTS):
        group = (request() for request in chunk)
        for result in await asyncio.gather(*group, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results


def _summary(found: RegisteredSchema) -> dict[str, object]:
    return {"subject": found.subject, "version": found.version, "id": found.id, "type": found.schema.type.value}


def _print_versions(rows: Sequence[tuple[RegisteredSchema, bool]], with_state: bool, as_json: bool) -> None:
    if as_json:
        print_json([{**_summary(found), "is_deleted": is_deleted} for found, is_deleted in rows])
    else:
        print_table(
            ["subject", "version", "id", "type", *["deleted"] * with_state],
            ([*_summary(found).values(), *["yes" if is_deleted else "no"] * with_state] for found, is_deleted in rows),
        )


@schemas.command(
    epilog=examples("ottla schemas show orders-value", "ottla schemas show orders-value 1", "ottla schemas show --id 1")
)
@click.argument("subject", type=_subject, required=False)
@click.argument("version", type=_version, default=LATEST)
@click.option("--id", "schema_id", metavar="ID", help="Show the schema with this id or GUID instead.")
@_deleted_option
@_common_options
def show(
    subject: str | None, version: int | str, schema_id: str | None, deleted: bool, as_json: bool, bootstrap: str
) -> None:
    """Print a version of SUBJECT, by default the latest. Its id and references go to standard error."""
    if bool(subject) == bool(schema_id):
        raise click.UsageError("give either SUBJECT or --id")
    number = int(schema_id) if schema_id and schema_id.isdecimal() else None

    async def work(registry: RegistryClient) -> int:
        fields: dict[str, object]
        if subject is None:
            schema = await registry.schema(str(schema_id) if number is None else number)
            guid = schema_id if number is None else None
            fields = {"subject": None, "version": None, "id": number, "type": schema.type.value, "guid": guid}
        else:
            found = await registry.version(subject, version, deleted=deleted)
            schema, fields = found.schema, {**_summary(found), "guid": found.guid}
        if as_json:
            print_json({**fields, "references": [asdict(each) for each in schema.references], "schema": schema.text})
            return DONE
        say(", ".join(f"{name} {value}" for name, value in fields.items() if value is not None and name != "guid"))
        for each in schema.references:
            say(f"reference {each.name}={each.subject}:{each.version}")
        print_text(readable_text(schema))
        return DONE

    _run(work, subject)


# ---- comparing


@schemas.command(epilog=examples("ottla schemas check orders-value order.avsc"))
@click.argument("subject", type=_subject)
@click.argument("file", type=_SCHEMA_FILE)
@click.option("--version", type=_version, metavar="N", help="Compare only with this version, which must exist.")
@click.option("--if-exists", is_flag=True, help="If SUBJECT does not exist, accept any valid schema.")
@_file_options
@_normalize_option
@_common_options
def check(
    subject: str,
    file: str | Model,
    version: int | str | None,
    if_exists: bool,
    kind: str | None,
    references: Sequence[str],
    normalize: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Test whether the schema in FILE could be registered under SUBJECT, and exit with 1 if not.

    FILE may also be a model, as MODULE:NAME. Nothing is changed. A subject that does not exist fails the check too,
    because its name may be misspelled.
    """

    async def verdict_on(registry: RegistryClient, schema: Schema) -> Verdict:
        if not await unless_missing(registry.versions(subject)):
            if not if_exists:
                raise Refused(
                    f"subject {subject!r} does not exist; see `ottla schemas list`, or add --if-exists if this may be "
                    "its first version"
                )
            say(f"subject {subject!r} does not exist, so this would be its first version")
            await registry.parse(schema, subject=subject, registered=False)
            return Verdict(True)
        if version is not None:
            await registry.version(subject, version)  # registries accept a missing version
        elif await unless_missing(registry.lookup(subject, schema, normalize=normalize)):
            return Verdict(True)  # registering an earlier version again changes nothing
        await check_units(registry, subject, schema, version or LATEST)
        return await registry.check(subject, schema, version=version, normalize=normalize)

    async def work(registry: RegistryClient) -> int:
        schema = await _schema_of(registry, subject, file, kind, references, normalize=normalize)
        try:
            verdict = await verdict_on(registry, schema)
        except (InvalidSchema, RegistryError) as error:
            if isinstance(error, RegistryError) and error.code != INVALID_SCHEMA:
                raise
            verdict = Verdict(False, [str(error)])
        if as_json:
            print_json({"subject": subject, "is_compatible": verdict.is_compatible, "messages": list(verdict.messages)})
        else:
            print_line(f"{file} is {'compatible' if verdict.is_compatible else 'not compatible'} with {subject}")
            for message in verdict.messages:
                print_line(f"  {message}")
        return DONE if verdict.is_compatible else FAILED

    _run(work, subject)


@schemas.command(
    epilog=examples("ottla schemas diff orders-value 1 latest", "ottla schemas diff orders-value --file order.avsc")
)
@click.argument("subject", type=_subject)
@click.argument("old", type=_version, required=False)
@click.argument("new", type=_version, required=False)
@click.option(
    "--file", type=_SCHEMA_FILE, help="Compare OLD, by default the latest version, with this file or MODULE:NAME."
)
@_file_options
@click.option("--exit-code", is_flag=True, help="Exit with 1 if there is a difference.")
@_common_options
def diff(
    subject: str,
    old: int | str | None,
    new: int | str | None,
    file: str | Model | None,
    kind: str | None,
    references: Sequence[str],
    exit_code: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Show the changes from version OLD to version NEW of SUBJECT, by default between the last two."""
    if new is not None if file else kind or references:
        raise click.UsageError("NEW cannot be used with --file, and --type and --reference require it")

    async def reprinted(registry: RegistryClient, schema: Schema) -> Schema:
        """A registry reformats what it stores, which is no difference."""
        return replace(schema, text=(await registry.parse(schema, subject=subject)).printed())

    async def work(registry: RegistryClient) -> int:
        if old is None and file is None:
            if len(numbers := await registry.versions(subject)) < 2:
                raise Refused(f"subject {subject!r} has only one version; compare it with a file with --file")
            before = await registry.version(subject, numbers[-2])
        else:
            before = await registry.version(subject, old or LATEST)
        if file is None:
            after = await registry.version(subject, new or LATEST)
            new_name, lines = f"{subject}:{after.version}", diff_lines(before.schema, after.schema)
        else:
            given = await _schema_of(registry, subject, file, kind, references)
            if not (references or isinstance(file, Model)):
                given = replace(given, references=before.schema.references)
            pair = [await reprinted(registry, each) for each in (before.schema, given)]
            new_name, lines = str(file), diff_lines(pair[0], pair[1])
        old_name = f"{subject}:{before.version}"
        if as_json:
            print_json({"old": old_name, "new": new_name, "lines": lines})
        elif lines:
            for line in chain([f"--- {old_name}", f"+++ {new_name}"], lines):
                print_text(line, _COLORS.get(line[0]))
        else:
            say(f"{old_name} and {new_name} are the same")
        return FAILED if lines and exit_code else DONE

    _run(work, subject)


# ---- deleting


async def _check_deletable(registry: RegistryClient, subject: str, numbers: Sequence[int]) -> None:
    """Raise `Refused` if the registry is known to refuse deleting these versions."""
    with suppress(RegistryError):  # not every registry or user can look these up
        if (mode := await registry.mode(subject)).startswith("READONLY"):
            raise Refused(f"subject {subject!r} is in {mode} mode, which allows no changes")
    for number in numbers:
        with suppress(RegistryError):
            for user in await registry.referenced_by(subject, number):
                if any(one.subject != subject or one.version not in numbers for one in await registry.usages(user)):
                    raise Refused(f"version {number} of {subject!r} is referenced by the schema with id {user}")


@schemas.command(
    epilog=examples(
        "ottla schemas delete orders-value 1 --dry-run", "ottla schemas delete orders-value --permanent --force"
    )
)
@click.argument("subject", type=_subject)
@click.argument("version", type=_version, required=False)
@click.option("--permanent", is_flag=True, help="Remove the schemas for good, also if they are soft-deleted.")
@click.option("-n", "--dry-run", is_flag=True, help="Only show what would be deleted.")
@force_option
@_common_options
def delete(
    subject: str, version: int | str | None, permanent: bool, dry_run: bool, force: bool, as_json: bool, bootstrap: str
) -> None:
    """Delete SUBJECT, or one VERSION of it. Without --permanent, existing records can still be decoded."""
    if permanent and not dry_run:
        doubt_unless_forced("after a permanent deletion, records that use these schemas cannot be decoded")

    async def work(registry: RegistryClient) -> int:
        if version is None:
            numbers = await registry.versions(subject, deleted=permanent)
        else:
            numbers = [(await registry.version(subject, version, deleted=permanent and version != LATEST)).version]
        if dry_run:
            await _check_deletable(registry, subject, numbers)
        else:
            remove: Callable[..., Awaitable[object]] = partial(registry.delete_subject, subject)
            if version is not None:
                remove = partial(registry.delete_version, subject, numbers[0])
            try:
                await (unless_missing(remove()) if permanent else remove())  # a soft deletion must come first
                if permanent:
                    await remove(permanent=True)
            except RegistryError as error:
                if error.status == HTTPStatus.UNPROCESSABLE_ENTITY:
                    await _check_deletable(registry, subject, numbers)  # the registry's text names no referring schema
                raise
        if as_json:
            print_json({"subject": subject, "versions": numbers, "is_permanent": permanent, "is_applied": not dry_run})
        else:
            what = f"version {numbers[0]}" if version else f"with {count_text(len(numbers), 'version')}"
            print_line(f"{subject} {what} {'would be ' * dry_run}deleted{' permanently' * permanent}")
            if dry_run:
                say(f"nothing was changed; omit --dry-run{' and add --force' * (permanent and not force)} to apply")
        return DONE

    _run(work, subject)
