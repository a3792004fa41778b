"""The additional steps of the security recordings: listeners, TLS, bare SASL tokens and SCRAM logins.

SCRAM is written out here, independently of the broker's, because scenarios send deliberately wrong messages.
"""

import asyncio
import hashlib
import hmac
import secrets
import ssl
import tempfile
from base64 import b64decode, b64encode
from functools import cache

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, pkcs12

from tests.behaviour.replayer import RESPONSE_TIMEOUT_MS, Connection, Run
from tests.behaviour.scenario import GOLDEN, expand_hex

SECURITY = GOLDEN.with_name("behaviour_security")


@cache
def tls_context(certificate, protocols):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if protocols:
        versions = [ssl.TLSVersion[name.replace(".", "_")] for name in protocols]
        context.minimum_version, context.maximum_version = min(versions), max(versions)
    if certificate:
        store = (SECURITY / "certificates" / f"{certificate}.p12").read_bytes()
        key, leaf, _ = pkcs12.load_key_and_certificates(store, b"test-only")
        with tempfile.NamedTemporaryFile(buffering=0) as pem:
            pem.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
            pem.write(leaf.public_bytes(Encoding.PEM))
            context.load_cert_chain(pem.name)
    return context


class SecureRun(Run):
    """One run of a conversation with a broker that has the listeners in `ports`."""

    def __init__(self, ports, host, port):
        super().__init__(host, port)
        self.ports = ports
        self.options = {}

    async def replay(self, scenario):
        self.options = scenario.connections
        return await super().replay(scenario)

    async def response_to(self, step):
        steps = {"open": self._open, "expect_closed": self._read_token, "token": self._token, "scram": self._scram}
        if step.get("op") not in steps:
            return await super().response_to(step)
        await asyncio.sleep(step.get("after_ms", 0) / 1000)
        return await steps[step["op"]](self.variables.put_into(step))

    async def _connection(self, name):
        if name not in self.connections:
            options = self.options.get(name, {})
            listener = options.get("listener", "PLAINTEXT")
            uses_tls = options.get("tls", listener.endswith("SSL"))
            streams = await asyncio.open_connection(
                self.address[0],
                self.ports[listener],
                local_addr=(options.get("from", "127.0.0.1"), 0),
                ssl=tls_context(options.get("cert"), tuple(options.get("protocols", ()))) if uses_tls else None,
            )
            self.connections[name] = Connection(*streams)
        return self.connections[name]

    async def _open(self, step):
        try:
            tls = (await self._connection(step["conn"])).writer.get_extra_info("ssl_object")
        except OSError:
            return "handshake failed"
        if tls is None:
            return "open"
        is_closed = await self._read_token(step | {"expect_ms": step.get("wait_ms", 300)}) == "closed"
        return "handshake failed" if is_closed else tls.version()

    async def _read_token(self, step):
        if step["conn"] not in self.connections:
            return "closed"
        try:
            async with asyncio.timeout(step.get("expect_ms", RESPONSE_TIMEOUT_MS) / 1000):
                return {"authBytes": b64encode(await self.connections[step["conn"]].read_frame()).decode()}
        except TimeoutError:
            return "none"
        except OSError, asyncio.IncompleteReadError:
            await self._drop(step["conn"])
            return "closed"

    async def _token(self, step):
        token = step["text"].encode() if "text" in step else expand_hex(step["hex"])
        await (await self._connection(step["conn"])).send(len(token).to_bytes(4, "big") + token)
        return await self._read_token(step)

    async def _scram(self, step):
        handshake = {
            "key": 17,
            "version": step.get("handshake_version", 1),
            "request": {"mechanism": step["mechanism"]},
        }
        result = {"handshake": await self._request_once(step | handshake)}
        if not _succeeded(result["handshake"]):
            return result

        nonce = secrets.token_hex(12)
        user = step["user"] if step.get("raw_user") else step["user"].replace("=", "=3D").replace(",", "=2C")
        client_first = f"n={user},r={nonce}" + (f",{step['extensions']}" if "extensions" in step else "")
        first = result["first"] = await self._authenticate(step, step.get("gs2", "n,,") + client_first)
        if not _succeeded(first):
            return result
        server_first = b64decode(first["authBytes"]).decode()
        fields = dict(part.split("=", 1) for part in server_first.split(","))
        is_longer = fields["r"].startswith(nonce) and fields["r"] != nonce
        first["authBytes"] = {"r": "longer" if is_longer else fields["r"], "s": fields["s"], "i": int(fields["i"])}
        if step.get("stop_after_first"):
            return result

        client_final, verifier = _client_final(step, nonce, fields, f"{client_first},{server_first}")
        final = result["final"] = await self._authenticate(step, client_final)
        if _succeeded(final):
            final["authBytes"] = "verifier right" if b64decode(final["authBytes"]) == verifier else "verifier wrong"
        return result

    async def _authenticate(self, step, text):
        if step.get("handshake_version") == 0:
            return await self._token(step | {"text": text})
        request = {"authBytes": b64encode(text.encode()).decode()}
        return await self._request_once({"version": 2} | step | {"key": 36, "request": request})


def _succeeded(response):
    return isinstance(response, dict) and not response.get("errorCode")


def _client_final(step, own_nonce, server, transcript):
    """Return the client's final message and the server's expected one (RFC 5802)."""
    digest = "sha" + step["mechanism"].rpartition("-")[2]
    nonce = {None: server["r"], "own": own_nonce, "changed": server["r"] + "x"}[step.get("nonce")]
    message = f"c={step.get('channel', b64encode(step.get('gs2', 'n,,').encode()).decode())},r={nonce}"
    signed = f"{transcript},{message}".encode()
    salted = hashlib.pbkdf2_hmac(digest, step["password"].encode(), b64decode(server["s"]), int(server["i"]))
    key = hmac.digest(salted, b"Client Key", digest)
    signature = hmac.digest(hashlib.new(digest, key).digest(), signed, digest)
    proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
    proof = {None: proof, "changed": bytes([proof[0] ^ 1]) + proof[1:], "short": proof[:8]}.get(step.get("proof"))
    verifier = b"v=" + b64encode(hmac.digest(hmac.digest(salted, b"Server Key", digest), signed, digest))
    return message + (f",p={b64encode(proof).decode()}" if proof else ""), verifier
