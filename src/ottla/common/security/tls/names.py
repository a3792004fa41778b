"""Format the names in a certificate exactly as Java's X500Principal does, because ACLs contain that text.

The text depends on each value's ASN.1 type, which cryptography hides, and it rejects names that Java accepts, such as
those in Latin-1. So this reads the DER encoding, of certificates that a library has already parsed.
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

KEYWORDS: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}
_CHARSETS: Final = {
    0x0C: "utf-8",
    0x13: "latin-1",
    0x14: "latin-1",
    0x16: "latin-1",
    0x1B: "latin-1",
    0x1E: "utf-16-be",
}
"""By tag: UTF8String, PrintableString, T61String, IA5String, GeneralString and BMPString. Others appear in hex."""
_SEQUENCE: Final = 0x30
_HIGH_BIT: Final = 0x80
_ISSUER: Final = 1
_SUBJECT: Final = 3
"""Positions among the sequences of a TBSCertificate (RFC 5280, section 4.1)."""


class _Element(NamedTuple):
    tag: int
    content: bytes
    encoded: bytes


def distinguished_name(certificate: bytes) -> str:
    """Return the subject of a DER certificate. Raises `ValueError`."""
    return _name(certificate, _SUBJECT)


def issuer_name(certificate: bytes) -> str:
    """Return the issuer of a DER certificate. Raises `ValueError`."""
    return _name(certificate, _ISSUER)


def _name(certificate: bytes, position: int) -> str:
    (outer,) = _elements(certificate)
    signed, _, _ = _elements(outer.content)
    name = [field for field in _elements(signed.content) if field.tag == _SEQUENCE][position]
    parts = ["+".join(map(_attribute, _elements(part.content))) for part in _elements(name.content)]
    return ",".join(reversed(parts))


def _attribute(attribute: _Element) -> str:
    kind, value = _elements(attribute.content)
    oid = _dotted(kind.content)
    if oid not in KEYWORDS or value.tag not in _CHARSETS:
        return f"{KEYWORDS.get(oid, oid)}=#{value.encoded.hex()}"
    text = value.content.decode(_CHARSETS[value.tag])
    escaped = re.sub(r'[,=+<>#;"\\]|^[ \r]+|[ \r]+\Z', lambda match: "\\" + "\\".join(match[0]), text)
    return f"{KEYWORDS[oid]}={escaped}".replace("\0", r"\00")


def _elements(data: bytes) -> Iterator[_Element]:
    while data:
        tag, length = data[:2]
        if length == _HIGH_BIT:
            raise ValueError("the certificate is not in DER encoding")
        start = 2 + max(0, length - _HIGH_BIT)
        end = start + (int.from_bytes(data[2:start]) if length > _HIGH_BIT else length)
        yield _Element(tag, data[start:end], data[:end])
        data = data[end:]


def _dotted(oid: bytes) -> str:
    arcs = [0]
    for byte in oid:
        arcs[-1] = arcs[-1] << 7 | byte & ~_HIGH_BIT
        if byte < _HIGH_BIT:
            arcs.append(0)
    root = min(arcs[0] // 40, 2)  # the first number holds two arcs
    return ".".join(map(str, (root, arcs[0] - 40 * root, *arcs[1:-1])))
