"""The `ottla` entry point. `serve` and `--version` are dispatched before Click is imported, for fast startup."""

import gc
import sys
from collections.abc import Sequence
from io import TextIOWrapper
lazy from importlib import import_module

from ottla.cli.common.garbage_collector import skip_needless_collections
from ottla.cli.common.process import (
    drop_output,
    exit_on_interrupt,
    flush_streams,
    open_missing_streams,
    raise_on_interrupt,
    standardize_output,
)
lazy from ottla._build import version_line
lazy from ottla.cli.aliases import resolve_aliases
lazy from ottla.cli.registry import run_command
lazy from ottla.cli.serve.command import main as serve

_KAFKA_SCRIPTS = {
    "kafka-acls": "acls",
    "kafka-configs": "configs",
    "kafka-storage": "storage",
    "kafka-topics": "topics.command",
}
"""The modules behind the image's versions of these scripts."""


def main(arguments: Sequence[str] | None = None) -> None:
    """Run one command and exit: 0 done, 1 failed, 2 usage error, 3 cluster unreachable."""
    sys.set_lazy_imports("normal")  # httpcore and pyarrow fail under PYTHON_LAZY_IMPORTS=all
    words = list(sys.argv[1:] if arguments is None else arguments)
    exit_on_interrupt()
    skip_needless_collections()
    open_missing_streams()
    standardize_output()
    out = sys.stdout
    if isinstance(out, TextIOWrapper):
        out.reconfigure(errors="backslashreplace")  # do not fail on characters that the terminal cannot encode
    try:
        code = _run(words)
        out.flush()
    except BrokenPipeError:
        drop_output(out)
        code = 0
    finally:
        flush_streams()
        raise_on_interrupt()
    sys.exit(code)


def _run(words: list[str]) -> int:
    if words[:1] == ["serve"]:
        gc.disable()  # until the broker is ready: startup allocates many objects but little garbage
        return serve(words[1:])
    if words and words[0] in _KAFKA_SCRIPTS:
        code: int = import_module(f"ottla.cli.kafka_scripts.{_KAFKA_SCRIPTS[words[0]]}").main(words[1:])
        return code
    if words in (["--version"], ["-V"]):
        sys.stdout.write(version_line() + "\n")
        return 0
    return run_command(resolve_aliases(words))


if __name__ == "__main__":
    main()
