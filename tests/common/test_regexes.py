"""The engine that is used without google-re2, compared with RE2."""

import random
import sys
from unittest.mock import Mock

import pytest

from ottla.common.regexes import narrowing
from ottla.common.regexes.engines import compile_regex
from ottla.common.regexes.translation import InvalidPattern
from ottla.common.schemas.json_schema import patterns

PIECES = (
    *"aab1A-.é ]}{,&~#|()[^$*+?\\",
    *("(a|b)", "(?:", "(?i)", "(?i:a)", "(?s)", "(?m)", "(?-i)", "(?x)", "(?=", "(?P<n>a)", "(?<m>b)", "()"),
    *("{2}", "{1,2}", "{0,}", "{,2}", "{2,1}", "{01}", "{1001}", "(a{40})", "{30}", "*?"),
    *("[a-b]", "[^a]", "[]a]", "[a-]", "[b-a]", "[a&&b]", "[[a]", "[[:alpha:]]", "[[:^digit:]]", "[[:no:]]", r"[\d-a]"),
    *(r"\d", r"\W", r"\w", r"\s", r"\b", r"\A", r"\z", r"\Z", r"\pL", r"\P{^Lu}", r"\p{Latin}", r"\p{No_Such}"),
    *(r"\.", r"\-", r"\n", r"\x61", r"\x{e9}", r"\141", r"\0", r"\1", r"\u0061", r"\Q.+\E", r"\Q(", r"\<"),
)
TEXTS = (
    "",
    "a",
    "b",
    "A",
    "1",
    "aa",
    "ab",
    "a1",
    "a-",
    "a.b",
    "é",
    "٣",
    "a\n",
    "\na",
    " ",
    "]",
    "{",
    ".+",
    "&",
    "\ud800",
)
MEMORY_BYTES = 1 << 20


def outcome(pattern, is_whole):
    try:
        matches = compile_regex(pattern, MEMORY_BYTES, is_whole=is_whole).matches
    except InvalidPattern:
        return "invalid"
    return [text for text in TEXTS if matches(text)]


@pytest.mark.slow
@pytest.mark.parametrize("count", [1500, pytest.param(100_000, marks=pytest.mark.soak)])
def test_both_engines_accept_and_match_the_same(monkeypatch, count):
    pytest.importorskip("re2")
    rng = random.Random(1)
    cases = [("".join(rng.choices(PIECES, k=rng.randint(1, 4))), rng.random() < 0.5) for _ in range(count)]
    expected = {case: outcome(*case) for case in cases}
    monkeypatch.setitem(sys.modules, "re2", None)
    assert {case: (one, found) for case, one in expected.items() if (found := outcome(*case)) != one} == {}
    assert sum(one not in ("invalid", []) for one in expected.values()) > len(expected) // 10


@pytest.mark.slow
@pytest.mark.parametrize(
    "pattern",
    [
        r"[^\x{d800}-\x{dfff}]*",
        r"(?:[\x{d800}-\x{dbff}][\x{dc00}-\x{dfff}]|\x{d800}|a)+",
        r"(?i)[ -\x{d900}]|[\x{dc00}-\x{e000}]",
        r"[^\p{Cc}\p{Cs}]\P{Cs}",
        r"[\pL\pN\pZ_.]{1,50}",
        r"\p{Latin}{1,255}|\p{Yi}|\p{Any}",
        r"\pN{1,100}",
        r"^[^\p{Cc}]{1,255}$",
        r"\P{C}{1,500}",
        r"[^\p{Cc}\p{Cf}\p{Co}\p{Zl}\p{Zp}<>]{0,400}",
        r"[\p{Han}\p{Hiragana}\p{Katakana}a]{1,255}",
        r"\p{Nd}{1,500}",
        r"[\p{Lu}\p{Ll}]{1,100}",
        r"(?i)\p{Ll}{1,150}",
        r"[^\p{Cc}]{1,1000}@[^\p{Cc}]{1,1000}/[^\p{Cc}]{0,1000}",
        r"[a-zA-ZàáâãäåæçèéêëìíîïðñòóôõöøùúûüýÿÀÁÂÃÄÅÆÇÈÉÊË]{1,1000}",
    ],
)
def test_patterns_that_are_common_in_json_schemas_need_no_re2(monkeypatch, pattern):
    expected = outcome(pattern, True)
    monkeypatch.setitem(sys.modules, "re2", None)
    assert outcome(pattern, True) == expected != "invalid"


