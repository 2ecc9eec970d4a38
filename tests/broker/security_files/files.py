"""Makes keys, certificates and stores in the current directory with openssl and keytool."""

import itertools
import os
import shlex
import ssl
import subprocess
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import asn1
from jvm import Jvm

NUMBERS = itertools.count(1)
CA = "basicConstraints=critical,CA:TRUE\n"
LEAF = "basicConstraints=CA:FALSE\n"
HOST = "subjectAltName=DNS:localhost,IP:127.0.0.1\n"
# A certificate without extensions has X.509 version 1.
VERSION_1 = ""
EXPIRED = "-startdate 20200101000000Z -enddate 20210101000000Z"
FUTURE = "-startdate 20900101000000Z -enddate 20910101000000Z"
CA_CONFIG = "[ca]\ndefault_ca=own\n[own]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=default\npolicy=any\n[any]\n"


def new_path():
    return os.path.abspath(f"file-{next(NUMBERS)}")


def write(content):
    path = new_path()
    Path(path).write_bytes(content.encode() if isinstance(content, str) else content)
    return path


def read(*paths):
    return "".join(Path(path).read_text() for path in paths)


def openssl(arguments):
    """Returns the path of the output."""
    path, (command, *options) = new_path(), shlex.split(arguments)
    # Loading the system CAs would take most of the time of each call.
    environment = os.environ | {"SSL_CERT_FILE": os.devnull}
    result = subprocess.run(["openssl", command, "-out", path, *options], env=environment, input=b"", capture_output=True)
    if result.returncode:
        raise RuntimeError(f"openssl {arguments}: {result.stderr.decode()}")
    return path


def openssl_bytes(arguments):
    return Path(openssl(arguments)).read_bytes()


@cache
def keytool_jvm():
    return Jvm("Keytool", "--add-exports=java.base/sun.security.tools.keytool=ALL-UNNAMED")


def keytool(arguments):
    keytool_jvm().call("\t".join(shlex.split(f"{arguments} -noprompt")))


@cache
def key(kind, owner):
    """The key of `owner`. `kind` is a curve, an algorithm, or an algorithm and its size."""
    if kind.startswith(("P-", "secp")):
        return openssl(f"genpkey -algorithm EC -pkeyopt ec_paramgen_curve:{kind}")
    if kind == "DSA":
        return openssl("genpkey -paramfile " + openssl("genpkey -genparam -algorithm DSA -pkeyopt dsa_paramgen_bits:2048"))
    if kind == "RSA-PSS for SHA-384":
        limits = " ".join(f"-pkeyopt rsa_pss_keygen_{limit}" for limit in ("md:sha384", "mgf1_md:sha384", "saltlen:48"))
        return openssl(f"genpkey -algorithm RSA-PSS {limits}")
    algorithm, _, bits = kind.partition(" ")
    return openssl(f"genpkey -algorithm {algorithm}" + (f" -pkeyopt rsa_keygen_bits:{bits}" if bits else ""))


@cache
def request(key_path, subject, string_mask):
    config = write(f"[req]\ndistinguished_name=name\nstring_mask={string_mask}\n[name]\n")
    return openssl(f"req -new -config {config} -utf8 -key {key_path} -subj {shlex.quote(subject)}")


@dataclass(frozen=True)
class Identity:
    key: str
    certificate: str
    # The further certificates that the owner presents.
    issuers: tuple = ()
    is_root: bool = False

    def chain(self):
        return write(read(self.certificate, *self.issuers))


@dataclass(frozen=True)
class Form:
    """A recipe for a certificate."""

    extensions: str = LEAF
    kind: str = "P-256"
    subject: str = "/CN=alice"
    owner: str = "leaf"
    options: str = ""
    dates: str = ""
    string_mask: str = "utf8only"


def as_version_1(certificate, signer_key, options=""):
    """Since 3.2, OpenSSL signs requests only as version 3. This removes the version and the extensions, and signs again."""
    content, algorithm, _ = asn1.fields(ssl.PEM_cert_to_DER_cert(read(certificate)))
    content = asn1.sequence(*(field for field in asn1.fields(content) if field[0] not in (asn1.VERSION, asn1.EXTENSIONS)))
    if algorithm == asn1.ED25519:
        signature = openssl_bytes(f"pkeyutl -sign -rawin -inkey {signer_key} -in {write(content)}")
    else:
        signature = openssl_bytes(f"dgst -sign {signer_key} {options} {write(content)}")
    path = write(ssl.DER_cert_to_PEM_cert(asn1.sequence(content, algorithm, asn1.bit_string(signature))))
    assert "Version: 1 (0x0)" in read(openssl(f"x509 -text -in {path}"))
    return path


@cache
def issue(form, issuer=None):
    """Without an issuer, the certificate is self-signed."""
    own = key(form.kind, form.owner)
    options = f"-in {request(own, form.subject, form.string_mask)} -extfile {write(form.extensions or LEAF)}"
    if form.dates:
        Path("index").write_text("")
        signer = f"-cert {issuer.certificate} -keyfile {issuer.key}" if issuer else f"-selfsign -keyfile {own}"
        signature = form.options.replace("-sha", "-md sha")
        certificate = openssl(f"ca -config {write(CA_CONFIG)} -batch -notext -preserveDN {form.dates} {signer} {options} {signature}")
    else:
        signer = f"-CA {issuer.certificate} -CAkey {issuer.key} -CAcreateserial" if issuer else f"-signkey {own}"
        certificate = openssl(f"x509 -req -days 30 {signer} {options} {form.options}")
    if form.extensions == VERSION_1:
        certificate = as_version_1(certificate, issuer.key if issuer else own, form.options)
    issuers = (issuer.certificate, *issuer.issuers) if issuer and not issuer.is_root else ()
    return Identity(own, certificate, issuers, is_root=not issuer)


def ca_form(name, extensions=CA, **fields):
    return Form(extensions, subject=f"/CN={name}", owner=name, **fields)


def client_ca():
    return issue(ca_form("root"))


def alice():
    return issue(Form(), client_ca())


@cache
def broker_ca():
    """The only CA that the probes trust."""
    ca = issue(ca_form("brokers"))
    Path("broker-ca.crt").write_text(read(ca.certificate))
    return ca


def broker(extensions=HOST, **fields):
    return issue(Form(extensions, subject="/CN=localhost", **fields), broker_ca())


def pem_key_store(identity):
    return {"ssl.keystore.type": "PEM", "ssl.keystore.location": write(read(identity.key, identity.chain()))}


def pem_trust_store(*trusted):
    location = write(read(*(identity.certificate for identity in trusted)))
    return {"ssl.truststore.type": "PEM", "ssl.truststore.location": location, "ssl.client.auth": "required"}


def mutual_tls(*trusted):
    return pem_key_store(broker()) | pem_trust_store(*trusted)


def with_changed_subject(identity):
    der = ssl.PEM_cert_to_DER_cert(read(identity.certificate))
    assert b"alice" in der
    return replace(identity, certificate=write(ssl.DER_cert_to_PEM_cert(der.replace(b"alice", b"admin"))))


@cache
def wrong_private_key(path, is_rsa):
    """Keeps the public part, so that OpenSSL uses the key with the certificate and signs the handshake wrongly."""
    der = bytearray(openssl_bytes(f"{'pkcs8 -topk8 -nocrypt' if is_rsa else 'ec'} -in {path} -outform DER"))
    # These bytes are in RSA's private exponent and CRT coefficient, or in the scalar of an EC key.
    for position in [len(der) // 3, -1] if is_rsa else [20]:
        der[position] ^= 1
    return openssl(f"pkey -inform DER -in {write(der)}")
