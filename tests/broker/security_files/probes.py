"""Clients that return a broker's verdict: their principal, or "rejected". They share no code with either broker."""

import base64
import hashlib
import hmac
import socket
import ssl
import struct

from brokers import TIMEOUT_S, wait_until

SASL_HANDSHAKE, SASL_AUTHENTICATE, CREATE_DELEGATION_TOKEN, INCREMENTAL_ALTER_CONFIGS, ALTER_USER_SCRAM_CREDENTIALS = 17, 36, 38, 44, 51
REJECTED = "rejected"


def connect(port):
    connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def string(text):
    return struct.pack(">h", len(text.encode())) + text.encode()


def split_string(data):
    end = 2 + max(0, struct.unpack_from(">h", data)[0])
    return data[2:end].decode(), data[end:]


def call(connection, key, version, body):
    request = struct.pack(">hhi", key, version, 1) + string("probe") + body
    connection.sendall(struct.pack(">i", len(request)) + request)
    with connection.makefile("rb") as stream:
        size = stream.read(4)
        if not size:
            raise ConnectionError("the broker closed the connection")
        return stream.read(int.from_bytes(size, "big"))[4:]


def principal(connection):
    """The response names the caller as the owner. The renewer is invalid, so that the broker stores no token."""
    body = struct.pack(">i", 1) + string("Group") + string("none") + struct.pack(">q", -1)
    kind, rest = split_string(call(connection, CREATE_DELEGATION_TOKEN, 1, body)[2:])
    return f"{kind}:{split_string(rest)[0]}"


def tls(identity, version=ssl.TLSVersion.TLSv1_3):
    """Unlike Java, OpenSSL presents its certificate even if the broker asks for other issuers."""

    def probe(ports):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = context.maximum_version = version
        context.set_ciphers("DEFAULT:@SECLEVEL=0")
        context.load_verify_locations("broker-ca.crt")
        if identity:
            context.load_cert_chain(identity.chain(), identity.key)
        with connect(ports.client) as connection:
            try:
                with context.wrap_socket(connection, server_hostname="localhost") as encrypted:
                    return principal(encrypted)
            except ssl.SSLCertVerificationError:
                return "broker is not trusted"
            except (ssl.SSLError, ConnectionError):
                return REJECTED

    return probe


def both_versions(identities):
    versions = {"TLS 1.2": ssl.TLSVersion.TLSv1_2, "TLS 1.3": ssl.TLSVersion.TLSv1_3}
    return {f"{name}, {label}": tls(identity, version) for name, identity in identities.items() for label, version in versions.items()}


def sasl(mechanism, exchange):
    def probe(ports):
        def send(text):
            response = call(connection, SASL_AUTHENTICATE, 0, struct.pack(">i", len(text.encode())) + text.encode())
            challenge = split_string(response[2:])[1][4:].decode()
            # OAUTHBEARER reports a failure as a JSON challenge.
            if any(response[:2]) or challenge.startswith("{"):
                raise ConnectionError("authentication failed")
            return challenge

        with connect(ports.client) as connection:
            try:
                if any(call(connection, SASL_HANDSHAKE, 1, string(mechanism))[:2]):
                    return "mechanism is not enabled"
                exchange(send)
                return principal(connection)
            except ConnectionError:
                return REJECTED

    return probe


def plain(*logins):
    """One probe for each USER:PASSWORD."""
    probe = lambda login: sasl("PLAIN", lambda send: send("\0" + login.replace(":", "\0", 1)))
    return {login: probe(login) for login in logins}


def bearer(token):
    return sasl("OAUTHBEARER", lambda send: send(f"n,,\1auth=Bearer {token}\1\1"))


def salted(password):
    return hashlib.pbkdf2_hmac("sha256", password.encode(), b"salt", 4096)


def scram(password, final_nonce="{whole}"):
    def exchange(send):
        first = "n=alice,r=abcdef"
        challenge = send(f"n,,{first}")
        final = "c=biws,r=" + final_nonce.format(client="abcdef", whole=challenge.split(",")[0][2:])
        key = hmac.digest(salted(password), b"Client Key", "sha256")
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge},{final}".encode(), "sha256")
        send(f"{final},p=" + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode())

    return sasl("SCRAM-SHA-256", exchange)


def create_scram_user(ports):
    """Creates alice with the password `secret`."""
    compact = lambda data: bytes([len(data) + 1]) + data
    upsertion = compact(b"alice") + struct.pack(">bi", 1, 4096) + compact(b"salt") + compact(salted("secret"))
    with connect(ports.internal) as connection:
        call(connection, ALTER_USER_SCRAM_CREDENTIALS, 0, b"\0\1\2" + upsertion + b"\0\0")
    wait_until(lambda: scram("secret")(ports) != REJECTED)
    return "created"


def alter(key, value):
    def probe(ports):
        body = struct.pack(">ib", 1, 4) + string("1") + struct.pack(">i", 1) + string(key) + b"\0" + string(value) + b"\0"
        with connect(ports.internal) as connection:
            return REJECTED if any(call(connection, INCREMENTAL_ALTER_CONFIGS, 0, body)[8:10]) else "accepted"

    return probe