@pytest.mark.parametrize("part", [r"[\0-\x{10ffff}]", r"[\Wa]", "[[:^alpha:]a]"])
def test_the_cost_of_ignoring_case_is_bounded(monkeypatch, part):
    monkeypatch.setitem(sys.modules, "re2", None)
    assert compile_regex(part * 17, MEMORY_BYTES, is_whole=True).matches("-" * 17)
    with pytest.raises(InvalidPattern, match="too large"):
        compile_regex("(?i)" + part * 17, MEMORY_BYTES, is_whole=True)


@pytest.mark.parametrize("pattern", ["(" * 300 + "a" + ")" * 300, r"a\C", "(?i)" + r"[\Wa]" * 17])
def test_a_pattern_that_only_re2_supports_names_the_extra(monkeypatch, pattern):
    compile_regex(pattern, MEMORY_BYTES, is_whole=True)
    monkeypatch.setitem(sys.modules, "re2", None)
    with pytest.raises(InvalidPattern, match="re2 extra"):
        compile_regex(pattern, MEMORY_BYTES, is_whole=True)


def test_a_schemas_pattern_is_compiled_once_even_if_it_is_refused(monkeypatch):
    monkeypatch.setitem(sys.modules, "re2", None)
    monkeypatch.setattr(patterns, "compile_regex", Mock(wraps=compile_regex))
    for _ in range(2):
        with pytest.raises(patterns.UnsupportedPattern, match="re2 extra"):
            patterns.matches(r"(?i)^\p{L}{1,400}$", "a", lambda _: None)
    assert patterns.compile_regex.call_count == 1


# ---- Unicode classes with a count


@pytest.fixture(params=["re2", "rust"])
def either_engine(request, monkeypatch):
    if request.param == "re2":
        pytest.importorskip("re2")
    else:
        monkeypatch.setitem(sys.modules, "re2", None)
    for cached in (patterns._compiled, patterns._program, narrowing._ascii_ranges, narrowing._membership):
        cached.cache_clear()
        request.addfinalizer(cached.cache_clear)


@pytest.mark.parametrize(
    ("pattern", "limit"),
    [
        (r"^[\p{L}\p{N} ]{1,255}$", 255),
        (r"^[\p{L}\p{M}\p{N}\u0020'-]{1,1000}$", 1000),
        (r"^(?!\s)\pL[^\p{C}\p{P}]{0,254}$", 255),
        (r"^(?:\p{L}|\p{Nd}| ){1,500}$", 500),
    ],
)
def test_an_ordinary_pattern_for_names_works(either_engine, pattern, limit):
    names = ["Tea", "Müller 2", "Ελένη ٣", "ä" * limit, "".join(map(chr, range(0x4E00, 0x4E00 + limit)))]
    others = ["", "Tea!", "Müller¡", "名。", "a" * (limit + 1), "ä" * (limit + 1)]
    assert [text for text in names + others if patterns.matches(pattern, text, lambda _: None)] == names


@pytest.mark.slow
def test_a_narrowed_pattern_matches_what_the_original_does(either_engine):
    classes = (r"\p{Lu}", r"\PL", r"[^\p{Nd}a]", r"[]\pN]", r"[[:alpha:]\p{Greek}-]", r"[\\p]", r"\\p", r"\Q\pL\E")
    rng = random.Random(1)
    for _ in range(150):
        pieces = rng.sample([*rng.choices(classes, k=2), rng.choice(PIECES), rng.choice(("{2}", "{0,2}"))], 4)
        pattern = "".join(pieces)
        if narrowing.needs_narrowing(pattern) and outcome(pattern, False) != "invalid":
            original = compile_regex(pattern, MEMORY_BYTES, is_whole=False)
            for text in ("".join(rng.choices("aApL1]\\éÉ٣λΛ’😀\ud800", k=rng.randrange(6))) for _ in range(10)):
                characters = frozenset(text) - narrowing.ASCII
                narrowed = compile_regex(narrowing.narrowed(pattern, characters), MEMORY_BYTES, is_whole=False)
                assert narrowed.matches(text) == original.matches(text), (pattern, text)
