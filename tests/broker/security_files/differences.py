"""The deliberate differences from Kafka's verdicts. docs/reference/differences.md gives their reasons."""

from probes import REJECTED

FAILS = {"start": "fails"}
ALICE = "User:CN=alice"
VALID_CLIENTS = ["valid", "valid with its root", "valid through an intermediate"]
STORE_WORKS = {"start": "starts", "valid": ALICE, "self-signed": REJECTED}


def both_versions(verdict, *clients):
    return {f"{client}, TLS {version}": verdict for client in clients for version in ("1.2", "1.3")}


def needs_tls_13(*clients):
    return {f"{client}, TLS 1.2": REJECTED for client in clients}


# Milena's verdicts, by row. The other verdicts of the row are still Kafka's.
DIFFERENCES = {
    # Weak algorithms, and those that rustls and aws-lc-rs do not support.
    "certificates/unusual": both_versions(REJECTED, "RSA 1024", "RSA-PSS 1024", "SHA-1", "longest PSS salt") | needs_tls_13("RSA-PSS"),
    "certificates/client RSA-PSS": needs_tls_13(*VALID_CLIENTS),
    "certificates/client RSA-PSS for SHA-384": needs_tls_13(*VALID_CLIENTS),
    "certificates/broker DSA": FAILS,
    "certificates/inter-broker RSA 1024": FAILS,
    # Kafka does not read this key type from PEM.
    "certificates/broker RSA-PSS": {"start": "starts", "valid, TLS 1.3": ALICE} | needs_tls_13("valid"),
    # Java does not check the validity of a certificate that is itself trusted.
    "certificates/trusted self-signed expired": both_versions(REJECTED, "itself"),
    # Java 17 decodes these as UTF-8, so different names can become one principal.
    "principals/subjects in old string types": {"/CN=Jürgen": "User:CN=Jürgen", "/CN=東京": "User:CN=東京"},
    # Kafka 3.9 accepts this, and librdkafka before 2.6.1 needs it.
    "jaas/SCRAM": {"repeated nonce": "User:alice"},
    # Kafka uses the text of the reference as the password.
    "providers/unresolved ${file:secrets/all:missing}": FAILS,
    "providers/unresolved ${env:MISSING}": FAILS,
    "providers/unresolved ${dir:secrets:missing}": FAILS,
    "providers/unresolved ${dir:secrets:../secrets-other/password}": FAILS,
    "providers/unresolved variable that is not allowed": FAILS,
    "providers/unresolved sibling": FAILS,
    "providers/unresolved parent": FAILS,
    # Kafka 4.3 and 4.4 derive different passwords.
    "providers/nested reference": FAILS,
    # Released versions of Milena accept these.
    "certificates/inter-broker serverAuth only": {"start": "starts"} | both_versions(ALICE, "valid"),
    "stores/PKCS12 with a wrong key password": STORE_WORKS,
    "stores/PKCS12 of Java 8 with a wrong key password": STORE_WORKS,
    "stores/PKCS12 trust with only an unmarked CA": {"valid": ALICE},
    "stores/PEM -v2 aes-256-cbc": STORE_WORKS,
    "stores/PEM PKCS #1": STORE_WORKS,
    "stores/PEM inline with no separators": STORE_WORKS,
    "jaas/file: quotes": {"start": "starts", "a:x y;": "User:a", "b:y": "User:b", "a:x": REJECTED, "b:'y'": REJECTED, "A:x y;": REJECTED},
}

# Text that the error must contain, so that a start which fails for another reason does not pass.
ERRORS = {
    "certificates/broker DSA": ["/file-", "key type DSA", "openssl req"],
    "certificates/inter-broker RSA 1024": ["/file-", "RSA", "openssl"],
    "providers/unresolved ${file:secrets/all:missing}": ["secrets/all"],
    "providers/unresolved ${env:MISSING}": ["MISSING"],
    "providers/unresolved ${dir:secrets:missing}": ["missing"],
    "providers/unresolved ${dir:secrets:../secrets-other/password}": ["secrets-other"],
    "providers/unresolved variable that is not allowed": ["PASSWORD", "allowlist.pattern"],
    "providers/nested reference": ["secrets/all", "another reference"],
    "providers/unresolved sibling": ["secrets-other", "allowed.paths"],
    "providers/unresolved parent": ["secrets-other", "allowed.paths"],
}


def expectation(row, recorded):
    """Returns the verdicts that Milena must give."""
    own = DIFFERENCES.get(row, {})
    assert not own.items() & recorded.items(), f"{row}: Kafka gives the same verdict"
    return own if "start" in own else recorded | own
