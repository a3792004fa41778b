"""Parse JAAS configuration: `sasl.jaas.config` values and static JAAS files.

Errors give a position and never quote the input, which contains passwords.
"""

import re
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from ottla.common.config.java_classes import SECURITY_PACKAGE
from ottla.common.config.properties import check_utf8
from ottla.common.config.values import UNRESOLVED_PLACEHOLDER, ConfigError

LOGIN_MODULES: Final = {
    "PLAIN": SECURITY_PACKAGE + "plain.PlainLoginModule",
    "SCRAM-SHA-256": SECURITY_PACKAGE + "scram.ScramLoginModule",
    "SCRAM-SHA-512": SECURITY_PACKAGE + "scram.ScramLoginModule",
    "OAUTHBEARER": SECURITY_PACKAGE + "oauthbearer.OAuthBearerLoginModule",
}
"""The login module of each supported mechanism."""
KERBEROS_MODULE: Final = "com.sun.security.auth.module.Krb5LoginModule"

_CONTROL_FLAGS: Final = ("required", "requisite", "sufficient", "optional")
_ESCAPES: Final = {"a": "\a", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v"}
_TOKEN: Final = re.compile(
    r"""(?P<skip>\s+|//[^\r\n]*|/\*.*?\*/)
      | (?P<quoted>"(?:[^"\\\r\n]|\\.)*"|'(?:[^'\\\r\n]|\\.)*')
      | (?P<mark>[=;{}])
      | [^\s=;{}"'/]+""",
    re.VERBOSE | re.DOTALL,
)
_TEXT: Final = "text"
_END: Final = "end"


@dataclass(frozen=True, slots=True)
class LoginModule:
    """One JAAS entry."""

    class_name: str
    options: Mapping[str, str] = field(repr=False)


def parse_jaas_config(setting: str, text: str) -> LoginModule:
    """Parse `class flag option=value ...;`. Raises `ConfigError` unless there is exactly one entry."""
    parser = _JaasParser(setting, text)
    module = parser.login_module()
    parser.expect(_END, "nothing after the login module")
    return module


def parse_jaas_file(setting: str, text: str) -> dict[str, list[LoginModule]]:
    """Parse sections of the form `Name { entry ... };`. Raises `ConfigError`."""
    parser = _JaasParser(setting, text)
    sections: dict[str, list[LoginModule]] = {}
    while not parser.accept(_END):
        modules = sections.setdefault(parser.expect(_TEXT, "a section name"), [])
        parser.expect("{", "'{'")
        while not parser.accept("}"):
            modules.append(parser.login_module())
        parser.expect(";", "';'")
    return sections


def format_jaas_config(mechanism: str, options: Mapping[str, str]) -> str:
    """Return the `sasl.jaas.config` value for a mechanism's login module with these options."""
    pairs = (
        f"{name if re.fullmatch(r'[A-Za-z][A-Za-z0-9_.-]*', name) else _quote(name)}={_quote(value)}"
        for name, value in options.items()
    )
    return " ".join((LOGIN_MODULES[mechanism], "required", *pairs)) + ";"


def check_login_modules(setting: str, modules: Sequence[LoginModule]) -> None:
    """Raise `ConfigError` for a Kerberos or custom login module, or a placeholder that would become a password."""
    for module in modules:
        if any(re.fullmatch(UNRESOLVED_PLACEHOLDER, value) for value in module.options.values()):
            raise ConfigError(f"{setting}: an option is an unresolved placeholder; check config.providers")
        if module.class_name not in LOGIN_MODULES.values():
            raise ConfigError(
                f"{setting}: the login module {module.class_name} is not supported; "
                "use Kafka's PlainLoginModule, ScramLoginModule or OAuthBearerLoginModule"
            )


def check_mechanism(setting: str, mechanism: str) -> None:
    """Raise `ConfigError` for an unsupported SASL mechanism."""
    if mechanism not in LOGIN_MODULES:
        name = "GSSAPI (Kerberos, Kafka's default)" if mechanism == "GSSAPI" else mechanism
        raise ConfigError(f"{setting}: {name} is not supported; choose from {', '.join(LOGIN_MODULES)}")


class _JaasParser:
    def __init__(self, setting: str, text: str) -> None:
        self._setting = setting
        self._tokens: deque[tuple[str, str, int]] = deque()  # kind, value, position
        position = 0
        while position < len(text):
            match = _TOKEN.match(text, position)
            if match is None:
                raise self._error("a word or a complete quoted string", position)
            if not match["skip"]:
                check_utf8(match[0], f"{setting}: the text at position {position}")
                value = _unquote(match[0]) if match["quoted"] else match[0]
                self._tokens.append((match["mark"] or _TEXT, value, position))
            position = match.end()
        self._tokens.append((_END, "", position))

    def login_module(self) -> LoginModule:
        class_name = self.expect(_TEXT, "a login module")
        _, flag, position = self._tokens.popleft()
        if flag.lower() not in _CONTROL_FLAGS:
            raise self._error("a control flag such as 'required'", position)
        options = {}
        while not self.accept(";"):
            name = self.expect(_TEXT, "an option or ';'")
            self.expect("=", "'='")
            options[name] = self.expect(_TEXT, "a value")
        return LoginModule(class_name, options)

    def accept(self, kind: str) -> bool:
        found = self._tokens[0][0] == kind
        if found:
            self._tokens.popleft()
        return found

    def expect(self, kind: str, description: str) -> str:
        found, value, position = self._tokens.popleft()
        if found != kind:
            raise self._error(description, position)
        return value

    def _error(self, expected: str, position: int) -> ConfigError:
        return ConfigError(f"{self._setting}: invalid JAAS syntax at character {position + 1}: expected {expected}")


def _unquote(text: str) -> str:
    """Apply the escapes of Java's StreamTokenizer."""
    return re.sub(
        r"(?s)\\(?:([0-3][0-7]{2}|[0-7]{1,2})|(.))",
        lambda match: chr(int(match[1], 8)) if match[1] else _ESCAPES.get(match[2], match[2]),
        text[1:-1],
    )


def _quote(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n").replace("\r", "\\r") + '"'
