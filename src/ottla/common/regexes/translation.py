"""Translate RE2's syntax into that of Rust's regex crate, and reject what RE2 rejects.

The crate gives `\\d`, `\\w`, `\\s` and `\\b` their Unicode meaning, has operators within classes, and lacks `\\Q`,
octal escapes and literal braces. So every literal is written as a code point.
"""

import re
from typing import Final, NamedTuple

_MAX_REPEAT: Final = 1000
"""RE2's limit for a count, and for the product of nested counts."""
_ANY_SIZE: Final = 8
_UNICODE_SIZES: Final = {
    **{"L": 1200, "Lo": 930, "Mn": 570, "M": 550, "S": 440, "So": 360, "Common": 350},
    **{"P": 330, "Po": 310, "Mc": 310, "N": 230, "No": 150, "Lm": 130, "Sm": 110, "Nd": 85},
    **{"Ll": 210, "Lu": 210, "Ps": 50, "Pe": 50},  # these pairs alternate, so their unions are smaller than each part
}
_OTHER_UNICODE_SIZE: Final = 12
"""The instructions that RE2 needs for `.`, for the large Unicode classes, and for a small one.

An estimate that is too high refuses a valid pattern, so these err on the low side. The crate has its own limit.
"""
_SURROGATES: Final = range(0xD800, 0xE000)
_NOTHING: Final = "[a&&b]"
"""Stands for surrogates, which the crate rejects and no text contains."""
_MAX_FOLDED_RANGES: Final = 16
"""The crate folds case one code point at a time, which takes milliseconds for a wide range."""
_WIDE_RANGE: Final = r"\[\^0|\[\^\\t|\[:\^|-\\x\{[0-9a-f]{4}"

_ESCAPE: Final = r"\\(?:[pPx]\{[^}]*\}|[pP].|x..|0[0-7]{0,2}|[1-7][0-7]{1,2}|.)"
_CHARACTER: Final = rf"{_ESCAPE}|[^\\]"
_NAMED_CLASS: Final = r"\[:\^?[a-z]*:\]|\\[dDsSwW]|\\[pP](?:\{[^}]*\}|.)"
_COUNT: Final = r"(?:0|[1-9][0-9]{0,8})"
_CLASS_ITEM: Final = re.compile(rf"({_NAMED_CLASS})|({_CHARACTER})(?:-(?!\])({_CHARACTER}))?", re.DOTALL)
_TOKEN: Final = re.compile(
    rf"""(?P<repeat>(?:[*+?]|\{{(?P<least>{_COUNT})(?:,(?P<most>{_COUNT})?)?\}})\??)
       | (?P<flags>\(\?(?=[^:)])[imsU]*(?:-[imsU]+)?[:)])
       | (?P<open>\((?!\?)|\(\?:|\(\?P?<\w+>)
       | (?P<quoted>\\Q(?P<text>.*?)(?:\\E|\Z))
       | (?P<assertion>[$^]|\\[AzbB])
       | (?P<named>(?=\\)(?:{_NAMED_CLASS}))
       | {_ESCAPE} | .""",
    re.DOTALL | re.VERBOSE,
)
_PERL_CLASSES: Final = {"d": "0-9", "s": r"\t\n\f\r ", "w": "0-9A-Za-z_"}
_POSIX_CLASSES: Final = "alnum|alpha|ascii|blank|cntrl|digit|graph|lower|print|punct|space|upper|word|xdigit"
_CONTROLS: Final = {"a": 7, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11}


class InvalidPattern(ValueError):
    """A pattern is not valid RE2 or is too large. The message gives the reason."""


class NeedsRe2(InvalidPattern):
    """RE2 may accept this pattern, but the crate does not."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"without the re2 extra: {reason}")


class _Term(NamedTuple):
    """A translated part of a pattern. Operators and flags have size 0, and cannot be repeated."""

    text: str
    size: int = 0
    repeats: int = 1


def translate(pattern: str) -> tuple[str, int]:
    """Return the equivalent pattern, and an estimate of RE2's program size. Raises `InvalidPattern`."""
    groups: list[list[_Term]] = [[]]
    position, previous = 0, None
    while token := _TOKEN.match(pattern, position):
        kind, text, terms, position = token.lastgroup, token[0], groups[-1], token.end()
        if kind == "repeat":
            last = len(terms) - 1 - _ends_with_flags(terms)  # RE2 repeats what precedes the flags
            if previous == "repeat" or last < 0 or not terms[last].size:
                raise InvalidPattern(f"bad repetition operator: {text}")
            terms[last] = _repeated(terms[last], token)
        elif kind == "open" or (kind == "flags" and text.endswith(":")):
            groups.append([_Term(text if kind == "flags" else "(?:")])
        elif kind == "flags":
            terms.append(_Term((terms.pop().text if _ends_with_flags(terms) else "") + text))
        elif text == ")" and len(groups) > 1:
            group = _joined([*groups.pop(), _Term(")")])
            groups[-1].append(group)
        elif text == "[":
            term, position = _read_class(pattern, position)
            terms.append(term)
        elif kind == "quoted":
            terms += [_literal(ord(character)) for character in token["text"]]
        else:
            terms.append(_single(kind, text))
        previous = kind
    if len(groups) > 1:
        raise InvalidPattern("missing )")
    whole = _joined(groups[0])
    if re.search(r"\(\?[msU]*i", whole.text) and len(re.findall(_WIDE_RANGE, whole.text)) > _MAX_FOLDED_RANGES:
        raise NeedsRe2(f"pattern too large: more than {_MAX_FOLDED_RANGES} wide ranges ignore case")
    return whole.text, whole.size


