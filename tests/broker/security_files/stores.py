"""Rows for key stores, trust stores and PEM keys, and for replacing them at run time."""

from dataclasses import replace
from pathlib import Path

import files
from brokers import Row
from files import Form, alice, broker, broker_ca, client_ca, issue, keytool, new_path, openssl, read, write
from probes import alter, tls

PASSWORD = "changeit"
KEYTOOL_FORMS = {
    "JKS": ("JKS", ""),
    "JCEKS": ("JCEKS", ""),
    "PKCS12": ("PKCS12", ""),
    "PKCS12 of Java 8": ("PKCS12", "-J-Dkeystore.pkcs12.legacy=true"),
}
PKCS12_OPTIONS = [
    "-name broker",
    "-legacy",
    "-legacy -descert",
    "-legacy -keypbe PBE-SHA1-RC2-128 -certpbe PBE-SHA1-RC4-128",
    "-keypbe AES-128-CBC -certpbe AES-128-CBC -macalg sha512",
    "-certpbe NONE",
    "-nomac",
    "-noiter -nomaciter",
]
PKCS8_OPTIONS = ["-v1 PBE-SHA1-3DES", "-v1 PBE-MD5-DES", "-v1 PBE-SHA1-RC2-40", "-v1 PBE-SHA1-RC4-128", "-v2 aes-256-cbc"]


def row(name, settings):
    """A store that the settings do not define is a PEM file."""
    defines = lambda prefix: any(key.startswith(prefix) for key in settings)
    defaults = {} if defines("ssl.keystore") else files.pem_key_store(broker())
    defaults |= {"ssl.client.auth": "required"} if defines("ssl.truststore") else files.pem_trust_store(client_ca())
    return Row(name, defaults | settings, {"valid": tls(alice()), "self-signed": tls(issue(Form()))})


def store(role, kind, path, password=PASSWORD):
    settings = {"type": kind, "location": path, "password": password}
    return {f"ssl.{role}store.{key}": value for key, value in settings.items() if value is not None}


def pkcs12(identity, options="-name broker", password=PASSWORD):
    return openssl(f"pkcs12 -export -in {identity.chain()} -inkey {identity.key} -passout 'pass:{password}' {options}")


def import_key(kind, options, password=PASSWORD):
    path, source = new_path(), f"-srckeystore {pkcs12(broker())} -srcstorepass {PASSWORD} -srcalias broker"
    keytool(f"-importkeystore {source} -destkeystore {path} -deststoretype {kind} -deststorepass {password} {options}")
    return path


def import_ca(path, kind, options=""):
    keytool(f"-importcert -alias root -file {client_ca().certificate} -keystore {path} -storetype {kind} -storepass {PASSWORD} {options}")
    return path


def generate_key_store(kind, options):
    """The recipe of most manuals: keytool generates the key, and openssl signs it without extensions."""
    path, request, ca = new_path(), new_path(), broker_ca()
    target = f"-keystore {path} -storetype {kind} -storepass {PASSWORD} -keypass {PASSWORD} {options}"
    keytool(f"-genkeypair -alias broker -keyalg EC -dname CN=localhost {target}")
    keytool(f"-certreq -alias broker -file {request} {target}")
    signed = openssl(f"x509 -req -in {request} -CA {ca.certificate} -CAkey {ca.key} -CAcreateserial")
    keytool(f"-importcert -alias ca -file {ca.certificate} {target}")
    keytool(f"-importcert -alias broker -file {files.as_version_1(signed, ca.key)} {target}")
    return path


def keytool_rows(name, kind, options):
    keys, trust = import_key(kind, options), import_ca(new_path(), kind, options)
    yield row(name, store("key", kind, keys) | store("trust", kind, trust))
    yield row(f"{name} with a generated key", store("key", kind, generate_key_store(kind, options)))
    yield row(f"{name} with a wrong password", store("key", kind, keys, "mistyped"))
    yield row(f"{name} with a wrong key password", store("key", kind, keys) | {"ssl.key.password": "mistyped"})
    yield row(f"{name} truncated", store("key", kind, write(Path(keys).read_bytes()[:-30])))
    yield row(f"{name} trust with a wrong password", store("trust", kind, trust, "mistyped"))
    if kind == "PKCS12":
        yield row(f"{name} without a type", store("key", None, keys) | store("trust", None, trust))
    else:
        yield row(f"{name} trust without a password", store("trust", kind, trust, None))
    key_password = PASSWORD if kind == "PKCS12" else "another"
    both = import_ca(import_key(kind, f"-destkeypass {key_password} {options}"), kind, options)
    shared = row(f"{name} as both stores", store("key", kind, both) | store("trust", kind, both) | {"ssl.key.password": key_password})
    yield replace(shared, probes=shared.probes | {"certificate of the key entry": tls(broker())})
    if kind != "JKS":
        target = f"-keystore {keys} -storetype {kind} -storepass {PASSWORD} -keypass {PASSWORD} {options}"
        keytool(f"-genseckey -alias aes -keyalg AES -keysize 128 {target}")
        yield row(f"{name} with a secret key", store("key", kind, keys))


