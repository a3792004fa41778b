r"""Java's `.properties` format, as `java.util.Properties` reads it.

A logical line is a key, a separator (`=`, `:` or whitespace) and a value. A trailing backslash continues it on the next
line, whose indentation is ignored. `#` and `!` start comment lines. `\t`, `\n`, `\r`, `\f` and `\uXXXX` are escapes as
in Java; any other escaped character stands for itself. The last value of a repeated key wins.

Unlike in Java, a PEM block in a file needs no backslashes.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from ottla.common.config.redaction import may_be_secret
from ottla.common.config.values import ConfigError

BLANKS: Final = " \t\f"
ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
UNICODE_DIGITS: Final = 4
MAX_FILE_BYTES: Final = 1024 * 1024

_PEM_LINE: Final = r"[A-Za-z0-9+/]*=*\s*(-----END .*)?|(Proc-Type|DEK-Info):.*"
_VARIABLE: Final = r"\$\{\w+\}|\$\([A-Z_][A-Z_0-9]*\)|(^|[\"=:])\$[A-Z]+(_[A-Z0-9]+)*($|[\"\],;])|\{\{ *[\w.]+ *\}\}"
"""What a shell, Kubernetes or a template should have replaced."""
_NOT_IN_KEYS: Final = "\"'{\u201c\u201d\uff1a\uff1d"
"""Signs of another format (JSON, RTF) or of a word processor: quotes, a brace and full-width separators."""


def read_properties(path: str | os.PathLike[str], warn: Callable[[str], None] | None = None) -> dict[str, str]:
    """Read a properties file of at most 1 MiB. Raises `OSError`, or `ConfigError` naming the file.

    `warn` is called for each line that replaces an earlier value.
    """
    with open(path, "rb") as file:
        data = file.read(MAX_FILE_BYTES + 1)
    if len(data) > MAX_FILE_BYTES:
        raise ConfigError(f"{path}: a properties file is limited to {MAX_FILE_BYTES:,} bytes")
    try:
        properties = decode_properties(data)
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from None
    if warn is not None:
        for number, key in _repeated_keys(decode_text(data)):
            warn(f"{key} in line {number} of {path} overrides an earlier line")
    return properties


def decode_properties(data: bytes) -> dict[str, str]:
    """Parse a file's bytes as UTF-8. Comments may have another encoding, such as Java's Latin-1.

    Raises:
        ConfigError: A setting is not UTF-8, or a key is garbled. Java reads such keys as unknown ones,
            which silently drops the settings, security settings included.
    """
    lines = _join_pem_blocks(_logical_lines(decode_text(data)))
    for number, line in lines:
        check_utf8(line, f"line {number}")
        for character in line[: _split(line)[0]] if line.strip() else "":
            if not character.isprintable() or character in _NOT_IN_KEYS:
                raise ConfigError(f"line {number}: unexpected character {character!a} in a key; expected key=value")
    return _parse_lines(lines)


def _join_pem_blocks(lines: Iterable[tuple[int, str]]) -> list[tuple[int, str]]:
    """Attach pasted keys and certificates to their setting. Java reads each of their lines as an unknown key."""
    joined: list[tuple[int, list[str]]] = []
    is_inside = can_begin = False
    for number, line in lines:
        if (is_inside and re.fullmatch(_PEM_LINE, line)) or (can_begin and line.startswith("-----BEGIN ")):
            joined[-1][1].append(line)
        else:
            joined.append((number, [line]))
            is_inside = False
        if "-----" in line:
            is_inside = line.rfind("-----BEGIN ") > line.rfind("-----END ")
        can_begin = line.rstrip().endswith(("=", "-----"))
    return [(number, "\\n".join(parts)) for number, parts in joined]


def _repeated_keys(text: str) -> Iterator[tuple[int, str]]:
    values: dict[str, str] = {}
    for number, line in _logical_lines(text):
        key_end, value_start = _split(line)
        key, value = line[:key_end], line[value_start:].strip()
        if values.get(key, value) != value and not may_be_secret(key):
            yield number, key
        values[key] = value


def syntax_warnings(properties: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each value with a shell's quotes, variable or trailing comment. Values are never shown."""
    for key, value in properties.items():
        if re.fullmatch(r"([\"']).*\1", value.strip()):
            yield f"{key}: the surrounding quotes are part of the value; remove them unless that is intended"
        elif re.search(r"[ \t]#", value):
            yield f"{key}: the text after '#' is part of the value; a comment needs its own line"
        if not key.endswith(".mapping.rules") and re.search(_VARIABLE, value):  # those have Java's ${group}
            yield f"{key}: a variable in the value is not expanded, so its name is the value; use config.providers"


