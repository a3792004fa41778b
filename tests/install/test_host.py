"""The manual's commands, as they stand, on Debian with a real systemd. `make test-host` runs these tests.

The test supplies only what the pages ask of the reader: micromamba, a certificate, names for the host and its mail
server, and a restic repository. Each test leaves its host with a running broker, because the next one may use it.
"""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from ottla._version import __version__
from ottla.common.security.tls.certificates import create_authority, issue_certificate
from tests.install.debian import booted
from tests.released.history import LATEST, extract
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until

pytestmark = pytest.mark.soak

NAME = "tests/install/test_host.py::"
OTTLA = "/opt/ottla/bin/ottla"
ADMIN = "--config /etc/ottla/admin.properties"
LIVE = "/etc/letsencrypt/live/kafka.example.com"
NAMES = ("kafka.example.com", "smtp.example.com")
TYPO = "kafak.example.com"  # the certificate covers it, as a wildcard would, but it does not resolve
SETTINGS = "/etc/ottla/server.properties"
RESTIC_ENV = "RESTIC_REPOSITORY=/srv/far-away\nexport RESTIC_PASSWORD='open $esame'\n"
ALERT_SECONDS = 600  # a scrape and an evaluation each minute, and Alertmanager's delay


def commands(page, test):
    return [block.text for block in left_to(ROOT / "docs/operations" / page, NAME + test)]


def supply_what_the_reader_has(
    host, restic_env="RESTIC_REPOSITORY=/srv/far-away\nRESTIC_PASSWORD=test\n", place="/etc/ottla"
):
    authority = create_authority()
    pair = issue_certificate(authority, "broker", [*NAMES, TYPO])
    host.write(f"{LIVE}/privkey.pem", pair.key)
    host.write(f"{LIVE}/fullchain.pem", pair.certificate)
    host.write("/usr/local/share/ca-certificates/test.crt", authority.certificate)
    host.write(f"{place}/restic.env", restic_env)
    trust_and_resolve_the_names(host)


def follow(host, step):
    """Run a step of the production guide, and type the password that it may ask for."""
    host.run(f"{{\n{step}\n}} < ~/shop.password")


def trust_and_resolve_the_names(host):
    host.run(f"update-ca-certificates; echo 127.0.0.1 {' '.join(NAMES)} >> /etc/hosts")


def install_python(host):
    install, _ = commands("deployment.md", "test_python_is_installed_and_patched")
    host.run(install)


def start_mail_server(host, keys=LIVE):
    host.write("/srv/mail_server.py", Path(__file__).with_name("mail_server.py").read_text())
    host.write(
        "/etc/systemd/system/mail.service",
        f"[Service]\nExecStart=python3.15 /srv/mail_server.py {keys}/fullchain.pem {keys}/privkey.pem\n"
        "StandardOutput=append:/srv/mail\n[Install]\nWantedBy=multi-user.target\n",
    )
    host.run("systemctl enable --now mail")


def read_url(host, url):
    return host.run(f"python3.15 -c 'import urllib.request as u; print(u.urlopen(\"{url}\").read().decode())'")


def read_metric(host, name):
    return float(re.search(rf"(?m)^{name} (\S+)", read_url(host, "http://127.0.0.1:9080/metrics"))[1])


def snapshots(host):
    return json.loads(host.run("ottla host snapshots --json"))


def as_user(name, words):
    return f"{OTTLA} {words} {ADMIN} -X sasl.username={name} -X sasl.password=$(cat ~/{name}.password)"


def produce(host, value):
    host.run(f"echo {value} | {as_user('shop', 'produce orders')}")


def orders(host, login=ADMIN):
    return set(host.run(f"{OTTLA} consume orders --until end {login}").split())


def version(host):
    """Return the version of the running broker, which must be that of the command."""
    executable = host.run(f"cut -d '' -f 1 /proc/{host.show('ottla', 'MainPID')}/cmdline | tr -d '\\0'")
    host.run(f"test {Path(executable).parent} -ef /opt/ottla/bin")
    return host.run(f"{OTTLA} --version").split()[1]


