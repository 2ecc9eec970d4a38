"""Rows for client certificates, their chains, and the broker's certificate."""

from dataclasses import replace

import files
from brokers import Row
from files import CA, EXPIRED, FUTURE, HOST, LEAF, VERSION_1, Form, alice, broker, ca_form, client_ca, issue, mutual_tls
from probes import both_versions

ROOT = ca_form("root")
RSA_ROOT = ca_form("root", kind="RSA")
PSS = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest"

# The forms of a client certificate and of its CA. Each pair is also tried with every defect.
FORMS = {
    "version 3": (Form(), ROOT),
    "version 1": (Form(VERSION_1), ROOT),
    "RSA": (Form(kind="RSA"), RSA_ROOT),
    "version 1 RSA": (Form(VERSION_1, "RSA"), RSA_ROOT),
    "version 1 CA": (Form(VERSION_1), ca_form("root", VERSION_1)),
    "CA:TRUE": (Form(CA), ROOT),
    "critical policies": (Form("certificatePolicies=critical,1.2.3.4"), ROOT),
    "any extended usage": (Form("extendedKeyUsage=anyExtendedKeyUsage"), ROOT),
    "critical usages": (Form("extendedKeyUsage=critical,clientAuth\nkeyUsage=critical,digitalSignature"), ROOT),
    "P-384": (Form(kind="P-384", options="-sha384"), ca_form("root", kind="P-384")),
    "P-521": (Form(kind="P-521", options="-sha512"), ca_form("root", kind="P-521")),
    "Ed25519": (Form(kind="Ed25519"), ca_form("root", kind="Ed25519")),
    "ECDSA with SHA-512": (Form(options="-sha512"), ROOT),
    "RSA with SHA-512": (Form(options="-sha512"), RSA_ROOT),
    "PSS signature": (Form(options=PSS), RSA_ROOT),
    "RSA-PSS": (Form(kind="RSA-PSS", options=PSS), ca_form("root", kind="RSA-PSS", options=PSS)),
    "RSA-PSS for SHA-384": (Form(kind="RSA-PSS for SHA-384"), ROOT),
}

EXTENSIONS = [
    "keyUsage=keyEncipherment",
    "keyUsage=keyAgreement",
    "keyUsage=nonRepudiation",
    "keyUsage=keyCertSign,cRLSign",
    "keyUsage=digitalSignature,keyCertSign",
    "extendedKeyUsage=serverAuth",
    "extendedKeyUsage=serverAuth,clientAuth",
    "extendedKeyUsage=codeSigning,anyExtendedKeyUsage",
    "nsCertType=client",
    "nsCertType=server",
    "subjectAltName=critical,URI:spiffe://example.test/alice",
    "subjectAltName=DNS:under_score.test,email:alice@example.test",
    "1.2.3.4=ASN1:NULL",
    "1.2.3.4=critical,ASN1:NULL",
]

CA_EXTENSIONS = {
    "CA:TRUE": CA,
    "not critical": "basicConstraints=CA:TRUE",
    "CA:FALSE": LEAF,
    "version 1": VERSION_1,
    "no basic constraints": "keyUsage=keyCertSign",
    "no keyCertSign": CA + "keyUsage=digitalSignature",
    "serverAuth only": CA + "extendedKeyUsage=serverAuth",
    "critical policies": CA + "certificatePolicies=critical,1.2.3.4",
    "explicit policy required": CA + "policyConstraints=critical,requireExplicitPolicy:0",
    "unknown critical extension": CA + "1.2.3.4=critical,ASN1:NULL",
    "subject permitted": CA + "nameConstraints=critical,permitted;dirName:name\n[name]\nCN=alice",
    "subject not permitted": CA + "nameConstraints=critical,permitted;dirName:name\n[name]\nCN=bob",
    "subject excluded": CA + "nameConstraints=critical,excluded;dirName:name\n[name]\nCN=alice",
}


