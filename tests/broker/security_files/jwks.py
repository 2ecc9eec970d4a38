"""Rows for JSON Web Key Sets and the tokens that they verify."""

import base64
import hmac
import json
import time

from brokers import Row
from files import key, openssl, openssl_bytes, read, write
from probes import bearer

PACKAGE = "org.apache.kafka.common.security.oauthbearer"
KEY_KINDS = {"ES256": "P-256", "ES384": "P-384", "ES512": "P-521", "EdDSA": "Ed25519"}
COORDINATE_BYTES = {"P-256": 32, "P-384": 48, "P-521": 66}


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def public_key(kind, encoder=encode, owner="provider"):
    der = openssl_bytes(f"pkey -pubout -outform DER -in {key(kind, owner)}")
    if kind == "RSA":
        # A modulus of 2048 bits, followed by the header and the three bytes of the exponent.
        return {"kid": "one", "kty": "RSA", "n": encoder(der[-261:-5]), "e": encoder(der[-3:])}
    if kind == "Ed25519":
        return {"kid": "one", "kty": "OKP", "crv": kind, "x": encoder(der[-32:])}
    size = COORDINATE_BYTES[kind]
    return {"kid": "one", "kty": "EC", "crv": kind, "x": encoder(der[-2 * size : -size]), "y": encoder(der[-size:])}


def sign(algorithm, owner, text):
    kind = KEY_KINDS.get(algorithm, "RSA")
    private = key(kind, owner)
    if algorithm == "none":
        return b"none"
    if algorithm == "HS256":
        return hmac.digest(openssl_bytes(f"pkey -pubout -in {private}"), text.encode(), "sha256")
    if algorithm == "EdDSA":
        return openssl_bytes(f"pkeyutl -sign -rawin -inkey {private} -in {write(text)}")
    padding = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest" if algorithm.startswith("PS") else ""
    signature = openssl_bytes(f"dgst -sha{algorithm[2:]} -sign {private} {padding} {write(text)}")
    if kind == "RSA":
        return signature
    # JWS writes the two integers of an ECDSA signature with a fixed size, in place of a DER sequence.
    integers = signature[3 if signature[1] == 0x81 else 2 :]
    end = 2 + integers[1]
    return b"".join(int.from_bytes(it, "big").to_bytes(COORDINATE_BYTES[kind], "big") for it in (integers[2:end], integers[end + 2 :]))


def token(algorithm="RS256", owner="provider", header=None, **claims):
    """A probe with a valid token, unless the arguments change it. None removes a field."""
    now = int(time.time())
    claims = {"sub": "alice", "iss": "provider", "aud": "kafka", "iat": now, "exp": now + 3600} | claims
    parts = [{"alg": algorithm, "kid": "one"} | (header or {}), claims]
    text = ".".join(encode(json.dumps({name: value for name, value in part.items() if value is not None}).encode()) for part in parts)
    return bearer(f"{text}.{encode(sign(algorithm, owner, text))}")


def tokens(*algorithms):
    defects = {"valid": {}, "forged": {"owner": "other"}, "expired": {"iat": 1_599_999_000, "exp": 1_600_000_000}}
    return {f"{algorithm} {name}": token(algorithm, **fields) for algorithm in algorithms for name, fields in defects.items()}


def row(name, keys, probes, subject_claim="sub"):
    url = "file://" + write(json.dumps({"keys": keys}, indent=1).replace("\n", " \r\n"))
    settings = {
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "listener.name.client.oauthbearer.sasl.jaas.config": f"{PACKAGE}.OAuthBearerLoginModule required;",
        "listener.name.client.oauthbearer.sasl.server.callback.handler.class": f"{PACKAGE}.OAuthBearerValidatorCallbackHandler",
        "sasl.oauthbearer.jwks.endpoint.url": url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "kafka,second",
        "sasl.oauthbearer.sub.claim.name": subject_claim,
    }
    return Row(name, settings, probes, "SASL_PLAINTEXT", {"KAFKA_OPTS": f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"})


def claim_probes():
    return {f"no {claim}": token(**{claim: None}) for claim in ("sub", "iss", "aud", "iat", "exp")} | {
        "other issuer": token(iss="other"),
        "other audience": token(aud="other"),
        "list of audiences": token(aud=["other", "second"]),
        "not yet valid": token(nbf=4_000_000_000),
        "fractional expiry": token(exp=time.time() + 3600),
        "expiry as text": token(exp="4000000000"),
        "empty subject": token(sub=""),
        "numeric subject": token(sub=7),
        "subject with spaces": token(sub=" Jürgen "),
        "list of scopes": token(scope=["a", "b"]),
        "no key id": token(header={"kid": None}),
        "unknown key id": token(header={"kid": "two"}),
        "unknown critical header": token(header={"crit": ["x"], "x": 1}),
        "own key in the header": token(owner="other", header={"jwk": public_key("RSA", owner="other")}),
        "unsigned": token("none"),
        "public key as the HMAC secret": token("HS256"),
    }


def rows():
    rsa, ec, probes = public_key("RSA"), public_key("P-256"), tokens("RS256", "ES256")
    yield row("RSA", [rsa], tokens("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"))
    for algorithm, kind in KEY_KINDS.items():
        yield row(kind, [public_key(kind)], tokens(algorithm))
    encoders = {
        "leading zero": lambda data: encode(b"\0" + data),
        "padding": lambda data: base64.urlsafe_b64encode(data).decode(),
        "standard Base64": lambda data: base64.b64encode(data).decode(),
    }
    for name, encoder in encoders.items():
        yield row(name, [public_key("RSA", encoder), public_key("P-256", encoder)], probes)
    for fields in [{"use": "sig", "alg": "RS256"}, {"use": "enc"}, {"alg": "RS512"}, {"key_ops": ["verify"]}, {"key_ops": ["encrypt"]}]:
        yield row(f"RSA key with {fields}", [rsa | fields, ec], probes)
    certificate = read(openssl(f"req -x509 -subj /CN=provider -key {key('RSA', 'provider')}"))
    yield row("key with a certificate", [rsa | {"x5c": ["".join(certificate.splitlines()[1:-1])]}, ec], probes)
    yield row("unusable keys first", [{"kty": "new"}, {"kty": "RSA", "kid": "two"}, {"kty": "RSA", "n": 7}, rsa, ec], probes)
    yield row("key of another id", [public_key("RSA", owner="other") | {"kid": "two"}, rsa, ec], probes)
    yield row("claims", [rsa], claim_probes())
    yield row("other subject claim", [rsa], {"present": token(client_id="shop"), "missing": token()}, "client_id")
