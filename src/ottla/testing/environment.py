"""The environment variables through which the ini option `ottla_env` describes a broker."""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from ottla.client.arguments.validation import unknown
from ottla.testing.embedded import EmbeddedBroker

_PLACEHOLDER: Final = r"\{(\w+)\}"
_NAME: Final = r"[^\W\d][\w.-]*"


def _first_node(broker: EmbeddedBroker) -> tuple[str, str]:
    host, _, port = broker.address.partition(",")[0].rpartition(":")
    return host.strip("[]"), port


def _login(setting: str) -> Callable[[EmbeddedBroker], str]:
    return lambda broker: broker.client_config("librdkafka").get(setting, "")


_VALUES: Final[Mapping[str, Callable[[EmbeddedBroker], str]]] = {
    "address": lambda broker: broker.address,
    "host": lambda broker: _first_node(broker)[0],
    "port": lambda broker: _first_node(broker)[1],
    "registry_url": lambda broker: broker.registry_url,
    "username": _login("sasl.username"),
    "password": _login("sasl.password"),
    "ca_file": _login("ssl.ca.location"),
}


def parse_templates(lines: Iterable[str]) -> dict[str, str]:
    """Parse `NAME=TEMPLATE` lines, where a bare name stands for the address. Raises `ValueError`."""
    templates: dict[str, str] = {}
    for line in lines:
        name, equals, template = map(str.strip, line.partition("="))
        if not re.fullmatch(_NAME, name):
            raise ValueError(f"{name!r} is not a variable name; expected one NAME or NAME={{address}} per line")
        if name in templates:
            raise ValueError(f"{name} appears twice")
        templates[name] = template if equals else "{address}"
        _check_template(name, templates[name])
    return templates


def _check_template(name: str, template: str) -> None:
    known = f"expected one of {', '.join(f'{{{one}}}' for one in _VALUES)}"
    for placeholder in re.findall(_PLACEHOLDER, template):
        if placeholder not in _VALUES:
            raise ValueError(f"{name}: {unknown('placeholder', placeholder, _VALUES)} ({known})")
    words = "|".join(_VALUES)
    rest = re.sub(rf"(?<![${{]){_PLACEHOLDER}", "", template)
    if template in _VALUES or re.search(rf"[${{]\s*({words})\b|\b({words})\s*\}}", rest):
        raise ValueError(f"{name}: {template!r} has a malformed placeholder; {known}")
    if template.startswith(("'", '"')) or re.search(r"\s[A-Z_]+=", template):
        raise ValueError(f"{name}: expected one variable per line, without quotes, but found {template!r}")


def names_an_address(template: str) -> bool:
    """Return whether a variable with this template tells a client where to connect."""
    return not {"address", "host", "port", "registry_url"}.isdisjoint(re.findall(_PLACEHOLDER, template))


def fill_templates(templates: Mapping[str, str], broker: EmbeddedBroker) -> dict[str, str]:
    """Return the variables' values. The schema registry starts only if one of them needs it."""
    return {
        name: re.sub(_PLACEHOLDER, lambda found: _VALUES[found[1]](broker), template)
        for name, template in templates.items()
    }