def wait_for_broker(host):
    wait_until(lambda: host.show("ottla", "ActiveState") == "active", lambda: host.run("journalctl -u ottla -n 20"))


def subjects(host):
    return "\n".join(re.findall(r"(?m)^Subject: .*", host.run("cat /srv/mail")))


def count_trials(host):
    return subjects(host).count("[FIRING:1] Trial")


def public_addresses(host):
    listening = {line.split()[3] for line in host.run("ss --listening --tcp --numeric --no-header").splitlines()}
    return {address for address in listening if not address.startswith("127.0.0.1:")}


def make_a_new_release(host, number):
    host.run(f"""sed -i 's/^__version__ = .*/__version__ = "{number}"/' src/ottla/_version.py""")


@pytest.fixture(scope="module")
def with_packages(tmp_path_factory):
    """The root file system of an empty host with the packages of the production guide."""
    with booted(tmp_path_factory.mktemp("packages")) as host:
        assert host.attempt("command -v python3 python3.15 gcc restic").returncode
        assert "python3.15 was not found" in host.attempt("contrib/install").stderr
        install_python(host)
        steps = "\n".join(commands("production.md", "test_the_page_sets_up_a_secured_broker"))
        host.run("\n".join(re.findall(r"(?m)^apt-get .*", steps)))
        host.run("apt-get clean")
        host.power_off()
        yield host.root


# ---- the production guide


@pytest.fixture(scope="module")
def production(tmp_path_factory, with_packages):
    with booted(tmp_path_factory.mktemp("production"), with_packages) as host:
        supply_what_the_reader_has(host, RESTIC_ENV, "/root")
        _, *steps = commands("production.md", "test_the_page_sets_up_a_secured_broker")
        start_mail_server(host)
        host.write("/root/shop.password", "shop-sesame\n")
        host.write("/root/billing.password", "billing-sesame\n")
        for step in steps:
            follow(host, step)
        host.run(f"ottla users set billing {ADMIN} < ~/billing.password")
        host.run(f"ottla acls add billing read --topic orders --group billing {ADMIN}")
        produce(host, "coffee")
        yield host


def test_the_page_sets_up_a_secured_broker(production):
    """The fixture has followed production.md."""
    host = production
    assert "AUTHORIZATION_FAILED" in host.attempt(f"echo tea | {as_user('billing', 'produce orders')}").stderr
    assert "coffee" in host.run(as_user("billing", "consume orders --group billing --until end"))
    assert host.show("ottla", "StatusText") == "ready"
    assert host.run("systemd-analyze verify ottla{,-backup,-mirror}.service ottla-backup.timer 2>&1") == ""
    host.run("systemd-analyze security --threshold 15 ottla")

    assert public_addresses(host) == {"0.0.0.0:9092"}
    wait_until(lambda: "Trial" in subjects(host), "the trial alert", seconds=ALERT_SECONDS)

    host.run(f"echo >> {LIVE}/privkey.pem; /etc/letsencrypt/renewal-hooks/deploy/ottla")  # as certbot runs it
    host.run(f"runuser -u ottla cat /etc/ottla/privkey.pem | cmp - {LIVE}/privkey.pem")
    search = "grep -rlsE 'esame|password=|PRIVATE KEY' /etc/ottla /etc/prometheus"
    assert len(host.run(search).split()) == 5
    assert host.attempt(f"runuser -u nobody -- {search}").stdout == ""
    assert "esame" not in host.run("journalctl")


def test_python_is_installed_and_patched(production):
    """The fixtures have installed it. The host has no network, so the update finds nothing newer."""
    _, patch = commands("deployment.md", "test_python_is_installed_and_patched")
    before = production.show("ottla", "MainPID")
    production.run(patch)
    assert production.show("ottla", "MainPID") != before
    assert "coffee" in orders(production)  # the client trusts an authority that only Debian's bundle has


def test_a_python_that_the_service_cannot_see_is_refused(production):
    production.run("cp --archive --link /opt/python3.15 /root/python")
    refused = production.attempt("contrib/install --python /root/python/bin/python3.15")
    production.run("rm -r /root/python")
    assert (refused.returncode, "the service cannot use /root/python" in refused.stderr) == (1, True)


