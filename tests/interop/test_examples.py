"""The tests in examples/other_languages, which control a test broker from Go and Node."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.interop.brokers import ROOT

EXAMPLE = ROOT / "examples/other_languages"
NODE_MODULES = os.environ.get("NODE_MODULES", f"{ROOT}/.cache/interop/js/node_modules")


@pytest.mark.parametrize(
    ("command", "passed"),
    [("go test -v -count=1 -vet=off", "--- PASS"), ("node --test --test-reporter=tap", "# pass 1")],
    ids=["go", "node"],
)
def test_a_caller_injects_faults_and_moves_the_clock(tmp_path, command, passed):
    words = command.split()
    copy = shutil.copytree(EXAMPLE, tmp_path / "example")
    (tmp_path / "node_modules").symlink_to(NODE_MODULES)
    environment = os.environ | {"PYTHON": sys.executable, "TMPDIR": str(tmp_path)}
    done = subprocess.run(words, cwd=copy / words[0], env=environment, capture_output=True, text=True, check=False)
    assert (done.returncode, passed in done.stdout) == (0, True), done.stdout + done.stderr
    assert list(tmp_path.glob("ottla-*")) == []


def test_every_line_gets_one_response_even_after_errors():
    calls = [
        {"call": "no_such_method"},
        {"call": "advance", "args": {"seconds": -1}},
        {"call": "produce", "args": {"topic": "t", "value": "é\n", "headers": {"a": "b"}}},
        {"call": "nodes"},
    ]
    lines = "\n".join(["not JSON", *(json.dumps(call, ensure_ascii=False) for call in calls)])
    output = subprocess.check_output([sys.executable, EXAMPLE / "broker.py", '{"brokers": 2}'], input=lines.encode())
    *failed, record, nodes = map(json.loads, output.splitlines())
    assert [one["error"].partition(":")[0] for one in failed] == ["JSONDecodeError", "AttributeError", "ValueError"]
    assert (record["result"]["value"], record["result"]["headers"]) == ("é\n", [["a", "b"]])
    assert list(nodes["result"]) == ["1", "2"]
