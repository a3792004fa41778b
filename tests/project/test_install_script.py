"""Which release contrib/install switches to and keeps. It runs under another root, on releases that count as built.

tests/install/test_host.py has the builds and a real systemd.
"""

import os
import re
import subprocess
import sys

import pytest

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.config.broker_settings import BROKER_SETTINGS
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from tests.support.pages import ROOT
from tests.support.process import started

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the script needs bash and GNU's tools")

STAND_INS = """
start_check() ( # runs the unit as systemd would, if it has no quotes
  unit=run/systemd/system/ottla-check.service
  set -a
  eval "$(sed -n 's/^Environment=//p' $unit)"
  eval "$(sed -nE 's/^ExecStart=//p' $unit)" >opt/ottla-releases/check.log
)
systemctl() {
  case "$*" in
    "start --quiet ottla-check") start_check ;;
    is-active*) test -e running ;;
    try-restart*) touch restarted-mirror ;;
    stop*) rm -f running ;;
    "start ottla") test ! -e cannot-start && touch running ;;
  esac
}
systemd-run() { test ! -e hidden-python; }
sha256sum() { cat >/dev/null && echo sum; }
getent() { :; }
journalctl() { :; }
sync() { :; }
"""


class Host:
    def __init__(self, root):
        self.root = root
        script = self.moved((ROOT / "contrib/install").read_text()).replace('"$EUID"', "0")
        self.write("clone/contrib/install", STAND_INS + script)
        for name in ("etc/ottla/server.properties", "etc/systemd/system/other", "run/systemd/system/other"):
            self.write(name, "")
        for name in ("requirements/cluster.lock", *(f"contrib/{one.name}" for one in ROOT.glob("contrib/ottla*"))):
            self.write(f"clone/{name}", "")
        self.write("clone/contrib/monitoring/alerts.yml", "")
        self.write("bin/python3.15", f'#!/bin/sh\nexec {sys.executable} "$@"')

    def moved(self, text):
        return re.sub(r"(?<![\w/.])/(?=(?:opt|etc|var|run|usr)/)", f"{self.root}/", text)

    def write(self, name, text):
        (file := self.root / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def run(self, *options, can_start=True):
        (obstacle := self.root / "cannot-start").touch()
        if can_start:
            obstacle.unlink()
        command = ["bash", "clone/contrib/install", *options]
        environment = os.environ | {"PATH": f"{self.root}/bin:/usr/bin:/bin"}
        return subprocess.run(
            command, cwd=self.root, env=environment, capture_output=True, text=True, timeout=60, check=False
        )

    def install(self, version, can_start=True):
        release, wheel = f"opt/ottla-releases/{version}-sum", f"ottla-{version}-py3-none-any.whl"
        command = self.moved("ExecStart=/opt/ottla/bin/ottla serve --state-dir /var/lib/ottla\n")
        self.write(f"{release}/contrib/ottla.service", command)
        self.write(f"{release}/contrib/ottla-mirror.service", version)
        self.write("clone/src/ottla/_version.py", f'__version__ = "{version}"')
        for name in (f"{release}/.built", f"{release}/bin/ottla", wheel):
            self.write(name, "")
        done = self.run("--wheel", wheel, can_start=can_start)
        assert (done.returncode == 0) == can_start, done.stderr
        return done.stderr

    def version(self):
        return (self.root / "opt/ottla").resolve(strict=True).name.removesuffix("-sum")

    def roll_back(self, *options):
        done = self.run("--rollback", *options)
        assert done.returncode == 0, done.stderr
        return self.version()


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


@pytest.mark.slow
def test_a_release_that_did_not_start_is_no_way_back(host):
    host.install("1")
    host.install("2", can_start=False)
    host.install("3")
    assert host.roll_back() == host.roll_back() == "1"


@pytest.mark.slow
def test_a_release_that_was_started_by_hand_is_the_way_back(host):
    host.install("1")
    host.install("2", can_start=False)
    (host.root / "running").touch()
    host.install("3")
    assert host.roll_back() == "2"


@pytest.mark.slow
def test_the_release_that_ran_last_is_the_way_back_after_a_failed_rollback(host):
    host.install("1")
    host.install("2")
    failed = host.run("--rollback", can_start=False)
    host.install("3")
    assert host.roll_back() == "2"
    assert (failed.returncode, "--rollback" in failed.stderr) == (1, False)


@pytest.mark.slow
def test_installing_the_last_release_again_after_a_failed_upgrade_keeps_the_one_before(host):
    host.install("1")
    host.install("2")
    host.install("3", can_start=False)
    host.install("2")
    assert host.roll_back() == "1"


POLICY = "ottla.size.cap.policy"
REAL_PYTHON = f'#!/bin/sh\nPYTHONPATH={ROOT}/src exec {sys.executable} "$@"'


def upgrade_from_a_release_without(host, *unknown, package="common/config"):
    """The previous release has today's tables of settings, less the unknown ones."""
    host.install("1")
    host.install("2")
    host.write("opt/ottla/bin/python", "#!/bin/sh")  # finds no dynamic settings
    for source in ROOT.glob("src/ottla/common/config/*.py"):
        text = source.read_text()
        host.write(f"opt/ottla-releases/2-sum/lib/python3/site-packages/ottla/common/config/{source.name}", text)
        for name in unknown:
            text = text.replace(f'"{name}"', "")
        host.write(f"opt/ottla-releases/1-sum/lib/python3/site-packages/ottla/{package}/{source.name}", text)


def refuses_rollback(host):
    refused = host.run("--rollback")
    assert (refused.returncode, host.version(), (host.root / "running").exists()) == (1, "2", True)
    return refused.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("etc/ottla/server.properties", f"{POLICY}=block"),
        ("etc/ottla/server.properties", f"ottla.http.tls=true\n {POLICY} : block\r"),
        ("etc/systemd/system/ottla.service.d/a.conf", f"ExecStart=/opt/ottla/bin/ottla serve \\\n -o {POLICY}=block"),
        ("etc/systemd/system/ottla.service.d/a.conf", "Environment=KAFKA_OTTLA_SIZE_CAP_POLICY=block"),
        ("etc/ottla/variables", "KAFKA_CFG_OTTLA_SIZE_CAP_POLICY=block"),
    ],
)
def test_a_rollback_is_refused_if_a_file_has_a_setting_that_the_previous_release_lacks(host, file, text):
    upgrade_from_a_release_without(host, POLICY)
    host.write("etc/systemd/system/ottla.service.d/b.conf", host.moved("EnvironmentFile=-/etc/ottla/variables"))
    host.write(file, host.moved(text))
    assert re.findall("release ignores (.*)", refuses_rollback(host)) == [f"{POLICY} in {host.root / file}"]
    assert host.roll_back("--no-check") == "1"


