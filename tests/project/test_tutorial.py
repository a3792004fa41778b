"""The tutorial, followed from its first command to its last, with the API and the worker running in the background."""

import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from tests.support.pages import ROOT, Reader, blocks, is_like, left_to, steps
from tests.support.ports import find_free_port
from tests.support.process import launched

pytestmark = pytest.mark.slow

PAGE = ROOT / "docs/tutorial.md"
SERVICES = ("uvicorn ", "python worker.py")
"""The commands that keep running."""


def test_the_example_has_the_finished_files():
    finished = {block.value: block.text + "\n" for block in blocks(PAGE) if block.mark == "file"}
    example = ROOT / "examples/fastapi_shop"
    assert finished == {file.name: file.read_text(encoding="utf-8") for file in example.glob("*.py")}


def test_the_example_survives_the_disturbances():
    command = [sys.executable, "-m", "pytest", "-pno:cacheprovider", "--ottla-disturb=all", "fastapi_shop"]
    done = subprocess.run(command, cwd=ROOT / "examples", capture_output=True, text=True, check=False)
    assert (done.returncode, "2 disturbances happened" in done.stdout) == (0, True), done.stdout


class Terminals(ExitStack):
    """The reader's further terminals."""

    def __init__(self, reader):
        super().__init__()
        self._reader = reader
        self._running = []

    def start(self, step):
        """Start a service, and wait until it has printed what the page shows."""
        words = shlex.split(step.command)
        command = [sys.executable, *(words[1:] if words[0] == "python" else ["-m", *words])]
        service = self.enter_context(launched(command, cwd=self._reader.directory, env=self._reader.environment()))
        self._running.append(service)
        service.wait_until(lambda: is_like(step.output, service.output.splitlines()), f"the output {step.output}")

    def press_ctrl_c(self):
        while self._running:
            service = self._running.pop()
            assert service.stop(signal.SIGINT) == 0, service.output
            assert "Traceback" not in service.output


@pytest.mark.timeout(600)  # it starts a dozen programs, which is slow on a busy machine
@pytest.mark.skipif(sys.platform == "win32", reason="needs bash and signals")
def test_a_reader_can_follow_it(tmp_path):
    own_blocks = left_to(ROOT / "docs/tutorial.md", "tests/project/test_tutorial.py::test_a_reader_can_follow_it")
    api_port = str(find_free_port())
    with closing(Reader(tmp_path)) as reader, Terminals(reader) as terminals:
        for shown in blocks(PAGE):
            block = replace(shown, text=shown.text.replace("8000", api_port))
            if shown not in own_blocks:
                changes_code = block.mark == "file" and (tmp_path / block.value).exists()
                if changes_code:
                    terminals.press_ctrl_c()
                reader.do(block)
            elif block.language == "sh":
                terminals.press_ctrl_c()
                reader.do(replace(block, mark=None, text=f"python -m {block.text} -pno:asyncio"))
            else:
                for step in steps(block):
                    if step.command.startswith(SERVICES):
                        terminals.start(step)
                    else:
                        reader.do(replace(block, mark=None, text="\n".join([f"$ {step.command}", *step.output])))
