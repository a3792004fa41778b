"""The commands and the program on the security pages work as shown."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.pages import ROOT, left_to
from tests.support.ports import find_free_port

pytestmark = pytest.mark.slow


def test_the_examples_work(tmp_path):
    commands, acls, quotas, program = (
        block
        for page in ("README.md", "acls.md", "quotas.md", "clients.md")
        for block in left_to(
            ROOT / "docs/security" / page, "tests/common/security/test_documentation.py::test_the_examples_work"
        )
    )
    (tmp_path / "example.py").write_text(program.text)
    script = f"""
        trap 'kill $!; wait' EXIT
        {commands.text.replace("9092", str(find_free_port(2)))}
        {acls.text}
        {quotas.text}
        python example.py
        ottla consume orders -n 1 --config secure/librdkafka.properties
        ottla topics list --config secure/client.properties -X sasl.password=wrong || echo "exit $?"
    """
    environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["bash", "-ec", script], cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
    )
    assert done.stdout.endswith("confidential\nexit 1\n"), done.stderr
    assert "allowed: ACL allow User:alice write on topic prefix ord, which implies describe" in done.stdout
    assert "SASL_AUTHENTICATION_FAILED" in done.stderr