def check_that_a_bad_renewal_is_refused(host):
    host.run(f"mv {LIVE}/privkey.pem /root/good.key")
    host.write(f"{LIVE}/privkey.pem", create_authority().key)
    refused = host.attempt("/etc/letsencrypt/renewal-hooks/deploy/ottla")
    host.run(f"mv /root/good.key {LIVE}/privkey.pem; cmp {LIVE}/privkey.pem /etc/ottla/privkey.pem")
    assert (refused.returncode, "matches the private key" in refused.stderr) == (2, True)


def test_a_renewal_with_another_key_is_not_copied(production):
    check_that_a_bad_renewal_is_refused(production)


def test_a_mistyped_name_is_reported_and_corrected(production):
    _, _, init, *_ = commands("production.md", "test_the_page_sets_up_a_secured_broker")
    mistyped = production.attempt(init.replace("init kafka.example.com", f"init {TYPO}"))
    corrected = production.attempt(init)
    assert (mistyped.returncode, f"cannot log in at {TYPO}" in mistyped.stderr) == (1, True)
    assert f"still advertises {TYPO}" in corrected.stderr
    assert "runs at kafka.example.com:9092, where admin has logged in" in corrected.stderr
    assert "coffee" in orders(production)


def test_repeating_the_installation_changes_nothing(production):
    def describe():
        return production.run("sha256sum /etc/ottla/*; ls /opt/ottla-releases"), production.show("ottla", "MainPID")

    before, trials = describe(), count_trials(production)
    _, service, broker, _, alerts, nightly = commands("production.md", "test_the_page_sets_up_a_secured_broker")
    installation, *_ = commands("deployment.md", "test_the_script_installs_upgrades_and_rolls_back")
    for step in (service, broker, alerts, nightly, installation):
        follow(production, step)
    assert describe() == before
    wait_until(lambda: count_trials(production) > trials, "another trial alert", seconds=ALERT_SECONDS)


@pytest.mark.parametrize(
    ("lines", "reason"),
    [
        (f"ExecStart={OTTLA} serve {SETTINGS} --data /var/lib/ottla", "more than one ExecStart"),
        ("EnvironmentFile=/etc/ottla/missing.env", "Failed to load environment files"),
        (f"ExecStart=\nExecStart={OTTLA} serve /home/ann/server.properties", "cannot read /home/ann"),
    ],
    ids=["second command", "missing environment", "home directory"],
)
def test_the_script_stops_at_a_drop_in_that_would_prevent_a_start(production, lines, reason):
    drop_in = "/etc/systemd/system/ottla.service.d/test.conf"
    production.run("install -D -m 644 /dev/null /home/ann/server.properties")
    production.write(drop_in, f"[Service]\n{lines}\n")
    failed = production.attempt("contrib/install")
    production.run(f"rm {drop_in}")
    assert "the service was left as it is" in failed.stderr
    assert reason in failed.stderr
    assert "already running" in production.run("contrib/install 2>&1")


def test_a_reboot_keeps_the_records_and_starts_everything(production):
    produce(production, "before-reboot")
    production.reboot()
    assert production.run("systemctl is-system-running --wait") == "running"
    production.run("systemctl is-active --quiet ottla-backup.timer && systemctl is-active --quiet prometheus")
    assert {"coffee", "before-reboot"} <= orders(production)


def test_a_warning_and_an_outage_show_in_systemd(production):
    host = production
    host.run(f"cp {SETTINGS} /tmp/settings; echo my.plugin.colour=red >> {SETTINGS}; systemctl restart ottla")
    host.run(f"cp /tmp/settings {SETTINGS}")
    wait_until(lambda: "my.plugin.colour" in host.run("journalctl -u ottla -p warning"), "the warning")
    assert " INFO " not in host.run("journalctl -u ottla -p warning")

    host.run(f"{OTTLA} topics create doomed {ADMIN}; echo one | {OTTLA} produce doomed {ADMIN}")
    host.run("rm /var/lib/ottla/doomed-0/*.log")
    host.attempt(f"echo two | timeout 10 {OTTLA} produce doomed {ADMIN}")
    wait_until(lambda: re.search(r'Status: "not ready: .*doomed', host.run("systemctl status ottla --full")))
    host.run(f"{OTTLA} topics delete doomed {ADMIN}")
    wait_until(lambda: host.show("ottla", "StatusText") == "ready", "the end of the outage")