def decode_text(data: bytes) -> str:
    """Decode a configuration file as UTF-8. Raises `ConfigError` for UTF-16, UTF-32 or binary data.

    Other bytes do no harm in a comment, so they become surrogates. Pass the text outside comments to `check_utf8`.
    """
    if b"\0" in data:
        raise ConfigError("the file contains NUL bytes, so it is UTF-16, UTF-32 or binary; save it as UTF-8")
    text = data.decode("utf-8-sig", "surrogateescape")
    return text.replace("\n\ufeff", "\n")  # concatenated files have a byte order mark at the start of each part


def check_utf8(text: str, where: str) -> None:
    """Raise `ConfigError` if this part of a result of `decode_text` was not UTF-8."""
    if re.search("[\udc80-\udcff]", text):
        raise ConfigError(f"{where} is not UTF-8; save the file as UTF-8")


def format_properties(properties: Mapping[str, str]) -> str:
    """Return text that `parse_properties` reads back as `properties`."""
    in_values = {ord("\\"): "\\\\", 0: "\\u0000"} | {ord(raw): "\\" + letter for letter, raw in ESCAPES.items()}
    in_keys = in_values | {ord(character): "\\" + character for character in " =:#!"}
    return "".join(
        key.translate(in_keys) + ("=\\" if value.startswith(" ") else "=") + value.translate(in_values) + "\n"
        for key, value in properties.items()
    )


def parse_properties(text: str) -> dict[str, str]:
    """Return keys and values in the order of the file. Raises `ConfigError` for a bad `\\uXXXX`, naming the line."""
    return _parse_lines(_logical_lines(text))


def _parse_lines(lines: Iterable[tuple[int, str]]) -> dict[str, str]:
    properties: dict[str, str] = {}
    for number, line in lines:
        key_end, value_start = _split(line)
        key = _unescape(line[:key_end], number)
        # Delete first: a key that is set again takes its new place in the order.
        properties.pop(key, None)
        properties[key] = _unescape(line[value_start:], number)
    return properties


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield line numbers (of the first physical line) and joined lines, without comments and blank lines."""
    joined: str | None = None
    first = 0
    for number, physical in enumerate(text.replace("\r\n", "\n").replace("\r", "\n").split("\n"), start=1):
        line = physical.lstrip(BLANKS)
        if joined is None:
            if not line or line[0] in "#!":
                continue
            joined, first = "", number
        joined += line
        if _is_continued(line):
            joined = joined[:-1]
            continue
        yield first, joined
        joined = None
    if joined is not None:
        yield first, joined


def _is_continued(line: str) -> bool:
    """True when the last backslash is not itself escaped."""
    return (len(line) - len(line.rstrip("\\"))) % 2 == 1


def _split(line: str) -> tuple[int, int]:
    """Return where the key ends and where the value begins."""
    end = 0
    while end < len(line) and line[end] not in "=:" + BLANKS:
        end += 2 if line[end] == "\\" else 1
    end = min(end, len(line))
    start = _skip_blanks(line, end)
    if start < len(line) and line[start] in "=:":
        start = _skip_blanks(line, start + 1)
    return end, start


def _skip_blanks(line: str, position: int) -> int:
    while position < len(line) and line[position] in BLANKS:
        position += 1
    return position


def _unescape(text: str, number: int) -> str:
    if "\\" not in text:
        return text
    out: list[str] = []
    position = 0
    while position < len(text):
        character = text[position]
        position += 1
        if character != "\\":
            out.append(character)
            continue
        escaped = text[position : position + 1]
        position += 1
        if escaped == "u":
            out.append(_code_point(text[position : position + UNICODE_DIGITS], number))
            position += UNICODE_DIGITS
        else:
            out.append(ESCAPES.get(escaped, escaped))
    # Java's characters are UTF-16 units, so a supplementary character is written as two escapes.
    return "".join(out).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _code_point(digits: str, number: int) -> str:
    if len(digits) != UNICODE_DIGITS or not all(digit in "0123456789abcdefABCDEF" for digit in digits):
        raise ConfigError(f"line {number}: \\u{digits} is not a character; expected four hexadecimal digits")
    return chr(int(digits, 16))