@pytest.mark.slow
def test_a_rollback_is_refused_if_the_previous_release_lacks_a_setting_that_was_set_at_run_time(host):
    upgrade_from_a_release_without(host, POLICY, "ottla.required.groups")
    host.write("opt/ottla/bin/python", REAL_PYTHON)
    topics = "plain orders:ottla.required.groups=billing"
    with started(host.root / "var/lib/ottla", f"ottla.topics={topics}") as broker, sync.Admin(broker.address) as admin:
        admin.alter_configs({ConfigResource.broker(None): {POLICY: "block", "ottla.log.max.total.bytes": "9000000"}})
        ignored = re.findall("release ignores (.*)", refuses_rollback(host))
    assert ignored == ["ottla.required.groups of topic orders", f"{POLICY} of broker default"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "drop_in",
    [
        "Environment=KAFKA_LOG_DIRS=/var/lib/elsewhere",
        "ExecStart=\nExecStart=/opt/ottla/bin/ottla serve -o log.dirs=/var/lib/elsewhere",
    ],
)
def test_a_rollback_finds_the_metadata_through_the_environment_and_options_of_the_service(host, drop_in):
    upgrade_from_a_release_without(host, "ottla.required.groups")
    host.write("opt/ottla/bin/python", REAL_PYTHON)
    host.write("etc/systemd/system/ottla.service.d/a.conf", host.moved(drop_in))
    host.write(
        "opt/ottla/contrib/ottla.service",
        host.moved("ExecStart=/opt/ottla/bin/ottla serve /etc/ottla/server.properties"),
    )
    with started(host.root / "var/lib/elsewhere", "ottla.topics=orders:ottla.required.groups=billing"):
        assert "ignores ottla.required.groups of topic orders" in refuses_rollback(host)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("drop_in", "file", "text"),
    [
        ("EnvironmentFile=/etc/ottla/*.env", "etc/ottla/a.env", "KAFKA_OTTLA_SIZE_CAP_POLICY=block"),
        ("ExecStart=/opt/ottla/bin/ottla serve /etc/ottla/b.properties", "etc/ottla/b.properties", f"{POLICY}=block"),
    ],
)
def test_a_rollback_reads_the_files_that_a_drop_in_names(host, drop_in, file, text):
    upgrade_from_a_release_without(host, POLICY)
    host.write("etc/systemd/system/ottla.service.d/a.conf", host.moved(drop_in))
    host.write(file, text)
    assert re.findall("release ignores (.*)", refuses_rollback(host)) == [f"{POLICY} in {host.root / file}"]


@pytest.mark.slow
@pytest.mark.parametrize("package", ["common/config", "config"], ids=["today", "0.16.0"])
def test_a_rollback_accepts_every_setting_that_the_previous_release_has(host, package):
    """A later release will look for today's settings in the same way."""
    upgrade_from_a_release_without(host, package=package)
    names = [name for name in (*BROKER_SETTINGS, *TOPIC_SETTINGS) if name.startswith("ottla.")]
    lines = [f"{name}=ottla.example.com:1" for name in names] + ["#ottla.later=1", "ottla.later="]
    host.write("etc/ottla/server.properties", "\n".join(lines))
    assert host.roll_back() == "1"


