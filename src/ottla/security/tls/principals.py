"""Map a client certificate to a principal with `ssl.principal.mapping.rules` (KIP-371)."""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

from cryptography import x509

from ottla.config.values import ConfigError

MAPPING_RULES: Final = "ssl.principal.mapping.rules"

_RULE: Final = re.compile(
    r"\s*(?:DEFAULT|RULE:(?P<pattern>(?:\\.|[^\\/])*)/(?P<replacement>(?:\\.|[^\\/])*)/(?P<case>[LU]?)[^,]*)\s*(?:,|$)"
)
_REFERENCE: Final = re.compile(r"\\(?P<literal>.)|\$(?P<number>[0-9]+)|\$\{(?P<name>\w+)\}")
_JAVA_KEYWORDS: Final = ("CN", "C", "L", "ST", "O", "OU", "STREET", "DC", "UID")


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


def distinguished_name(certificate: bytes) -> str:
    """Return the subject of a DER certificate exactly as Java's X500Principal does, because ACLs contain that text."""
    subject = x509.load_der_x509_certificate(certificate).subject
    return ",".join("+".join(map(_format_attribute, part)) for part in reversed(subject.rdns))


def _format_attribute(attribute: x509.NameAttribute[Any]) -> str:
    if attribute.rfc4514_attribute_name in _JAVA_KEYWORDS:
        escaped = re.sub(
            r'[,=+<>#;"\\]|^[ \r]+|[ \r]+\Z', lambda match: "\\" + "\\".join(match[0]), attribute.value
        ).replace("\0", r"\00")
        return f"{attribute.rfc4514_attribute_name}={escaped}"
    # Other attributes, such as an email address, appear as their DER value: SEQUENCE { SET { SEQUENCE { oid, value }}}.
    encoded = x509.Name([attribute]).public_bytes()
    for _ in range(3):
        encoded = encoded[2 + max(0, encoded[1] - 0x80) :]
    return f"{attribute.oid.dotted_string}=#{encoded[2 + encoded[1] :].hex()}"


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
