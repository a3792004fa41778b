"""A Debian host with its own systemd, in a container that has only a loopback network. It needs root.

`tools/host-root` prepares the root file system, of which each host gets a copy.
"""

import os
import shutil
import subprocess
import uuid
from contextlib import contextmanager
from pathlib import Path

from tests.support.pages import ROOT
from tests.support.polling import wait_until

BASE = ROOT / ".cache/host-root"
SECONDS = 1800
REBOOT = 133  # the exit code of systemd-nspawn
CGROUPS = Path("/sys/fs/cgroup")
VARIABLES = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
    "DEBIAN_FRONTEND": "noninteractive",
}
BUILD_VARIABLES = ("OTTLA_COMPILE", "OTTLA_OPT_LEVEL")  # to shorten a run


class Host:
    def __init__(self, root: Path):
        self.root = root
        self._container = None
        self._cgroups = []
        self._variables = VARIABLES | {name: os.environ[name] for name in BUILD_VARIABLES if name in os.environ}

    def skip_compiling(self):
        """Make later installations pure, which saves minutes for each. It is for tests that are not about the build."""
        self._variables["OTTLA_COMPILE"] = "0"

    def run(self, script, directory="/root/ottla"):
        """Run commands as root, and return their standard output. All must succeed."""
        done = self.attempt(script, directory)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def attempt(self, script, directory="/root/ottla"):
        shell = ["bash", "-euo", "pipefail", "-c", f"cd {directory}\n{script}"]
        return subprocess.run(
            [shutil.which("nsenter"), "--all", "--target", self._find_systemd(), *shell],
            env=self._variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=SECONDS,
            check=False,
        )

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def show(self, unit, name):
        """Return a property of a unit."""
        return self.run(f"systemctl show {unit} --property {name} --value")

    def boot(self):
        """Start the container in cgroups of its own, and wait for systemd. Its services may still be starting."""
        is_hybrid = (CGROUPS / "unified").is_dir()
        hierarchies = [CGROUPS / "unified", CGROUPS / "systemd"] if is_hybrid else [CGROUPS]
        name = f"ottla-test-{uuid.uuid4().hex}"
        for hierarchy in hierarchies:
            (hierarchy / name).mkdir()
            self._cgroups.append(hierarchy / name)
        script = "".join(f"echo $$ > {cgroup}/cgroup.procs\n" for cgroup in self._cgroups) + (
            'exec unshare --mount systemd-nspawn --directory "$1" --boot --private-network --register=no --keep-unit '
            "--link-journal=no --resolv-conf=off --console=read-only"
        )
        with self.root.with_suffix(".console").open("a") as console:
            self._container = subprocess.Popen(
                ["sh", "-ec", script, "sh", self.root],
                env=os.environ | {"SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"},
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        wait_until(self._find_systemd, "the container's systemd")
        wait_until(lambda: self.attempt("systemctl is-active basic.target", "/").returncode == 0, "the boot")

    def reboot(self):
        self.attempt("systemctl reboot", "/")  # the shutdown may end this command
        assert self._container.wait(SECONDS) == REBOOT
        self.power_off()
        self.boot()

    def power_off(self):
        if self._container is not None:
            self._container.terminate()  # systemd-nspawn then asks for an orderly shutdown
            try:
                self._container.wait(180)
            except subprocess.TimeoutExpired:
                self._container.terminate()  # the second time, it kills the container
                self._container.wait()
        while self._cgroups:
            for directory, _, _ in os.walk(self._cgroups.pop(), topdown=False):
                os.rmdir(directory)

    def _find_systemd(self):
        """Return the process id of the container's init, once that runs."""
        assert self._container.poll() is None, self.root.with_suffix(".console").read_text()
        children = subprocess.run(
            ["pgrep", "--parent", str(self._container.pid), "--exact", "systemd"],
            capture_output=True,
            text=True,
            check=False,
        )
        return children.stdout.strip()


@contextmanager
def booted(directory: Path, base=BASE):
    """Yield a running copy of the root file system `base`, which has the files of this working tree in /root/ottla."""
    assert (base / ".complete").exists(), "run `make test-host`, which prepares the root file system"
    host = Host(directory / "root")
    subprocess.run(["cp", "--archive", "--reflink=auto", base, host.root], check=True)
    clone = host.root / "root/ottla"
    for name in ("contrib", "requirements", "src/ottla"):
        shutil.copytree(ROOT / name, clone / name, ignore=shutil.ignore_patterns("__pycache__"), dirs_exist_ok=True)
    for file in filter(Path.is_file, ROOT.iterdir()):
        shutil.copy(file, clone)
    try:
        host.boot()
        yield host
    finally:
        host.power_off()
        shutil.rmtree(host.root)