def defects(form, root_form):
    root, impostor = issue(root_form), issue(replace(root_form, owner="other"))
    valid, forged = issue(form, root), issue(form, impostor)
    middle = replace(root_form, subject="/CN=middle", owner="other", extensions=CA)
    clients = {
        "valid": valid,
        "valid with its root": replace(valid, issuers=(root.certificate,)),
        "valid through an intermediate": issue(form, issue(middle, root)),
        "forged": forged,
        "forged with the false root": replace(forged, issuers=(impostor.certificate,)),
        "forged with the real root": replace(forged, issuers=(root.certificate,)),
        "forged intermediate": issue(form, issue(middle, impostor)),
        "changed subject": files.with_changed_subject(valid),
        "expired": issue(replace(form, dates=EXPIRED), root),
        "not yet valid": issue(replace(form, dates=FUTURE), root),
        "expired intermediate": issue(form, issue(replace(middle, dates=EXPIRED), root)),
        "self-signed": issue(replace(form, options="")),
        "issued by a client": issue(form, issue(replace(middle, extensions=LEAF), root)),
        "issued by a version 1 client": issue(form, issue(replace(middle, extensions=VERSION_1), root)),
        "other issuer name": issue(form, issue(replace(root_form, subject="/CN=other"))),
    }
    # An Ed25519 key file has no separate public part.
    if form.kind != "Ed25519":
        clients["wrong private key"] = replace(valid, key=files.wrong_private_key(valid.key, form.kind.startswith("RSA")))
    return clients


def chains(form):
    root = client_ca()
    clients = {name: issue(form, issue(ca_form("middle", extensions), root)) for name, extensions in CA_EXTENSIONS.items()}
    for length in (0, 1):
        upper = issue(ca_form("upper", f"basicConstraints=CA:TRUE,pathlen:{length}"), root)
        clients[f"two with path length {length}"] = deep = issue(form, issue(ca_form("middle"), upper))
    return clients | {
        "reversed": replace(deep, issuers=deep.issuers[::-1]),
        "missing": replace(deep, issuers=deep.issuers[:1]),
        "repeated": replace(deep, issuers=deep.issuers * 2),
        "unrelated": replace(deep, issuers=(*deep.issuers, broker().certificate)),
        "not yet valid": issue(form, issue(ca_form("middle", dates=FUTURE), root)),
    }


def client_rows():
    root, rsa = client_ca(), issue(RSA_ROOT)
    for name, (form, root_form) in FORMS.items():
        yield Row(f"client {name}", mutual_tls(issue(root_form)), both_versions(defects(form, root_form)))
    yield Row("extensions", mutual_tls(root), both_versions({text: issue(Form(text), root) for text in EXTENSIONS}))
    for name, extensions in {"version 3": LEAF, "version 1": VERSION_1}.items():
        yield Row(f"intermediates of {name}", mutual_tls(root), both_versions(chains(Form(extensions))))
    middle = issue(ca_form("middle", CA + "nameConstraints=critical,permitted;DNS:a.test,excluded;IP:10.0.0.0/255.0.0.0"), root)
    names = ["DNS:x.a.test", "DNS:xa.test", "DNS:x.a.test,DNS:b.test", "DNS:a.test,IP:10.0.0.1"]
    clients = {f"{name} {ca}": Form(f"subjectAltName={name}\nbasicConstraints={ca}") for name in names for ca in ("CA:FALSE", "CA:TRUE")}
    yield Row("name constraints", mutual_tls(root), both_versions({name: issue(form, middle) for name, form in clients.items()}))
    forms = {kind: Form(kind=kind) for kind in ("RSA 512", "RSA 1024", "RSA-PSS", "RSA-PSS 1024", "DSA", "Ed448")} | {
        "longest PSS salt": Form(options=PSS.replace("digest", "max")),
        "SHA-1": Form(options="-sha1"),
        "MD5": Form(options="-md5"),
        "serial 0": Form(options="-set_serial 0"),
        "negative serial": Form(options="-set_serial -5"),
        "long serial": Form(options="-set_serial 0x" + "f1" * 24),
        "valid until 9999": Form(dates="-enddate 99991231235959Z"),
    }
    yield Row("unusual", mutual_tls(rsa), both_versions({name: issue(form, rsa) for name, form in forms.items()}))
    dsa = issue(Form(CA, "DSA", "/CN=root"))
    yield Row("DSA CA", mutual_tls(dsa), both_versions({"valid": issue(Form(), dsa)}))
    clients = {"valid": alice(), "no certificate": None, "self-signed": issue(Form())}
    for mode in ("required", "requested", "none"):
        yield Row(f"authentication {mode}", mutual_tls(root) | {"ssl.client.auth": mode}, both_versions(clients))


