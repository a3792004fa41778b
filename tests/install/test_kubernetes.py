"""The manifest of the manual, on a real API server with its etcd, both on loopback. `make test-host` installs them."""

import subprocess

import pytest
import yaml

from tests.support.pages import ROOT, left_to
from tests.support.ports import find_free_port
from tests.support.process import OTTLA, SECONDS, launched, refused

pytestmark = pytest.mark.soak

PROGRAMS = ROOT / ".cache/kubernetes/bin"
PAGE_TEST = "tests/install/test_kubernetes.py::test_a_restricted_namespace_admits_the_manifest_and_its_pod"


@pytest.fixture
def kubectl(tmp_path):
    """Return a function that runs kubectl in the namespace `shop`, with objects on its standard input."""
    store, peers = (f"http://127.0.0.1:{find_free_port()}" for _ in range(2))
    port, key, certificates = find_free_port(), tmp_path / "accounts.key", tmp_path / "certificates"
    subprocess.run(["openssl", "genrsa", "-out", key], check=True, capture_output=True)
    (tmp_path / "tokens").write_text("secret,admin,1,system:masters\n")
    (tmp_path / "kubeconfig").write_text("")
    etcd = {
        "data-dir": tmp_path / "etcd",
        "listen-client-urls": store,
        "advertise-client-urls": store,
        "listen-peer-urls": peers,
    }
    api_server = {
        "etcd-servers": store,
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "endpoint-reconciler-type": "none",  # it refuses a loopback address
        "secure-port": port,
        "cert-dir": certificates,
        "token-auth-file": tmp_path / "tokens",
        "service-account-issuer": "https://localhost",
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
    }
    client = {
        "kubeconfig": tmp_path / "kubeconfig",
        "cache-dir": tmp_path / "cache",
        "server": f"https://127.0.0.1:{port}",
        "certificate-authority": certificates / "apiserver.crt",
        "token": "secret",
        "namespace": "shop",
        "warnings-as-errors": "true",
    }

    def run(words, *objects):
        arguments = [*command("kubectl", client), *words.split()]
        text = yaml.safe_dump_all(objects)
        return subprocess.run(arguments, input=text, capture_output=True, text=True, timeout=SECONDS, check=False)

    with launched(command("etcd", etcd)), launched(command("kube-apiserver", api_server)) as server:
        server.wait_until(lambda: run("get --raw /readyz").returncode == 0, seconds=300)
        yield run


def command(program, options):
    return [str(PROGRAMS / program), *(f"--{name}={value}" for name, value in options.items())]


def first_pod(stateful_set):
    """Return the pod that the controller of a StatefulSet would create."""
    template, claims = stateful_set["spec"]["template"], stateful_set["spec"]["volumeClaimTemplates"]
    names = [claim["metadata"]["name"] for claim in claims]
    volumes = [{"name": name, "persistentVolumeClaim": {"claimName": f"{name}-ottla-0"}} for name in names]
    metadata = template["metadata"] | {"name": "ottla-0"}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"] | {"volumes": volumes}}


def test_a_restricted_namespace_admits_the_manifest_and_its_pod(kubectl, tmp_path):
    (block,) = left_to(ROOT / "docs/operations/kubernetes.md", PAGE_TEST)
    service, stateful_set = yaml.safe_load_all(block.text)
    pod = first_pod(stateful_set)
    for words in (
        "create namespace shop",
        "label namespace shop pod-security.kubernetes.io/enforce=restricted pod-security.kubernetes.io/warn=restricted",
        "create serviceaccount default",
    ):
        kubectl(words).check_returncode()

    applied = kubectl("apply --validate=strict --filename -", service, stateful_set, pod)
    assert (applied.returncode, applied.stderr) == (0, "")

    (container,) = pod["spec"]["containers"]
    del container["securityContext"]
    pod["metadata"]["name"] = "unrestricted"
    assert 'violates PodSecurity "restricted' in kubectl("apply --filename -", pod).stderr

    variables = {entry["name"]: entry["value"] for entry in container["env"]}
    code, log = refused([*OTTLA, "serve", "--check", "--container", str(tmp_path), *container["args"]], variables)
    assert (code, "WARNING" in log) == (0, False), log
