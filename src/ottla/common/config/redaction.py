"""Keep misplaced secrets out of messages, and notice secrets that were never filled in."""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Final

STRAY_LINE: Final = (
    "a line that may be a password or base64 is not a setting; end each line of a multi-line value with a backslash"
)
_SECRET_NAME: Final = r"(?i)password|secret|jaas\.config|user\.info|auth\.token"
_OTHER_SECRET_NAME: Final = r"passphrase|initial\.users|cluster\.database|keystore\.key"
_PLACEHOLDER: Final = r'\$\{(?!\w+\})[^}]+\}|(?<=[^"=:])\$[A-Z][A-Z0-9_]{3,}\b|\$[A-Z][A-Z0-9_]{3,}[^\w"\],;]'
"""Without `${NAME}` and a whole `$NAME`, which `syntax_warnings` reports in any setting."""
_PRIVATE_KEY: Final = (
    r"(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*-----|\Z)"
    # Without those lines: the base64 of a DER key or store, or of a whole PEM file as in a Kubernetes secret.
    r"|\b(MI[GHI]|MHcC|MC4C|LS0tLS1CRUdJTi)[A-Za-z0-9+/]{50}([A-Za-z0-9+/=\s]|\\[nr])*"
)


def may_be_secret(key: str) -> bool:
    """Whether an unknown key is unlike a setting's name. A stray line of a key or password is parsed as a key."""
    return re.fullmatch(r"[A-Za-z]+(\.[\w-]*)+|[A-Za-z]+([._-]+[A-Za-z]+)+|[a-z]{1,12}", key) is None or (
        key.startswith("eyJ")  # a JSON Web Token
    )


def placeholder_warnings(properties: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each secret that still contains a placeholder after config providers have run."""
    for name, text in properties.items():
        if "$" in text and re.search(f"{_SECRET_NAME}|{_OTHER_SECRET_NAME}", name) and re.search(_PLACEHOLDER, text):
            yield f"{name}: an unresolved placeholder is part of the secret, as plain text; check config.providers"


def hide_private_keys(text: str) -> str:
    """Replace private keys, which may have been given in place of a file name or any other value."""
    return re.sub(_PRIVATE_KEY, "(a private key)", text)


def without_value(item: str) -> str:
    """Return the part of a malformed `key=value` argument that is safe to quote."""
    key = re.split(r"[\s:=]", item.strip(), maxsplit=1)[0]
    return "..." if may_be_secret(key) else key if key == item else f"{key}..."


def hide_stray_secrets(message: str, words: Sequence[str], parameters: Sequence[str]) -> str:
    """Remove from a usage error the `words` that may be a misplaced secret. `parameters` names the command's own."""
    for before, word in pairwise(word for word in words if word != "="):
        name, _, value = before.partition("=")
        if "." in name and re.search(_SECRET_NAME, name) and not value.strip():
            message = message.replace(repr(word), "(hidden)")
    if any(re.search(_SECRET_NAME, text) for text in (*words, *parameters)):
        message = re.sub(r"(?s)(unexpected extra arguments?) \(.*", r"\1 (hidden, in case it is a password)", message)
    return message