@pytest.mark.slow
def test_a_rollback_sees_the_settings_although_the_broker_is_down_and_its_release_is_broken(host):
    upgrade_from_a_release_without(host, "ottla.required.groups")
    host.write("opt/ottla/bin/python", "exit 1")
    host.write("opt/ottla-releases/1-sum/bin/python", REAL_PYTHON)
    with started(host.root / "var/lib/ottla", "ottla.topics=orders:ottla.required.groups=billing"):
        pass
    assert "ignores ottla.required.groups of topic orders" in refuses_rollback(host)


@pytest.mark.slow
def test_a_broken_release_does_not_bar_the_way_back(host):
    upgrade_from_a_release_without(host, POLICY)
    host.write("opt/ottla/bin/python", "exit 1")
    host.write("opt/ottla-releases/1-sum/bin/python", "#!/bin/sh")
    assert host.roll_back() == "1"


@pytest.mark.slow
def test_unreadable_metadata_bars_a_rollback_to_a_release_that_lacks_a_setting(host):
    upgrade_from_a_release_without(host, POLICY)
    host.write("opt/ottla/bin/python", "exit 1")
    assert f"does not know: {POLICY}. " in refuses_rollback(host)
    assert host.roll_back("--no-check") == "1"


@pytest.mark.slow
def test_unreadable_metadata_does_not_bar_a_rollback_to_a_release_with_the_same_settings(host):
    upgrade_from_a_release_without(host)
    host.write("opt/ottla/bin/python", "exit 1")
    assert host.roll_back() == "1"


@pytest.mark.slow
def test_an_upgrade_replaces_the_mirrors_unit_and_restarts_it(host):
    host.install("1")
    (host.root / "restarted-mirror").unlink()
    host.install("2")
    assert (host.root / "etc/systemd/system/ottla-mirror.service").read_text() == "2"
    assert (host.root / "restarted-mirror").exists()


@pytest.mark.slow
@pytest.mark.parametrize("version", ["0.8.0.dev0", "0.14.0.dev0", None], ids=str)
def test_a_host_of_an_early_release_is_left_as_it_is(host, version):
    if version:
        host.install(version)
    else:  # up to 0.7.0, /opt/ottla was itself the virtual environment
        host.write("opt/ottla/bin/ottla", "")
        host.write("running", "")
    refused = host.run()
    assert (refused.returncode, (host.root / "running").exists()) == (1, True)
    assert "first upgrade it to 0.15.0" in refused.stderr


@pytest.mark.slow
def test_a_rollback_to_an_early_release_is_left_to_the_script_that_knows_its_dangers(host):
    host.install("2")
    host.write("opt/ottla-releases/0.14.0.dev0-sum/.built", "")
    (host.root / "opt/ottla-releases/previous").symlink_to("0.14.0.dev0-sum")
    assert "check out 0.15.0" in refuses_rollback(host)


@pytest.mark.slow
@pytest.mark.parametrize("version", ["0.15.0.dev0", "0.20.0"])
def test_a_host_of_a_recent_release_is_upgraded(host, version):
    host.install(version)
    host.install("1")
    assert host.roll_back() == version


OLD_PYTHON = "#!/bin/sh\n[ $1 = --version ] && echo Python 3.13.5"


@pytest.mark.parametrize(
    ("options", "file", "reason"),
    [
        (["--python", "bin/missing"], "bin/other", "needs Python 3.15, but bin/missing was not found"),
        (["--python=bin/old"], "bin/old", "needs Python 3.15 or newer, but bin/old is Python 3.13.5"),
        ([], "bin/python3.15", "but python3.15 is Python 3.13.5"),
        ([], "hidden-python", "the service cannot use"),
    ],
)
def test_an_unsuitable_python_is_refused_before_any_change(host, options, file, reason):
    host.write(file, OLD_PYTHON)
    refused = host.run(*options)
    assert (refused.returncode, (host.root / "opt").exists()) == (1, False)
    assert reason in refused.stderr


@pytest.mark.parametrize("module", ["_zstd", "_ctypes"])
def test_an_incomplete_python_is_refused_even_without_the_checks(host, module):
    host.write(
        "bin/python3.15", f'#!/bin/sh\nexec {sys.executable} -c "import sys; sys.modules[{module!r}] = None; $3"'
    )
    refused = host.run("--no-check")
    assert (refused.returncode, (host.root / "opt").exists()) == (1, False)
    assert re.search(f"(?s){module}.*python3.15 lacks a module", refused.stderr)


@pytest.mark.slow
def test_a_rollback_and_uninstalling_need_no_new_python(host):
    host.install("1")
    host.install("2")
    host.write("bin/python3.15", OLD_PYTHON)
    assert host.roll_back() == "1"
    assert (host.run("--uninstall", "--replace-units").returncode, list((host.root / "opt").iterdir())) == (0, [])