def trust_rows():
    middle = issue(ca_form("middle"), client_ca())
    cas = {
        "intermediate": middle,
        "expired CA": issue(ca_form("expired", dates=EXPIRED)),
        "SHA-1 CA": issue(ca_form("old", options="-sha1")),
        "CA:FALSE": issue(ca_form("client", LEAF)),
        "no keyCertSign": issue(ca_form("signer", CA + "keyUsage=digitalSignature")),
        "first of one name": issue(ca_form("twin")),
        "second of one name": issue(replace(ca_form("twin"), owner="other")),
    }
    clients = {name: issue(Form(), ca) for name, ca in cas.items()} | {"root of the intermediate": alice()}
    yield Row("trusted issuers", mutual_tls(*cas.values()), both_versions(clients))
    forms = {"version 3": Form(), "version 1": Form(VERSION_1), "CA:TRUE": Form(CA), "expired": Form(dates=EXPIRED)}
    for name, form in forms.items():
        own = issue(form)
        clients = {"itself": own, "forged": issue(replace(form, owner="other")), "changed subject": files.with_changed_subject(own)}
        clients["wrong private key"] = replace(own, key=files.wrong_private_key(own.key, False))
        yield Row(f"trusted self-signed {name}", mutual_tls(own), both_versions(clients))
    clients = {"itself": alice(), "same CA": issue(ca_form("bob", LEAF), client_ca())}
    yield Row("trusted client without its CA", mutual_tls(alice()), both_versions(clients))


def broker_rows():
    trust, probes = files.pem_trust_store(client_ca(), files.broker_ca()), both_versions({"valid": alice()})
    brokers = {kind: broker(kind=kind) for kind in ("RSA", "RSA 1024", "P-384", "P-521")} | {
        "version 1": broker(VERSION_1),
        "version 1 RSA": broker(VERSION_1, kind="RSA"),
        "CA:TRUE": broker(CA + HOST),
        "critical policies": broker(HOST + "certificatePolicies=critical,1.2.3.4"),
        "any extended usage": broker(HOST + "extendedKeyUsage=serverAuth,anyExtendedKeyUsage"),
        "intermediate": issue(Form(HOST), issue(ca_form("middle"), files.broker_ca())),
        "expired": broker(dates=EXPIRED),
        "serverAuth only": broker(HOST + "extendedKeyUsage=serverAuth"),
        "forged version 1": issue(Form(VERSION_1, subject="/CN=localhost"), issue(replace(ca_form("brokers"), owner="other"))),
    }
    # On this listener, a broker verifies its own certificate when it starts.
    between = {"inter.broker.listener.name": "CLIENT", "ssl.endpoint.identification.algorithm": ""}
    for name, identity in brokers.items():
        yield Row(f"inter-broker {name}", files.pem_key_store(identity) | trust | between, probes)
    for name in ("version 1 RSA", "expired", "serverAuth only"):
        yield Row(f"broker {name}", files.pem_key_store(brokers[name]) | trust, probes)
    for kind in ("DSA", "RSA-PSS"):
        yield Row(f"broker {kind}", files.pem_key_store(broker(kind=kind)) | trust, probes)


def rows():
    yield from client_rows()
    yield from trust_rows()
    yield from broker_rows()
