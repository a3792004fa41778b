"""The production guide, under another root directory. The test stands in for `useradd` and systemd."""

import os
import re
import shlex
import sys

import pytest

from ottla.security.tls.certificates import LOCAL_HOSTS, create_authority, issue_certificate
from tests.install.shell import environment, serving, shell
from tests.support.pages import ROOT, left_to
from tests.support.ports import find_free_port


@pytest.mark.soak
def test_the_page_sets_up_a_secured_broker(tmp_path, request):
    port, http = find_free_port(), find_free_port()

    def moved(text):
        text = re.sub(r"(?<=[ =])/(?=etc/|var/)", f"{tmp_path}/", text).replace("-g ottla", f"-g {os.getgid()}")
        text = text.replace("/opt/ottla/bin", os.path.dirname(sys.executable)).replace("kafka.example.com", "localhost")
        return text.replace("0.0.0.0", "127.0.0.1").replace(":9092", f":{port}").replace(":9080", f":{http}")

    def run(script):
        return shell(f"useradd() {{ :; }}; systemctl() {{ :; }}\n{moved(script)}", ROOT, variables)

    def as_user(name, words):
        login = f"-X sasl.username={name} -X sasl.password=$(cat ~/{name}.password)"
        return f"/opt/ottla/bin/ottla {words} --config /etc/ottla/admin.properties {login}"

    authority = create_authority()
    pair = issue_certificate(authority, "broker", LOCAL_HOSTS)
    (live := tmp_path / "etc/letsencrypt/live/localhost").mkdir(parents=True)
    for name, text in {"privkey": pair.key, "fullchain": pair.certificate, "ca": authority.certificate}.items():
        (live / f"{name}.pem").write_text(text)
    restic = {"RESTIC_REPOSITORY": f"{tmp_path}/far", "RESTIC_PASSWORD": "test"}
    variables = environment() | {"HOME": str(tmp_path), "SSL_CERT_FILE": str(live / "ca.pem")}
    page = left_to(ROOT / "docs/operations/production.md", f"tests/interop/test_production.py::{request.node.name}")
    certificate, settings, service, users, alerts, backup = (block.text for block in page)

    run("\n".join((certificate, settings, service)))
    run(f"sh -c {shlex.quote(certificate.splitlines()[-1])}")  # as certbot runs its hook
    serve = shlex.split(moved(re.search(r"ExecStart=(.+)", service)[1]))
    with serving(serve, variables):
        run(f"{users}\n{alerts}")
        run(f"echo coffee | {as_user('shop', 'produce orders')}")
        assert run(f"echo tea | {as_user('billing', 'produce orders')} 2>&1 || true").count("AUTHORIZATION_FAILED")

        (tmp_path / "etc/ottla/restic.env").write_text("".join(f"{key}={value}\n" for key, value in restic.items()))
        run(backup)
        job = re.findall(r"(?m)^ExecStart=(.+)", (tmp_path / "etc/systemd/system/ottla-backup.service").read_text())
        variables |= restic
        run("\n".join(job))
        assert "orders-0" in run("restic ls latest")
    with serving(serve, variables):  # without the initial password
        assert run(as_user("billing", "consume orders --group billing --from beginning --count 1")) == "coffee\n"