def test_a_failed_upload_sends_a_mail_and_a_good_one_ends_the_alert(production):
    host = production
    last_backup = read_metric(host, "ottla_last_backup_timestamp_seconds")
    host.run("mv /srv/far-away /srv/unreachable")
    assert host.attempt("systemctl start ottla-backup").returncode
    host.run("mv /srv/unreachable /srv/far-away")
    wait_until(lambda: "[FIRING:1] OttlaBackupFailed" in subjects(host), "the mail", seconds=ALERT_SECONDS)
    assert read_metric(host, "ottla_last_backup_timestamp_seconds") == last_backup

    host.run("systemctl start ottla-backup")
    query = "amtool --alertmanager.url http://127.0.0.1:9093 alert query"
    wait_until(lambda: "OttlaBackupFailed" not in host.run(query), "the end of the alert", seconds=ALERT_SECONDS)


def test_the_timer_takes_a_backup_that_restores_the_lost_data(production):
    def count_snapshots():
        return host.run("ls /srv/far-away/snapshots")

    host = production
    produce(host, "before-the-night")
    before = count_snapshots()
    # A drop-in in /etc would be backed up, and would start another backup when it is restored.
    drop_ins = "/run/systemd/system/ottla-backup.timer.d"
    host.run(rf"mkdir {drop_ins}; printf '[Timer]\nOnActiveSec=1\nAccuracySec=1\n' > {drop_ins}/soon.conf")
    host.run("systemctl daemon-reload; systemctl restart ottla-backup.timer")
    wait_until(lambda: count_snapshots() != before and host.show("ottla-backup", "ActiveState") == "inactive")
    host.run(f"rm -r {drop_ins}; systemctl daemon-reload")
    assert host.show("ottla-backup", "Result") == "success"

    *_, data, start, nightly = commands("lost-host.md", "test_a_lost_host_is_rebuilt_from_the_repository_alone")
    host.run(f"systemctl stop ottla; find /var/lib/ottla -mindepth 1 -delete\n{data}\n{start}")
    produce(host, "after-the-restore")
    assert {"coffee", "before-the-night", "after-the-restore"} <= orders(host)
    assert (host.show("ottla-backup.timer", "ActiveState"), host.show("ottla-backup.timer", "UnitFileState")) == (
        "inactive",
        "disabled",
    )
    host.run(nightly)


def test_the_broker_and_the_nightly_job_wait_for_a_late_disk(production):
    host = production
    host.write(
        "/etc/systemd/system/late-disk.service",
        "[Unit]\nDefaultDependencies=no\n[Service]\nType=oneshot\nRemainAfterExit=yes\n"
        "ExecStart=sh -c 'until test -e /run/disk-is-there; do sleep 0.2; done'\n",
    )
    host.run("""
        systemctl stop ottla
        mv /var/lib/ottla /srv/disk
        mkdir -m 700 /var/lib/ottla /srv/disk/lost+found
        echo /srv/disk /var/lib/ottla none bind,nofail,x-systemd.requires=late-disk.service 0 0 >> /etc/fstab
    """)
    host.reboot()
    host.run("systemctl start --no-block ottla-backup; systemctl start prometheus")
    jobs = host.run("systemctl list-jobs")
    below_the_mount_point = host.run("ls -A /var/lib/ottla")
    host.run("touch /run/disk-is-there; systemctl start ottla-backup")  # the next tests need the disk in any case

    assert re.search(r"ottla\.service +start +waiting", jobs), jobs
    assert re.search(r"ottla-backup\.service +start +waiting", jobs), jobs
    assert below_the_mount_point == ""
    assert "coffee" in orders(host)


