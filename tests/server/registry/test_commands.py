"""`ottla serve --registry` and `ottla registry`, as far as they fail early. tests/interop/registry runs them."""

import re
import sys

import pytest

from ottla.cli.registry import run_command
from ottla.common.security.development import create_setup
from tests.support.process import command, refused, serving
from tests.support.registry import FREE


def run(capsys, *words):
    try:
        code = run_command(["registry", "--listen", FREE, *words])
    except SystemExit as ended:
        code = ended.code
    return code, capsys.readouterr().err


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (["--listen", "0.0.0.0:0"], "--allow-anonymous"),
        (["--listen", "8081"], "HOST:PORT"),
        (["--login"], "security.protocol"),
        (["--tls-key", __file__], "--tls-cert"),
        (["--tls-cert", __file__], "--tls-cert"),
    ],
)
def test_invalid_options_are_usage_errors(broker, capsys, flags, text):
    code, message = run(capsys, "-b", broker.address, *flags)
    assert (code, text in message) == (2, True), message


def test_an_unsuitable_topic_fails_startup(ottla_broker, capsys):
    ottla_broker.create_topic("_schemas")
    code, message = run(capsys, "-b", ottla_broker.address)
    assert (code, "cleanup.policy=compact" in message) == (1, True), message


@pytest.mark.slow
def test_without_the_extra_one_line_names_the_install_command(broker, tmp_path):
    hide = "import sys; sys.modules['grpc_tools'] = None; from ottla.cli.main import main; main()"
    program = [sys.executable, "-c", hide]
    for words in (
        [*command(tmp_path / "data", program=program), "--registry", FREE],
        [*program, "registry", "-b", broker.address],
    ):
        code, message = refused(words)
        assert code == 2
        assert re.fullmatch(r"ottla: .*install with .*\[schemas\].*\n", message)
    assert not (tmp_path / "data").exists()


def test_nothing_is_imported_without_the_option(tmp_path):
    with serving([sys.executable, "-X", "importtime", *command(tmp_path / "data")[1:]]) as broker:
        assert not re.search(r"ottla\.(registry|schemas|web)|serve_registry", broker.printed)


def test_a_registry_does_not_lend_its_client_certificate_unasked(broker, capsys, tmp_path):
    create_setup(tmp_path)
    (key,) = [path for path in tmp_path.glob("*.pem") if "PRIVATE KEY" in path.read_text()][:1]
    tls = ["-Xsecurity.protocol=SSL", "-Xssl.keystore.type=PEM", f"-Xssl.keystore.location={key}"]
    code, message = run(capsys, "-b", broker.address, *tls)
    assert (code, "--no-login" in message) == (2, True), message
