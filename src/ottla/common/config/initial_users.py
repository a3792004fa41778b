"""The syntax of `ottla.scram.initial.users`, which is that of `kafka-storage.sh format --add-scram`."""

import re
from collections.abc import Iterator
from typing import Final

INITIAL_USERS: Final = "ottla.scram.initial.users"
EXPECTED_ENTRIES: Final = "expected entries such as SCRAM-SHA-512=[name=admin,password=secret]"

_FIELD: Final = r'\s*(name|password|salt|saltedpassword|iterations)=(?:"([^"]+)"|([^",\]]+))(?:,|(?=\])|$)'
_ENTRY: Final = rf"(?P<mechanism>SCRAM-SHA-(?:256|512))=\[(?P<fields>(?:{_FIELD})+)\][\s,;]*"


def scram_entries(text: str) -> Iterator[tuple[str, dict[str, str]]]:
    """Yield the mechanism and the fields of each entry."""
    for entry in re.finditer(_ENTRY, text):
        yield entry["mechanism"], {key: quoted or bare for key, quoted, bare in re.findall(_FIELD, entry["fields"])}


def has_only_entries(text: str) -> bool:
    return not re.sub(_ENTRY, "", text)