def test_a_disk_is_added_in_the_settings_alone(production):
    host = production
    host.run("""
        mkdir /srv/disk2 /mnt/disk2
        echo /srv/disk2 /mnt/disk2 none bind,nofail,x-systemd.before=ottla.service 0 0 >> /etc/fstab
        systemctl daemon-reload
        mount /mnt/disk2
    """)
    host.run(*commands("deployment.md", "test_a_disk_is_added_in_the_settings_alone"))
    assert "mnt-disk2.mount" in host.show("ottla", "After")
    host.run(f"ottla topics create wide --partitions 2 {ADMIN}; echo far | ottla produce wide {ADMIN}")
    host.run("test -d /mnt/disk2/ottla/wide-0; systemctl start ottla-backup")


def test_a_lost_password_is_replaced_in_the_data_of_the_service(production):
    host = production
    page = "../reference/security.md"
    (rescue,) = commands(page, "test_a_lost_password_is_replaced_in_the_data_of_the_service")
    host.write("/root/rescue", rescue)
    host.run("systemd-run --unit new-password --working-directory /root/ottla bash -e /root/rescue")
    host.run("""
        ottla ready -b 127.0.0.1:19092 --timeout 120
        openssl rand -hex 24 > ~/shop.password
        ottla users set shop -b 127.0.0.1:19092 < ~/shop.password
    """)
    assert "billing" in host.run("ottla users list -b 127.0.0.1:19092")
    assert ":9080" not in host.run("ss --listening --tcp --numeric")
    host.run("systemctl stop new-password; systemctl start ottla")
    produce(host, "with-the-new-password")
    assert {"coffee", "with-the-new-password"} <= orders(host)


def test_a_lost_host_is_rebuilt_from_the_repository_alone(production, tmp_path):
    """The new host also gets what is outside the old one: the mail server's authority and a client's password."""
    program, restore, start, nightly = commands("lost-host.md", "test_a_lost_host_is_rebuilt_from_the_repository_alone")
    drop_in = "/etc/systemd/system/ottla.service.d/limit.conf"
    production.write(drop_in, "[Service]\nLimitNOFILE=54321\n")
    produce(production, "before-the-loss")
    production.run(f"systemctl daemon-reload; systemctl start ottla-backup; rm {drop_in}; systemctl daemon-reload")
    last_backup = read_metric(production, "ottla_last_backup_timestamp_seconds")

    with booted(tmp_path) as host:
        for path in ("srv/far-away", "usr/local/share/ca-certificates/test.crt", "root/shop.password"):
            subprocess.run(["cp", "--archive", production.root / path, host.root / path], check=True)
        trust_and_resolve_the_names(host)
        host.run("groupadd --system first; groupadd --system second")  # the groups get other numbers
        install_python(host)
        host.skip_compiling()
        host.run(program)
        assert public_addresses(host) == set()
        assert host.run("id -g ottla") != production.run("id -g ottla")
        host.write("/root/restic.env", RESTIC_ENV)
        if "/mnt/disk2" in production.run(f"cat {SETTINGS}"):
            assert "mount its disk" in host.attempt(restore).stderr
            host.run("mkdir -p /mnt/disk2/ottla")
        host.run(restore)
        assert "already has data" in host.attempt(restore).stderr
        host.run(start)
        assert 0 <= last_backup - read_metric(host, "ottla_last_backup_timestamp_seconds") < ALERT_SECONDS
        host.run(nightly)
        assert len(snapshots(host)) == len(snapshots(production)) + 1
        start_mail_server(host, keys="/etc/ottla")

        host.reboot()
        assert host.run("systemctl is-system-running --wait") == "running"
        host.run("systemctl is-active --quiet ottla-backup.timer")
        assert host.show("ottla", "LimitNOFILE") == "54321"
        produce(host, "on-the-new-host")
        assert orders(host) == orders(production) | {"on-the-new-host"}
        assert "AUTHORIZATION_FAILED" in host.attempt(as_user("shop", "consume orders --until end")).stderr
        assert public_addresses(host) == {"0.0.0.0:9092"}

        assert "different copies" not in host.run("journalctl -u ottla-backup")
        production.run("systemctl start ottla-backup")  # the lost host has come back
        subprocess.run(["cp", "--archive", production.root / "srv/far-away", host.root / "srv"], check=True)
        host.run("systemctl start ottla-backup")
        wait_until(lambda: "[FIRING:1] OttlaBackupsMixed" in subjects(host), "the mail", seconds=ALERT_SECONDS)

        assert host.attempt("mv /srv/far-away /srv/unreachable; systemctl start ottla-backup").returncode
        wait_until(lambda: "[FIRING:1] OttlaBackupFailed" in subjects(host), "the mail", seconds=ALERT_SECONDS)