def _ends_with_flags(terms: list[_Term]) -> bool:
    return bool(terms) and not terms[-1].size and terms[-1].text.endswith(")")


def _joined(terms: list[_Term]) -> _Term:
    size = max(sum(term.size for term in terms), 1)
    return _Term("".join(term.text for term in terms), size, max((term.repeats for term in terms), default=1))


def _repeated(term: _Term, operator: re.Match[str]) -> _Term:
    least = int(operator["least"] or 0)
    most = int(operator["most"] or least)
    count = max(most, 1)
    if most < least or count * term.repeats > _MAX_REPEAT:
        raise InvalidPattern(f"invalid repetition size: {operator[0]}")
    return _Term(f"(?:{term.text}){operator[0]}", count * term.size + max(most - least, 1), count * term.repeats)


def _single(kind: str | None, text: str) -> _Term:
    if text == "|":
        return _Term(text)
    if kind == "assertion":
        return _Term(f"(?-u:{text})" if text in (r"\b", r"\B") else f"(?:{text})", 1)
    if kind == "named":
        return _named_class(text)
    if text == r"\C":
        raise NeedsRe2(r"\C is not supported")
    if text in ("(", ")"):
        raise InvalidPattern("unexpected )" if text == ")" else "invalid or unsupported Perl syntax after (?")
    return _Term(text, _ANY_SIZE) if text == "." else _literal(_code_point(text))


def _read_class(pattern: str, position: int) -> tuple[_Term, int]:
    """Return the class whose `[` precedes `position`, and the position after it."""
    is_negated = pattern.startswith("^", position)
    position = first = position + is_negated
    terms = [_Term("[^", _ANY_SIZE) if is_negated else _Term("[")]
    while position == first or not pattern.startswith("]", position):
        if (item := _CLASS_ITEM.match(pattern, position)) is None:
            raise InvalidPattern("missing ]")
        position = item.end()
        if item[1]:
            terms.append(_named_class(item[1]))
            continue
        low, high = _code_point(item[2]), _code_point(item[3] or item[2])
        if high < low:
            raise InvalidPattern(f"invalid character class range: {item[0]}")
        terms.append(_span(low, high))
    whole, largest = _joined([*terms, _Term("]")]), max(term.size for term in terms)
    return whole._replace(size=largest + (whole.size - largest) // 4), position + 1  # a union shares most instructions


def _span(low: int, high: int) -> _Term:
    low = _SURROGATES.stop if low in _SURROGATES else low
    high = _SURROGATES.start - 1 if high in _SURROGATES else high
    if low >= high:
        return _literal(low) if low == high else _Term(_NOTHING, 1)
    return _Term(f"{_literal(low).text}-{_literal(high).text}", 1 if high < 0x80 else _ANY_SIZE)


def _named_class(text: str) -> _Term:
    if ranges := _PERL_CLASSES.get(text[1].lower()):
        return _Term(f"[^{ranges}]", _ANY_SIZE) if text[1].isupper() else _Term(f"[{ranges}]", 3)
    if re.fullmatch(rf"\[:\^?(?:{_POSIX_CLASSES}):\]", text):
        return _Term(text, _ANY_SIZE)
    if found := re.fullmatch(r"\\([pP])(?:([A-Z])|\{(\^?)([A-Z]\w*)\})", text):
        letter = found[1].swapcase() if found[3] else found[1]
        return _unicode_class(letter, found[2] or found[4])
    raise InvalidPattern(f"invalid character class: {text}")


def _unicode_class(letter: str, name: str) -> _Term:
    if name == "Cs":
        return _Term(_NOTHING if letter == "p" else f"[^{_NOTHING}]", _ANY_SIZE)
    size = _UNICODE_SIZES.get(name, _OTHER_UNICODE_SIZE)
    if name == "C":  # the crate's includes the unassigned code points
        return _Term(rf"[{'^' * (letter == 'P')}\p{{Cc}}\p{{Cf}}\p{{Co}}]", size)
    if re.fullmatch(r"[CLMNPSZ][a-z]?|Any", name):
        return _Term(rf"\{letter}{{{name}}}", size)
    return _Term(rf"\{letter}{{sc={name}}}", size)  # RE2 lacks the crate's other properties


def _code_point(text: str) -> int:
    if text[0] != "\\":
        return ord(text)
    escaped = text[1:]
    if escaped in _CONTROLS:
        return _CONTROLS[escaped]
    if re.fullmatch(r"x(?:[0-9a-fA-F]{2}|\{[0-9a-fA-F]+\})", escaped):
        if (number := int(escaped[1:].strip("{}"), 16)) <= 0x10FFFF:
            return number
    elif re.fullmatch(r"0|[0-7]{2,3}", escaped):
        return int(escaped, 8)
    elif len(escaped) == 1 and escaped.isascii() and not escaped.isalnum():
        return ord(escaped)
    raise InvalidPattern(f"invalid escape sequence: {text}")


def _literal(code_point: int) -> _Term:
    if code_point in _SURROGATES:
        return _Term(_NOTHING, 1)
    return _Term(rf"\x{{{code_point:x}}}", 1 if code_point < 0x80 else 3)
