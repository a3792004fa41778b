"""Compile a pattern with RE2 if the `re2` extra is installed, and otherwise with Rust's regex crate.

google-re2 has no wheels for musl, and a dependency marker cannot tell musl from glibc. pydantic-core, which embeds the
crate, has wheels for every platform. Both engines are imported on first use, since most brokers never see a pattern.
"""

from collections.abc import Callable
from typing import NamedTuple

lazy from pydantic_core import SchemaError, SchemaValidator, core_schema

from ottla.common.regexes.translation import InvalidPattern, NeedsRe2, translate


class CompiledPattern(NamedTuple):
    """Matching takes at most `size` steps for each byte of the text."""

    matches: Callable[[str], bool]
    size: int


def compile_regex(pattern: str, max_memory_bytes: int, *, is_whole: bool) -> CompiledPattern:
    """Compile a pattern that must match the whole text, or any part of it. Raises `InvalidPattern`."""
    try:
        pattern.encode()
    except UnicodeEncodeError as error:
        raise InvalidPattern(str(error)) from None
    try:
        return _compile_with_re2(pattern, max_memory_bytes, is_whole)
    except ImportError:
        return _compile_with_rust(pattern, max_memory_bytes, is_whole)


def _compile_with_re2(pattern: str, max_memory_bytes: int, is_whole: bool) -> CompiledPattern:
    import re2

    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    options.max_mem = max_memory_bytes
    try:
        program = re2.compile(pattern.encode(), options)
    except re2.error as error:
        reason = error.args[0]
        raise InvalidPattern(reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)) from None
    re2.purge()  # its cache would retain the last 128 programs
    find = program.fullmatch if is_whole else program.search
    return CompiledPattern(lambda text: find(text.encode(errors="replace")) is not None, program.programsize)


def _compile_with_rust(pattern: str, max_memory_bytes: int, is_whole: bool) -> CompiledPattern:
    translated, size = translate(pattern)
    if size > max_memory_bytes // 12:  # RE2 gives a program two thirds of its memory, at 8 bytes an instruction
        raise NeedsRe2("pattern too large")
    anchored = rf"\A(?:{translated})\z" if is_whole else translated
    try:
        validator = SchemaValidator(core_schema.str_schema(pattern=anchored, regex_engine="rust-regex"))
    except SchemaError as error:
        raise NeedsRe2(str(error).rpartition("error: ")[2]) from None
    return CompiledPattern(lambda text: validator.isinstance_python(text.encode(errors="replace")), size)
