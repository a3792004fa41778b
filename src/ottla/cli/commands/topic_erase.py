"""The options and the report of `ottla topics erase`."""

import base64
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import aclosing, closing, contextmanager
from functools import partial
from typing import Final

import click

from ottla.cli.common.options import MAX_SECONDS, Amount, bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import (
    DONE,
    FAILED,
    ON_STDERR,
    count_text,
    print_json,
    print_line,
    run,
    say,
    say_error,
    warn,
)
from ottla.common.inputs.doubts import is_strict
from ottla.toolkit.errors import Refused
lazy from ottla.cli.common.progress import no_progress, progress_bar
lazy from ottla.client.producer.producer import Producer, ProducerSettings
lazy from ottla.toolkit.erasure.erasure import Erasure
lazy from ottla.toolkit.erasure.keys import MAX_SIMILAR, Keys, key_name
lazy from ottla.toolkit.erasure.likeness import key_text
lazy from ottla.toolkit.manage.internal_topics import harm_if_internal
lazy from ottla.toolkit.mirror.side import Side

TIMEOUT_SECONDS: Final = 600


@click.command(
    epilog=examples(
        "ottla topics erase customers --key customer-7",
        "ottla topics erase customers --key ann --key-hex 00000000010e --if-exists --timeout 3600",
    )
)
@click.argument("name")
@click.option("--key", "texts", multiple=True, metavar="TEXT", help="A key to erase; repeat for more.")
@click.option("--key-hex", multiple=True, metavar="HEX", help="A binary key, as `consume --keys --hex` prints it.")
@click.option("--key-base64", multiple=True, metavar="BASE64", help="A binary key, as `consume --json` prints it.")
@click.option("--if-exists", is_flag=True, help="Succeed if a key has no record, as long after its erasure.")
@click.option(
    "--timeout",
    "timeout_seconds",
    type=Amount(MAX_SECONDS),
    default=TIMEOUT_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for compaction. Searching the topic does not count.",
)
@json_option
@bootstrap_option
def erase(
    *,
    name: str,
    texts: Sequence[str],
    key_hex: Sequence[str],
    key_base64: Sequence[str],
    if_exists: bool,
    timeout_seconds: float,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Permanently remove all values of some keys from a compacted topic.

    It finds the keys in every partition, writes tombstones, has the topic compacted, and restores its settings. It
    exits with 0 only after it has seen that no value is left. If it is interrupted, run it again.

    It erases only the exact keys, and lists similar ones. A key that has neither a value nor a tombstone is probably
    mistyped, so the exit code is then 1.

    Run it on a standby too. There it waits for the copied tombstones instead of writing any.
    """
    if "" in texts:
        raise click.BadParameter("it is empty; for the empty key, use --key-hex ''", param_hint="--key")
    wanted = [text.encode("utf-8", "surrogateescape") for text in texts]
    wanted += _decode(key_hex, bytes.fromhex, "--key-hex")
    wanted += _decode(key_base64, partial(base64.b64decode, validate=True), "--key-base64")
    if not wanted:
        raise click.UsageError("name a key with --key, --key-hex or --key-base64")

    async def work() -> int:
        if harm := harm_if_internal(name, "erasing keys of"):
            raise Refused(harm)
        keys = Keys(wanted)
        settings = ProducerSettings(enable_idempotence=False)  # a repeated tombstone does no harm
        producer: Producer[bytes, bytes] = Producer(bootstrap, settings=settings, cluster=cluster_settings())
        async with aclosing(Side(bootstrap, cluster_settings())) as side, producer:
            erasure = Erasure(side, producer, name, keys, timeout_seconds, ON_STDERR, _scan_progress)
            await erasure.run()
        return _report(name, keys, erasure, needs_keys=is_strict() and not if_exists, as_json=as_json)

    run(work())


@contextmanager
def _scan_progress(total: int) -> Iterator[Callable[[int], None]]:
    with closing(progress_bar(total) if sys.stderr.isatty() else no_progress()) as progress:
        yield progress.advance


def _decode(texts: Sequence[str], decode: Callable[[str], bytes], option: str) -> list[bytes]:
    try:
        return [decode(text) for text in texts]
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=option) from None


def _report(topic: str, keys: Keys, erasure: Erasure, *, needs_keys: bool, as_json: bool) -> int:
    copies = _remaining_copies(erasure)
    if as_json:
        rows = [
            {
                "key": key_text(key),
                "key_hex": key.hex(),
                "was_found": key in keys.found,
                "erased_values": erasure.erased[key],
            }
            for key in keys.wanted
        ]
        print_json({"topic": topic, "keys": rows, "remaining_copies": copies})
    for key in keys.wanted:
        if key not in keys.found:
            if needs_keys:
                say_error(f"{key_name(key)} has no record in {topic}; check the key, or accept that with --if-exists")
            else:
                say(f"{key_name(key)} has no record in {topic}")
        elif not as_json:
            verdict = "" if key in keys.similar else ", and none is left"
            print_line(f"{key_name(key)}: erased {count_text(erasure.erased[key], 'value')}{verdict}")
    fails_for_similar = keys.has_match_under_another_schema or (is_strict() and keys.has_same_content_elsewhere())
    _list_similar_keys(keys, say_error if fails_for_similar else warn)
    if doubtful := [key for key in keys.wanted if keys.lacks_schema_id(key)]:
        names = ", ".join(map(key_name, doubtful))
        say_error(f"{topic} has keys with a schema id, or binary ones; give the stored bytes of {names} with --key-hex")
    say("copies may remain in:")
    for copy in copies:
        say(f"  {copy}")
    lacks_keys = needs_keys and any(key not in keys.found for key in keys.wanted)
    return FAILED if doubtful or fails_for_similar or lacks_keys else DONE


def _list_similar_keys(keys: Keys, announce: Callable[[str], None]) -> None:
    for key, similar in keys.similar.items():
        announce(
            f"{key_name(key)} may have values in another form. These keys were not erased, and may be other people's; "
            "check each one before you erase it:"
        )
        for one in similar[:MAX_SIMILAR]:
            say(f"  {one.describe()}")
        if len(similar) > MAX_SIMILAR:
            say("  and more, which are no closer")


def _remaining_copies(erasure: Erasure) -> list[str]:
    copies = ["the replaced segments, until file.delete.delay.ms has passed"]
    if erasure.is_trimmed:
        copies.append("records before a partition's beginning offset, until their segment is deleted")
    if erasure.is_ottla:
        copies.append("a single broker's journal, until a clean stop, and the files that recovery or repair set aside")
        copies.append("a cluster's database, until it has reused the space")
        copies.append("a cluster's bucket, for ottla.cluster.delete.delay.ms (two days by default) and some hours more")
    if erasure.source is not None:
        copies.append(f"the source, {erasure.source}: run this command there too")
    copies.append("standbys and other mirrors: run this command on each")
    copies.append("backups: run this command again after a restore")
    copies.append("exports, dead letters and other topics")
    return copies
