"""Rows for Kafka's file, directory and environment config providers. A PLAIN login shows the resolved value."""

import os
from pathlib import Path

import jaas
import stores
from files import broker

PACKAGE = "org.apache.kafka.common.config.provider"
PROVIDERS = {
    "config.providers": "file,dir,env",
    "config.providers.file.class": f"{PACKAGE}.FileConfigProvider",
    "config.providers.dir.class": f"{PACKAGE}.DirectoryConfigProvider",
    "config.providers.env.class": f"{PACKAGE}.EnvVarConfigProvider",
}
FILES = {
    "secrets/all": "# comment\r\npassword = secret\r\nescaped:se\\u0063\\\r\n  ret\r\nspace=secret \nutf8=pä€\nnested=${env:PASSWORD}\n",
    "secrets/password": "secret",
    "secrets/store": stores.PASSWORD + "\n",
    "secrets-other/all": "password=secret",
    "secrets-other/password": "secret",
}


def row(name, references, settings=None):
    """Each reference is the password of a user, who tries the text of the reference and the values in the files."""
    users = " ".join(f'user_u{number}="{reference}"' for number, reference in enumerate(references))
    passwords = lambda reference: ["secret", reference, *references[reference]]
    logins = [f"u{number}:{password}" for number, reference in enumerate(references) for password in passwords(reference)]
    settings = PROVIDERS | {jaas.KEY: f"{jaas.PLAIN} required {users};"} | (settings or {})
    return jaas.row(name, settings, logins, environment={"PASSWORD": "secret", "THREADS": "2"})


def rows():
    for path, text in FILES.items():
        Path(path).parent.mkdir(exist_ok=True)
        Path(path).write_bytes(text.encode())
    os.symlink("password", "secrets/link")
    values = {"password": [], "escaped": [], "space": ["secret "], "utf8": ["pä€"]}
    yield row("file", {f"${{file:secrets/all:{key}}}": expected for key, expected in values.items()})
    yield row("nested reference", {"${file:secrets/all:nested}": ["${env:PASSWORD}"]})
    yield row("directory", {"${dir:secrets:password}": [], "${dir:secrets/:link}": []})
    variable = {"${env:PASSWORD}": []}
    yield row("environment", variable | {"${env::PASSWORD}": [], "a${env:PASSWORD}b${dir:secrets:password}": ["asecretbsecret"]})
    yield row("number", variable, {"num.io.threads": "${env:THREADS}"})
    yield row("undefined number", variable, {"num.io.threads": "${env:MISSING}"})
    yield row("missing file", {"${file:missing:password}": []})
    yield row("unknown class", variable, {"config.providers.env.class": "test.example.Provider"})
    yield row("unknown provider", {"${other:PASSWORD}": []})
    yield row("provider that is not listed", variable, {"config.providers": "file"})
    missing = ["${file:secrets/all:missing}", "${env:MISSING}", "${dir:secrets:missing}", "${dir:secrets:../secrets-other/password}"]
    for reference in missing:
        yield row(f"unresolved {reference}", {reference: []})
    allowlist = "config.providers.env.param.allowlist.pattern"
    yield row("allowed variable", variable, {allowlist: r"(?!KAFKA)\p{Upper}+"})
    yield row("unresolved variable that is not allowed", variable, {allowlist: "PASS"})
    allowed = {f"config.providers.{name}.param.allowed.paths": os.path.abspath("secrets") for name in ("file", "dir")}
    directories = {"allowed path": "secrets", "unresolved sibling": "secrets-other", "unresolved parent": "secrets/../secrets-other"}
    for name, directory in directories.items():
        path = f"{os.getcwd()}/{directory}"
        entry = f'{jaas.PLAIN} required user_file="${{file:{path}/all:password}}" user_dir="${{dir:{path}:password}}";'
        yield jaas.row(name, PROVIDERS | allowed | {jaas.KEY: entry}, ["file:secret", "dir:secret"])
    key_store = stores.store("key", "PKCS12", stores.pkcs12(broker()), "${dir:secrets:store}")
    yield stores.row("store password with a line end", PROVIDERS | key_store)