def pkcs12_rows():
    for options in PKCS12_OPTIONS:
        yield row(f"openssl pkcs12 {options}", store("key", "PKCS12", pkcs12(broker(kind="RSA"), options)))
    yield row("PKCS12 with an empty password", store("key", "PKCS12", pkcs12(broker(), password=""), ""))
    yield row("PKCS12 with Ed25519", store("key", "pkcs12", pkcs12(broker(kind="Ed25519"))))
    deep = issue(Form(files.HOST), issue(files.ca_form("middle"), issue(files.ca_form("upper"), broker_ca())))
    yield row("PKCS12 with a reversed chain", store("key", "PKCS12", pkcs12(replace(deep, issuers=deep.issuers[::-1]))))
    options = "-J-Dkeystore.pkcs12.certProtectionAlgorithm=NONE -J-Dkeystore.pkcs12.macAlgorithm=NONE"
    yield row("PKCS12 trust without protection", store("trust", "PKCS12", import_ca(new_path(), "PKCS12", options), None))
    entry = replace(issue(files.ca_form("bob", files.LEAF), client_ca()), issuers=(client_ca().certificate,))
    chain = row("PKCS12 trust with the CA only in a key's chain", store("trust", "PKCS12", pkcs12(entry)))
    yield replace(chain, probes=chain.probes | {"certificate of the key entry": tls(entry)})
    unrelated = pkcs12(broker(), f"-certfile {client_ca().certificate}")
    yield row("PKCS12 trust with an unmarked CA beside a key", store("trust", "PKCS12", unrelated))
    unmarked = openssl(f"pkcs12 -export -nokeys -in {client_ca().certificate} -passout pass:{PASSWORD}")
    yield row("PKCS12 trust with only an unmarked CA", store("trust", "PKCS12", unmarked))


def pem_rows():
    own, ca = broker(kind="RSA"), client_ca().certificate
    with_key = lambda path: files.pem_key_store(replace(own, key=path))
    for options in PKCS8_OPTIONS:
        key = openssl(f"pkcs8 -topk8 -in {own.key} -passout pass:{PASSWORD} -provider legacy -provider default {options}")
        yield row(f"PEM {options}", with_key(key) | {"ssl.key.password": PASSWORD})
        yield row(f"PEM {options} with a wrong password", with_key(key) | {"ssl.key.password": "mistyped"})
    yield row("PEM encrypted without a password", with_key(key))
    yield row("PEM PKCS #1", with_key(openssl(f"rsa -traditional -in {own.key}")))
    yield row("PEM without a key", with_key(write("")))
    yield row("PEM without a certificate", store("key", "PEM", own.key, None))
    bare = openssl("pkcs8 -topk8 -nocrypt -in " + openssl(f"ec -no_public -in {broker().key}"))
    yield row("PEM EC key without its public part", files.pem_key_store(replace(broker(), key=bare)))
    exported = openssl(f"pkcs12 -in {pkcs12(own)} -passin pass:{PASSWORD} -nodes")
    yield row("PEM with descriptions", store("key", "PEM", exported, None) | store("trust", "PEM", openssl(f"x509 -text -in {ca}"), None))
    for name, start, end in [("CRLF", "", "\r\n"), ("a BOM", "\ufeff", "\n"), ("trailing spaces", "", " \n"), ("indentation", " ", "\n ")]:
        keys, trust = (write(start + text.replace("\n", end)) for text in (read(own.key, own.certificate), read(ca)))
        yield row(f"PEM with {name}", store("key", "PEM", keys, None) | store("trust", "PEM", trust, None))
    inline = {"ssl.keystore.key": own.key, "ssl.keystore.certificate.chain": own.certificate, "ssl.truststore.certificates": ca}
    for name, end in {"line ends": "\n", "spaces": " ", "no separators": ""}.items():
        settings = {key: read(path).replace("\n", end) for key, path in inline.items()}
        yield row(f"PEM inline with {name}", settings | {"ssl.keystore.type": "PEM", "ssl.truststore.type": "PEM"})


def update_row():
    location = lambda identity: files.pem_key_store(identity)["ssl.keystore.location"]
    key_stores = {
        "missing file": new_path(),
        "empty file": write(""),
        "other host names": location(broker("subjectAltName=DNS:other.test")),
        "other subject": location(issue(Form(files.HOST), broker_ca())),
        "new key": location(broker(owner="other")),
        "more host names": location(broker(files.HOST.strip() + ",DNS:other.test")),
    }
    probes = {name: alter("listener.name.client.ssl.keystore.location", path) for name, path in key_stores.items()}
    probes["missing trust store"] = alter("listener.name.client.ssl.truststore.location", new_path())
    probes["unused Kerberos key"] = alter("listener.name.client.sasl.kerberos.min.time.before.relogin", "1000")
    return Row("update at run time", files.mutual_tls(client_ca()), probes | {"valid": tls(alice())})


def rows():
    for name, (kind, options) in KEYTOOL_FORMS.items():
        yield from keytool_rows(name, kind, options)
    yield row("JKS with a non-ASCII password", store("key", "JKS", import_key("JKS", "-destkeypass pässwörd€", "pässwörd€"), "pässwörd€"))
    for role in ("key", "trust"):
        yield row(f"missing {role} store", store(role, "JKS", new_path()))
        yield row(f"empty {role} store", store(role, "PEM", write(""), None))
    yield from pkcs12_rows()
    yield from pem_rows()
    yield update_row()
