"""Map a client certificate to a principal with `ssl.principal.mapping.rules` (KIP-371)."""

import re
from typing import Final, NamedTuple

from ottla.common.config.values import ConfigError

MAPPING_RULES: Final = "ssl.principal.mapping.rules"

_RULE: Final = re.compile(
    r"\s*(?:DEFAULT|RULE:(?P<pattern>(?:\\.|[^\\/])*)/(?P<replacement>(?:\\.|[^\\/])*)/(?P<case>[LU]?)[^,]*)\s*(?:,|$)"
)
_REFERENCE: Final = re.compile(r"\\(?P<literal>.)|\$(?P<number>[0-9]+)|\$\{(?P<name>\w+)\}")


class UnmappedCertificate(ValueError):
    """No rule matches a certificate's subject."""


class _Rule(NamedTuple):
    pattern: re.Pattern[str]
    replacement: str
    case: str

    def apply(self, subject: str) -> str:
        name = self.pattern.sub(
            lambda match: _REFERENCE.sub(lambda ref: _expand(ref, match), self.replacement), subject
        )
        return name.lower() if self.case == "L" else name.upper() if self.case == "U" else name


class PrincipalMapper:
    """Applies the first matching rule to a distinguished name."""

    def __init__(self, rules: str) -> None:
        """Parse the rules. Raises `ConfigError`."""
        self._rules: list[_Rule] = []
        rest = rules.strip() or "DEFAULT"
        while rest:
            match = _RULE.match(rest)
            if match is None:
                raise ConfigError(f"{MAPPING_RULES}: expected DEFAULT or RULE:pattern/replacement/[LU] at {rest!r}")
            if match["pattern"] is None:
                self._rules.append(_Rule(re.compile("(?s)^.*"), "$0", ""))
            else:
                self._rules.append(_Rule(_compile(match["pattern"]), match["replacement"], match["case"]))
            rest = rest[match.end() :]

    def principal(self, subject: str) -> str:
        """Return `User:<name>`. Raises `UnmappedCertificate`."""
        for rule in self._rules:
            if rule.pattern.fullmatch(subject):
                return f"User:{rule.apply(subject)}"
        raise UnmappedCertificate(f"no rule in {MAPPING_RULES} matches {subject!r}")


def _compile(pattern: str) -> re.Pattern[str]:
    if "&&" in pattern:  # Python would accept it with another meaning
        raise ConfigError(f"{MAPPING_RULES}: character class intersections are not supported: {pattern!r}")
    try:
        return re.compile(re.sub(r"\(\?<(?=[A-Za-z])", "(?P<", pattern), re.ASCII)
    except re.error as error:
        raise ConfigError(f"{MAPPING_RULES}: unsupported regular expression {pattern!r}: {error}") from None


def _expand(reference: re.Match[str], match: re.Match[str]) -> str:
    """Expand one item of a Java replacement string. A reference to a missing group is literal, as in Kafka."""
    if reference["name"]:
        return match.groupdict("").get(reference["name"], reference[0])
    digits = reference["number"] or ""
    for end in range(len(digits), 0, -1):
        if int(digits[:end]) <= match.re.groups:
            return (match[int(digits[:end])] or "") + digits[end:]
    return reference["literal"] or reference[0]