def test_the_script_installs_upgrades_and_rolls_back(production):
    host = production
    _, upgrade, rollback, check = commands("deployment.md", "test_the_script_installs_upgrades_and_rolls_back")
    host.run(check)
    assert "no previous release" in host.attempt(rollback).stderr
    make_a_new_release(host, "99.0.0")
    host.skip_compiling()
    process = host.show("ottla", "MainPID")

    host.run("chmod g-r /etc/ottla/privkey.pem")  # root could still read it
    assert "privkey.pem" in host.attempt(upgrade).stderr
    host.run("chmod g+r /etc/ottla/privkey.pem")
    drop_in = "/etc/systemd/system/ottla.service.d/test.conf"
    host.write(drop_in, "[Service]\nEnvironment=A=b \\\n  KAFKA_NUM_PARTITIONS=many")
    assert "num.partitions" in host.attempt(upgrade).stderr
    host.write(drop_in, "[Service]\nExecStart=\nExecStart=/usr/local/bin/wrapper\n")
    assert "cannot be checked" in host.attempt(upgrade).stderr
    host.run(f"rm {drop_in}; echo '# mine' >> /etc/systemd/system/ottla.service")
    assert "was edited" in host.attempt(upgrade).stderr
    host.run("touch /opt/ottla/my.key")
    assert "my.key is not part of a release" in host.attempt(upgrade).stderr
    host.run("rm /opt/ottla/my.key")
    assert (version(host), host.show("ottla", "MainPID")) == (__version__, process)

    host.run(f"cp {SETTINGS} /tmp/settings; echo node.id=2 >> {SETTINGS}")  # only a start finds this
    failed = host.attempt(f"{upgrade} --replace-units")
    assert (failed.returncode, "belongs to node 1" in failed.stderr, "--rollback" in failed.stderr) == (1, True, True)
    host.run(f"cp /tmp/settings {SETTINGS}")
    host.run(upgrade)
    assert version(host) == "99.0.0"
    produce(host, "on-the-new-release")
    for _ in range(2):
        host.run(rollback)
        assert version(host) == __version__
    assert {"coffee", "on-the-new-release"} <= orders(host)


def test_a_release_that_was_started_and_stopped_by_hand_is_the_way_back(production):
    host = production
    make_a_new_release(host, "99.1.0")
    host.skip_compiling()
    host.run(f"cp {SETTINGS} /tmp/settings; echo node.id=2 >> {SETTINGS}")
    assert "did not start" in host.attempt("contrib/install").stderr
    host.run(f"systemctl stop ottla; systemctl reset-failed; cp /tmp/settings {SETTINGS}")
    host.run("systemctl start ottla; systemctl stop ottla")

    make_a_new_release(host, "99.2.0")
    host.run("contrib/install; contrib/install --rollback")
    assert version(host) == "99.1.0"


def test_a_wheel_needs_no_compiler_and_uninstalling_leaves_the_data(tmp_path, with_packages):
    build, install = commands("deployment.md", "test_a_wheel_needs_no_compiler_and_uninstalling_leaves_the_data")
    with booted(tmp_path, with_packages) as host:
        host.run(build.replace("OTTLA_COMPILE=1", f"OTTLA_COMPILE={os.environ.get('OTTLA_COMPILE', '1')}"))
        host.run("rm /usr/bin/*gcc* /usr/bin/cc /srv/wheels/setuptools-*; install -D -m 644 /dev/null " + SETTINGS)
        host.run("cp dist/*.whl dist/ottla-0.9.0-py3-none-any.whl")  # as an earlier installation has left it
        assert "expected a wheel named" in host.attempt("contrib/install --wheel dist/ottla-0.9.0-*").stderr
        host.run("mount --mkdir -t tmpfs -o size=100M tmpfs /opt/ottla-releases")
        assert "free some space" in host.attempt(install).stderr
        host.run(f"umount /opt/ottla-releases\n{install}")
        assert host.run("readlink /opt/ottla/bin/python3.15") == "/opt/python3.15/bin/python3.15"
        host.run("echo kept | ottla produce orders; systemctl enable --now ottla-backup.timer")

        for _ in range(2):
            host.run("contrib/install --uninstall")
        assert host.run("find /opt /usr/local/bin /etc/systemd -name '*ottla*'; ls /etc/ottla") == "server.properties"
        assert host.attempt("pgrep --uid ottla").returncode == 1
        host.run(install)
        assert orders(host, login="") == {"kept"}


def test_a_failed_check_of_the_mail_server_leaves_no_port_open(tmp_path, with_packages):
    _, service, _, _, alerts, _ = commands("production.md", "test_the_page_sets_up_a_secured_broker")
    with booted(tmp_path, with_packages) as host:
        trust_and_resolve_the_names(host)
        host.skip_compiling()
        host.run(service)
        host.write(SETTINGS, "ottla.http.address=127.0.0.1:9080")
        assert "*:9090" in public_addresses(host)
        assert "cannot reach the mail server" in host.attempt(f"{{\n{alerts}\n}} <<< sesame").stderr
        assert public_addresses(host) == set()


# ---- a host of the previous release


def test_a_host_of_the_previous_release_is_upgraded_rolled_back_and_restored(tmp_path, with_packages):
    def check_that_it_runs(release):
        assert (version(host).removesuffix(".dev0"), orders(host)) == (release, {"old", "new"})
        assert "ottla.required.groups" in host.run(f"ottla topics describe orders {ADMIN}")

    with booted(tmp_path, with_packages) as host:
        (clone := host.root / "root/previous").mkdir()
        extract(LATEST, clone)
        guide = left_to(clone / "docs/operations/production.md", NAME + "test_the_page_sets_up_a_secured_broker")
        _, *steps = [step.text for step in guide]
        supply_what_the_reader_has(host, RESTIC_ENV, "/root")
        start_mail_server(host)
        host.write("/root/shop.password", "shop-sesame\n")
        for step in steps:
            follow(host, f"cd /root/previous\n{step}")
        produce(host, "old")
        # A rollback must find the previous release's table of settings, for those in the file and those of a topic.
        host.run(f"grep -q ^ottla {SETTINGS}")
        host.run(f"ottla topics alter orders --config ottla.required.groups=billing {ADMIN}")
        host.run("systemctl start ottla-backup")

        make_a_new_release(host, "99.0.0")  # the tree may still have the previous release's number
        host.run("contrib/install")
        produce(host, "new")
        check_that_it_runs("99.0.0")
        check_that_a_bad_renewal_is_refused(host)

        host.run("contrib/install --rollback")
        check_that_it_runs(LATEST)

        # The new release gets a further setting, so a rollback must know whether a topic has that setting.
        # Then the release loses its Python and cannot start, so only the old release can read the metadata.
        host.run("contrib/install")
        host.run("""echo '"ottla.later"' > /opt/ottla/lib/python3.15/site-packages/ottla/common/config/later.py""")
        broken = host.run("realpath /opt/ottla").strip()
        assert host.attempt(f"mkdir /lost; mv {broken}/bin/python* /lost; systemctl restart ottla").returncode
        host.run("contrib/install --rollback")
        check_that_it_runs(LATEST)

        host.run(f"mv /lost/* {broken}/bin; contrib/install; systemctl stop ottla; rm -r /var/lib/ottla")
        host.run("ottla host restore; systemctl start ottla")
        assert (version(host), orders(host)) == ("99.0.0", {"old"})
